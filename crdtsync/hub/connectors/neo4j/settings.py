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
        str,
        Meta(
            description="The server's URL, as `neo4j+s://host` or `bolt+s://host`. The unencrypted `neo4j://` and "
            "`bolt://` are allowed only for a loopback address, unless you set `insecure`."
        ),
    ]
    user: Annotated[str, Meta(description="The user name with which the hub logs in.")] = "neo4j"
    password: Annotated[
        str, Meta(description="The user's password. If it is not set, the hub connects without authentication.")
    ] = ""
    database: Annotated[str, Meta(description="The database to write to.")] = "neo4j"
    ca_file: Annotated[
        str,
        Meta(
            description="A file with the certificate of the CA that has signed the server's certificate.",
            extra={"default": "the operating system's CAs"},
        ),
    ] = ""
    insecure: Annotated[
        bool,
        Meta(
            description="Allows a connection to a host other than loopback that is unencrypted, or that does not "
            "verify the server's certificate (the `+ssc` schemes)."
        ),
    ] = False
    timeout: Annotated[
        Seconds, Meta(description="How long each transaction may take, including the time to connect.")
    ] = Seconds(30)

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
            description="The type of the relationship that the hub creates for each reference (foreign key), such as "
            '`{ customer_id = "PLACED_BY" }`. With `""` as the type, it creates no relationship.',
            extra={"default": "from the field's name, such as `CUSTOMER` for `customer_id`"},
        ),
    ] = {}
    between: Annotated[
        list[str],
        Meta(
            description="The names of two references. If you set this, the hub writes each record as a relationship "
            "instead of a node. The first reference gives the relationship's start node, "
            "and the second gives its end node."
        ),
    ] = []


def _is_local(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"
