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
    url: Annotated[
        str,
        about(
            "The server, as `rediss://user:password@host:6379/0` or `unix:///path`. For a loopback address, "
            "`redis://` is allowed too."
        ),
    ]
    password: Annotated[str, about("The password, which is used if `url` has none. It needs no percent-encoding.")] = ""
    ca_file: Annotated[
        str,
        about(
            "A file with the certificate authorities that verify the server's certificate for `rediss://`. The "
            "host name is always verified.",
            default="the operating system's authorities",
        ),
    ] = ""
    insecure: Annotated[bool, about("Allows a `redis://` URL that is not a loopback address.")] = False
    timeout: Annotated[Seconds, about("The time limit for connecting and for each reply. It is at least a second.")] = (
        Seconds(10)
    )
    group: Annotated[str, about("The consumer group of inbound flows.", default="`crdtsync-<system>`")] = ""
    claim_after: Annotated[
        Seconds,
        about(
            "If another consumer of the group leaves a stream entry unacknowledged for this long, the hub takes "
            "the entry over."
        ),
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
        about(
            '`"invalidate"` removes the cache\'s key when a record changes, and `"write-through"` stores the new '
            'value under that key. `"stream"` reads or writes a Redis stream.',
            default='`"invalidate"`, or `"stream"` for an inbound flow',
        ),
    ] = "invalidate"
    store_as: Annotated[
        Literal["json", "hash"],
        about('Write-through: whether a record is stored as a JSON string (`"json"`) or as a Redis hash (`"hash"`).'),
    ] = "json"
    ttl: Annotated[
        Seconds,
        about("Write-through: the time to live, which the hub sets each time that it writes a key.", default="none"),
    ] = Seconds(0)
    format: Annotated[
        Format,
        about(
            'Outbound stream: the format of the messages. It is `"json"`, `"cloudevents"` or `"debezium"`. Only '
            '`"debezium"` needs a flow with `deliver = "changes"`.'
        ),
    ] = "json"
    body_field: Annotated[str, about("Stream: the field of an entry that holds the message.")] = "body"
    max_length: Annotated[
        Count,
        about(
            "Outbound stream: the hub trims the stream to about this many entries. It keeps every entry that a "
            "consumer group has not acknowledged."
        ),
    ] = 100_000
    start: Annotated[
        Literal["earliest", "latest"],
        about(
            'Inbound stream: where the hub begins at its first start. `"earliest"` reads the entries that are '
            'already there, and `"latest"` skips them.'
        ),
    ] = "earliest"
