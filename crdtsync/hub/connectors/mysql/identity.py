"""Tells who a database is and when it may have lost rows, and leaves the hub's mark in it.

MariaDB has no identifier but `server_id`, which is 1 on most servers.  There the mark has to tell them apart.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any

import pymysql
from pymysql.constants import ER

from crdtsync.hub.connectors.mysql import queries
from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    Database,
    Ignoring,
    error_number,
    text_literal,
)
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.reader import Reader, Status
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.sessions import PROCESS, STARTED
from crdtsync.hub.connectors.mysql.tables import Name, Relation
from crdtsync.hub.connectors.sql import hub_marks
from crdtsync.hub.connectors.sql.hub_marks import COLUMNS, TABLE
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.spec import Flow

CREATE = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (hub VARBINARY(64), system_name VARBINARY(255), counter BIGINT NOT NULL, "
    "PRIMARY KEY (hub, system_name)) ENGINE=InnoDB"
)
# A dump can set the GTIDs of its origin too, but only a replica has those transactions in its own log.
REPLICATED = "SELECT GTID_SUBTRACT(@@global.gtid_executed, @@global.gtid_purged)"
REPLICATED_IN_MARIADB = "SELECT CONCAT(@@global.gtid_binlog_state, ',', @@global.gtid_slave_pos)"
RUNNING = f"SELECT {PROCESS} p, @@port"
MISSING = (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR)
READ_ONLY = (ER.OPTION_PREVENTS_STATEMENT, 1792, 1836)


def identify(schema: Schema, system: str, flows: Sequence[Flow], stored: Any) -> Identity:
    """`stored` is the stream's position.  Later connections of `db` have to reach the same running server."""
    db, reader = schema.db, schema.reader
    with db.unfenced(), reader.one_look():
        reader.expect([RUNNING, _replicated(db), hub_marks.SELECT])
        ((db.process, server_port),) = reader.rows(RUNNING)
        server, address, marks = db.server, db.address, _marks(reader)
        host = address.parameters.get("socket", address.host)
        port = None if "socket" in address.parameters else server_port
        predecessors = _predecessors(reader)
        read = Position.load(stored).server if stored else server.identity
        return Identity(
            {"server": server.identity, "database": address.database},
            hub_marks.address_of(host, address.port, address.database, port),
            marks,
            hub_marks.is_empty(system, flows, marks, partial(_has_rows, schema)),
            are_ids_unique=not server.is_mariadb,
            instance=f"{db.process}/{address.database}",
            history=f"{server.identity}/{address.database}",
            predecessors=[f"{each}/{address.database}" for each in predecessors],
            ids_in_position={} if not stored or read in predecessors else {"server": read},
        )


def _marks(reader: Reader) -> list[Mark]:
    with Ignoring(*MISSING, *DENIED):
        return [Mark(*row) for row in reader.rows(hub_marks.SELECT)]
    return []


def _replicated(db: Database) -> str:
    return REPLICATED_IN_MARIADB if db.server.is_mariadb else REPLICATED


def _predecessors(reader: Reader) -> list[str]:
    """The other servers whose transactions it has applied."""
    db, text = reader.db, reader.one(_replicated(reader.db))
    if db.server.is_mariadb:
        servers = {gtid.split("-")[1] for gtid in text.split(",") if gtid.strip()}
    else:
        servers = {gtids.strip().partition(":")[0] for gtids in text.split(",") if gtids.strip()}
    return sorted(servers - {db.server.identity})


def _has_rows(schema: Schema, resource: str) -> bool:
    """True if that is unknown, as when a migration has locked the table."""
    if schema.db.server.is_mariadb:
        select = "SET STATEMENT lock_wait_timeout = 1 FOR SELECT"
    else:
        select = "SELECT /*+ SET_VAR(lock_wait_timeout = 1) */"

    def probes() -> dict[Name, str]:
        names = [schema.tables.name_of(flow.resource) for flow in schema.flows]
        missing = set(schema.tables.missing(names))
        found = {name: f"{select} 1 FROM {queries.qualified(name)} LIMIT 1" for name in names if name not in missing}
        schema.reader.expect(found.values())
        return found

    try:
        probe = schema.reader.once("probes for rows", probes).get(schema.tables.name_of(resource))
        return bool(probe and schema.reader.rows(probe))
    except pymysql.MySQLError as error:
        if error_number(error) not in (*MISSING, *DENIED, ER.LOCK_WAIT_TIMEOUT):
            raise
        return error_number(error) not in MISSING


def leave_mark(db: Database, mark: Mark) -> bool:
    values = f"{text_literal(mark.hub)}, {text_literal(mark.system)}, {mark.counter:d}"
    upsert = (
        f"INSERT INTO {TABLE} ({COLUMNS}) VALUES ({values}) "
        f"ON DUPLICATE KEY UPDATE counter = GREATEST(counter, {mark.counter:d})"
    )
    with Ignoring(*DENIED, *READ_ONLY):
        _run_on_table(db, upsert)
        return True
    return False


def _run_on_table(db: Database, statement: str) -> None:
    """A user who may not create the table may still use one that an administrator has made."""
    with Ignoring(ER.NO_SUCH_TABLE):
        db.run([statement])
        return
    db.run([CREATE, statement])


class Epochs:
    """One changes when a table may have lost rows: another server, a restart, a new table, other columns."""

    def __init__(self, schema: Schema) -> None:
        self._reader, self._tables, self._sees_storage = schema.reader, schema.tables, True

    def of(self, resource: str) -> str:
        """Within a look, the first call finds those of all flows."""
        table = self._tables.require(resource)
        epochs: dict[Name, str] = self._reader.once("epochs", dict)
        if table.full_name not in epochs:
            with self._reader.one_look():
                epochs |= self._of_all(self._tables.read_so_far() or [table])
        return epochs[table.full_name]

    def _of_all(self, tables: list[Relation]) -> dict[Name, str]:
        reader, names, epochs = self._reader, [table.full_name for table in tables], {}
        reader.expect([STARTED, *queries.about(queries.STATUS, names)])
        storage, statuses = self._storage(names), reader.by_table(queries.STATUS, names)
        for name, table in zip(names, tables, strict=True):
            created = Status(*statuses.get(name, [()])[0]).created
            spaces = None if storage is None else storage.get("/".join(name).lower(), [])
            parts = [reader.db.server.identity, reader.one(STARTED), table.definition, created, spaces]
            epochs[name] = f"{zlib.crc32(ascii(parts).encode()):08x}"
        return epochs

    def _storage(self, names: list[Name]) -> dict[str, list[object]] | None:
        """TRUNCATE gives a table or a partition a new tablespace.  Only a user with PROCESS can see that."""
        if self._sees_storage:
            found: dict[str, list[object]] = {}
            query = queries.tablespaces(names, is_mariadb=self._reader.db.server.is_mariadb)
            with Ignoring(*DENIED):
                for table, number, space in self._reader.rows(query):
                    found.setdefault(table.lower(), []).append((number, space))
                return found
        self._sees_storage = False
        return None
