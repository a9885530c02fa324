"""The keys of a PostgreSQL system and of its flows."""

from __future__ import annotations

import os
import re
from typing import Annotated

import psycopg2
from msgspec import Meta
from psycopg2.extensions import parse_dsn

from crdtsync.config import is_loopback
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.sql.borrower import CONNECTIONS, Connections
from crdtsync.hub.connectors.sql.table_modes import Options
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

__all__ = ["Options", "Settings"]


class Settings(Table, kw_only=True):
    dsn: Annotated[
        str,
        about(
            "A libpq URL or `key=value` string. Connect to the primary, and not through a pooler in transaction mode."
        ),
    ]
    password: Annotated[
        str, about("The password. It overrides a password in `dsn`. `PGPASSWORD` and `~/.pgpass` work too.")
    ] = ""
    slot: Annotated[
        str,
        about(
            "The replication slot to use or create. Two hubs need different slots.",
            default="`crdtsync_<database>_<system>`",
        ),
    ] = ""
    publication: Annotated[str, about("The publication to use or create.", default="`crdtsync_<system>`")] = ""
    set_replica_identity: Annotated[
        bool, about("Lets the hub set the `REPLICA IDENTITY` that it needs to read a table without a primary key.")
    ] = False
    timeout: Annotated[
        Seconds,
        about(
            "How long a statement may run, how long the hub waits for a lock, and how long a connection may go "
            "without an answer from the server."
        ),
    ] = Seconds(30)
    lsn_offset: Annotated[
        int,
        Meta(ge=0),
        about(
            "You do not normally need this. The hub orders changes by their log position (LSN) plus an offset, "
            "and raises that offset by itself after a restore. This setting is a minimum for the offset."
        ),
    ] = 0
    connections: Connections = CONNECTIONS
    insecure: Annotated[
        bool,
        about(
            "Allows a connection that may be unencrypted to a host other than loopback. Otherwise such a host "
            "needs an `sslmode` of `require`, `verify-ca` or `verify-full`."
        ),
    ] = False

    def __post_init__(self) -> None:
        for key in ("slot", "publication"):
            if not re.fullmatch(r"[a-z0-9_]{0,63}", getattr(self, key)):
                raise ValueError(f"`{key}` takes up to 63 lower-case letters, digits and _")
        try:
            parts = parse_dsn(self.dsn)
        except psycopg2.Error:  # its message may quote the password
            raise ValueError(
                "`dsn` must have the form postgresql://user@host/database or host=... dbname=..."
            ) from None

        def given(key: str) -> str:
            return str(parts.get(key) or os.environ.get(f"PG{key.upper()}", ""))

        hosts = (given("hostaddr") or given("host")).split(",")
        local = not given("service") and all(not host or host[0] in "/@" or is_loopback(host) for host in hosts)
        if not (local or self.insecure or given("sslmode") in ("require", "verify-ca", "verify-full")):
            raise ValueError(
                "`dsn` allows plaintext beyond this machine. Add sslmode=verify-full (or require) to it, "
                "or set insecure = true"
            )
