"""What changes when a table may have lost its rows: another server, a restart, a new table, other columns."""

from __future__ import annotations

import zlib

from crdtsync.hub.connectors.mysql.database import DENIED, STARTED, Ignoring, text_literal
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation, condition


class Epochs:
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
