"""The keys of a Neo4j system and of its flows."""

from __future__ import annotations

import ipaddress
from contextlib import suppress
from typing import Annotated
from urllib.parse import urlsplit

from msgspec import Meta

from crdtsync.hub import Seconds, Table

SCHEMES = [protocol + security for protocol in ("neo4j", "bolt") for security in ("", "+s", "+ssc")]


class Neo4jSettings(Table, kw_only=True):
    url: Annotated[
        str, Meta(description="`neo4j+s://host` or `bolt+s://host`. `neo4j://` and `bolt://` only on loopback.")
    ]
    user: Annotated[str, Meta(description="The user's name.")] = "neo4j"
    password: Annotated[str, Meta(description="Without one, the hub does not authenticate.")] = ""
    database: Annotated[str, Meta(description="The database to write to.")] = "neo4j"
    ca_file: Annotated[
        str, Meta(description="The authority of the server's certificate.", extra={"default": "the system's"})
    ] = ""
    insecure: Annotated[
        bool, Meta(description="Allows plaintext, or the unverified TLS of `+ssc`, beyond loopback.")
    ] = False
    timeout: Annotated[Seconds, Meta(description="The limit for each transaction, with connecting.")] = Seconds(30)

    def __post_init__(self) -> None:
        parts = urlsplit(self.url)
        if parts.scheme not in SCHEMES or not parts.hostname or parts.port == 0 or parts.path.strip("/"):
            raise ValueError("`url` must look like neo4j+s://host:7687 or bolt://127.0.0.1:7687")
        if parts.username is not None:
            raise ValueError("Move the credentials from `url` to `user` and `password`")
        is_verified = parts.scheme.endswith("+s")
        if not (is_verified or self.insecure or _is_local(parts.hostname)):
            raise ValueError("`url` has no verified TLS beyond this machine. Use neo4j+s://, or set insecure = true")
        if self.ca_file and not is_verified:
            raise ValueError("`ca_file` needs a URL with neo4j+s:// or bolt+s://")
        if not self.timeout:
            raise ValueError("`timeout` must be above zero")


class Neo4jOptions(Table, kw_only=True):
    relationships: Annotated[
        dict[str, str],
        Meta(
            description='The type of each reference\'s relationship, such as `{ customer_id = "PLACED_BY" }`. '
            '`""` makes none.',
            extra={"default": "`CUSTOMER` for `customer_id`"},
        ),
    ] = {}
    between: Annotated[
        list[str],
        Meta(description="Two references. Each record is then a relationship from the first's node to the second's."),
    ] = []


def _is_local(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"
