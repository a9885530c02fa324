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

from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    Database,
    Ignoring,
    error_number,
    table_name,
    text_literal,
)
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.sessions import STARTED
from crdtsync.hub.connectors.mysql.tables import Relation, condition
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
MISSING = (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR)
READ_ONLY = (ER.OPTION_PREVENTS_STATEMENT, 1792, 1836)


def identify(db: Database, system: str, flows: Sequence[Flow], stored: Any) -> Identity:
    """`stored` is the stream's position.  Later connections of `db` have to reach the same running server."""
    with db.unfenced():
        db.process = db.running_process()
        server, address, marks = db.server, db.address, _marks(db)
        host = address.parameters.get("socket", address.host)
        port = None if "socket" in address.parameters else db.one("SELECT @@port")
        predecessors = _predecessors(db)
        read = Position.load(stored).server if stored else server.identity
        return Identity(
            {"server": server.identity, "database": address.database},
            hub_marks.address_of(host, address.port, address.database, port),
            marks,
            hub_marks.is_empty(system, flows, marks, partial(_has_rows, db)),
            are_ids_unique=not server.is_mariadb,
            instance=f"{db.process}/{address.database}",
            history=f"{server.identity}/{address.database}",
            predecessors=[f"{each}/{address.database}" for each in predecessors],
            ids_in_position={} if not stored or read in predecessors else {"server": read},
        )


def _marks(db: Database) -> list[Mark]:
    with Ignoring(*MISSING, *DENIED):
        return [Mark(*row) for row in db.texts(hub_marks.SELECT)]
    return []


def _predecessors(db: Database) -> list[str]:
    """The other servers whose transactions it has applied."""
    if db.server.is_mariadb:
        servers = {gtid.split("-")[1] for gtid in db.one(REPLICATED_IN_MARIADB).split(",") if gtid.strip()}
    else:
        ((text,),) = db.texts(REPLICATED)
        servers = {gtids.strip().partition(":")[0] for gtids in text.split(",") if gtids.strip()}
    return sorted(servers - {db.server.identity})


def _has_rows(db: Database, resource: str) -> bool:
    """True if that is unknown, as when a migration has locked the table."""
    if db.server.is_mariadb:
        select = "SET STATEMENT lock_wait_timeout = 1 FOR SELECT"
    else:
        select = "SELECT /*+ SET_VAR(lock_wait_timeout = 1) */"
    try:
        return bool(db.query(f"{select} 1 FROM {table_name(resource)} LIMIT 1"))
    except pymysql.MySQLError as error:
        if error_number(error) not in (*MISSING, *DENIED, ER.LOCK_WAIT_TIMEOUT):
            raise
        return error_number(error) not in MISSING


def leave_mark(db: Database, mark: Mark) -> bool:
    """An administrator may write despite `read_only`, but a replica's log would then differ from its primary's."""
    values = f"{text_literal(mark.hub)}, {text_literal(mark.system)}, {mark.counter:d}"
    upsert = (
        f"INSERT INTO {TABLE} ({COLUMNS}) VALUES ({values}) "
        f"ON DUPLICATE KEY UPDATE counter = GREATEST(counter, {mark.counter:d})"
    )
    if db.one("SELECT @@global.read_only") not in (0, "OFF"):
        return False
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
        self._db, self._tables, self._sees_storage = schema.db, schema.tables, True

    def of(self, resource: str) -> str:
        db, table = self._db, self._tables.require(resource)
        created = db.one(f"SELECT create_time FROM information_schema.tables WHERE {condition(table.full_name)}")
        parts = [db.server.identity, db.one(STARTED), table.definition, created, self._storage(table)]
        return f"{zlib.crc32(ascii(parts).encode()):08x}"

    def _storage(self, table: Relation) -> object:
        """TRUNCATE gives a table or a partition a new tablespace.  Only a user with PROCESS can see that."""
        view = "innodb_sys_tables" if self._db.server.is_mariadb else "innodb_tables"
        name = "/".join(table.full_name)
        names = f"name = {text_literal(name)} OR LEFT(name, {len(name) + 1}) = {text_literal(name + '#')}"
        with Ignoring(*DENIED):
            query = f"SELECT table_id, space FROM information_schema.{view} WHERE {names} ORDER BY 1"
            return self._db.query(query) if self._sees_storage else None
        self._sees_storage = False
        return None
