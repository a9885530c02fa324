"""The keys of a PostgreSQL system and of its flows."""

from __future__ import annotations

import os
import re
from typing import Annotated, Literal

import psycopg2
from msgspec import Meta
from psycopg2.extensions import parse_dsn

from crdtsync.config import is_loopback
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.spec import Table
from crdtsync.hub.units import Seconds


class Settings(Table, kw_only=True):
    dsn: Annotated[
        str, about("A libpq URL or `key=value` string. Connect to the primary, without a transaction pooler.")
    ]
    password: Annotated[str, about("Replaces the one in `dsn`. `PGPASSWORD` and `~/.pgpass` work too.")] = ""
    slot: Annotated[
        str,
        about(
            "The replication slot to use or create. Two hubs need different slots.",
            default="`crdtsync_<database>_<system>`",
        ),
    ] = ""
    publication: Annotated[str, about("The publication to use or create.", default="`crdtsync_<system>`")] = ""
    timeout: Annotated[Seconds, about("The limit for each statement, and for a wait for other transactions.")] = (
        Seconds(30)
    )
    lsn_offset: Annotated[
        int,
        Meta(ge=0),
        about("The least that versions add to log positions. The hub raises that by itself after a restore."),
    ] = 0
    insecure: Annotated[
        bool, about("Allows a host beyond loopback without `sslmode` `require`, `verify-ca` or `verify-full`.")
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


class Options(Table, kw_only=True):
    mode: Annotated[
        Literal["table", "outbox", "history"],
        about('`"outbox"` for an inbound flow, or `"history"` for an outbound one.'),
    ] = "table"
    id_column: Annotated[str, about("Outbox: the event id, for deduplication.")] = "id"
    type_column: Annotated[str, about("Outbox: the event type. The column is optional.")] = "type"
    correlation_column: Annotated[str, about("Outbox: the correlation id. The column is optional.")] = "correlation_id"
    order_column: Annotated[
        str, about("Outbox: the order in which a backfill replays the rows.", default="the primary key")
    ] = ""
    delete_types: Annotated[list[str], about("Outbox: the event types that delete the record.")] = []
    valid_from_column: Annotated[str, about("History: the start of a row's period. The hub maintains it.")] = (
        "valid_from"
    )
    valid_to_column: Annotated[str, about("History: the end of a row's period. The hub maintains it.")] = "valid_to"
    current_column: Annotated[str, about("History: true in a record's current row. The hub maintains it.")] = "current"
    version_column: Annotated[str, about("History: the record's version. The hub maintains it.")] = "version"

    @property
    def history_columns(self) -> dict[str, str]:
        """The columns that the hub maintains in a history table, with their definitions."""
        return {
            self.valid_from_column: "timestamptz",
            self.valid_to_column: "timestamptz",
            self.current_column: "boolean",
            self.version_column: "bigint",
        }
