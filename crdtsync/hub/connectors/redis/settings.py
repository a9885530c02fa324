"""The keys of a Redis system and of its flows."""

from __future__ import annotations

from typing import Annotated, Literal
from urllib.parse import urlsplit

from crdtsync.config import is_loopback
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.messages import Format
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Count, Table
from crdtsync.support.portable import local_sockets


class RedisSettings(Table, kw_only=True):
    url: Annotated[str, about("`rediss://user:password@host:6379/0`, `redis://` on loopback, or `unix:///path`.")]
    password: Annotated[str, about("Used if the URL has none. It needs no percent-encoding.")] = ""
    ca_file: Annotated[
        str, about("For `rediss://`. The host name is always verified.", default="the system's authorities")
    ] = ""
    insecure: Annotated[bool, about("Allows `redis://` beyond loopback.")] = False
    timeout: Annotated[Seconds, about("The limit for connecting and for each reply; at least a second.")] = Seconds(10)
    group: Annotated[str, about("The consumer group of inbound flows.", default="`crdtsync-<system>`")] = ""
    claim_after: Annotated[
        Seconds, about("The idle time after which the hub takes over other consumers' pending entries.")
    ] = Seconds(60)

    def __post_init__(self) -> None:
        parts = urlsplit(self.url)
        if parts.scheme != "unix" and not (parts.scheme in ("redis", "rediss") and parts.hostname and parts.port != 0):
            raise ValueError("`url` must look like rediss://host:6379/0, redis://127.0.0.1:6379 or unix:///path")
        if parts.scheme == "unix" and not local_sockets.HAS_UNIX_SOCKETS:
            raise ValueError("`url` names a Unix socket, and those do not work on Windows. Use redis://127.0.0.1:6379")
        if parts.scheme == "redis" and not self.insecure and not is_loopback(parts.hostname or ""):
            raise ValueError("`url` is plaintext beyond this machine. Use rediss://, or set insecure = true")
        if self.ca_file and parts.scheme != "rediss":
            raise ValueError("`ca_file` needs a rediss:// URL")
        if self.timeout < 1:
            raise ValueError("`timeout` must be at least one second")


class RedisOptions(Table, kw_only=True):
    mode: Annotated[
        Literal["invalidate", "write-through", "stream"],
        about('`"invalidate"`, `"write-through"` or `"stream"`.', default='`"invalidate"`; inbound `"stream"`'),
    ] = "invalidate"
    store_as: Annotated[Literal["json", "hash"], about('Write-through: a JSON string, or a `"hash"`.')] = "json"
    ttl: Annotated[Seconds, about("Write-through: each write sets this expiry.", default="none")] = Seconds(0)
    format: Annotated[Format, about('Outbound stream: `"json"`, `"cloudevents"`, or `"debezium"` for changes.')] = (
        "json"
    )
    body_field: Annotated[str, about("Stream: the field that holds the message.")] = "body"
    max_length: Annotated[Count, about("Outbound stream: Redis trims it to about this many entries.")] = 100_000
    start: Annotated[
        Literal["earliest", "latest"],
        about('Inbound stream: `"latest"` skips the entries from before the first start.'),
    ] = "earliest"
