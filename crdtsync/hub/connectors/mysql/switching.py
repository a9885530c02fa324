"""Puts a new copy of a table in the old one's place.  See `connectors/sql/switching.py`.

MariaDB renames no table under a lock.  So one session holds the lock until another's RENAME waits for it, as gh-ost
does.  The server then runs the RENAME before the writes that have been waiting, and those reach the new table.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pymysql

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.alterations import SHORT_WAIT, alter, refused_on_error
from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    Database,
    Ignoring,
    table_name,
    text_literal,
    unavailable_on_error,
)
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.keys import KeyColumns
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.mysql.whole_rows import MySQLRows
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import Exchange, Switch
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, SchemaObject

LOOK_SECONDS = 0.005
WAITING = "SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%' AND LOCATE({}, info)"


class MySQLSwitch(Switch):
    is_transactional = False
    object_class = MySQLObject

    def __init__(self, catalogue: Catalogue, schema: Schema) -> None:
        super().__init__(catalogue, lambda: MySQLRows(schema))
        self._db = schema.db

    def create_beside(self, old: str, new: str, objects: Sequence[SchemaObject]) -> None:
        body = objects[0].statements[0].partition(" (\n")[2]
        self._catalogue.create_object(replace(objects[0], statements=(f"CREATE TABLE {table_name(new)} (\n{body}",)))

    def exchange(self, tables: Exchange) -> None:
        """Without the right to lock tables, the last edits reach the new table only just after the RENAME."""
        old, replaced, new, final = map(table_name, (tables.old, tables.replaced, tables.new, tables.final))
        objects = self._catalogue.schema_objects()
        tables.before()  # so that few edits are left for the time of the lock
        with unavailable_on_error(), self._db.apart() as locker:  # the server ends its lock if it stays silent
            with refused_on_error(self._db), Ignoring(*DENIED):
                locker.run([SHORT_WAIT, f"LOCK TABLES {old} READ"])
            tables.before()
            has_ended = threading.Event()
            opener = threading.Thread(target=_unlock, args=(locker, replaced, has_ended), name="hub switch")
            opener.start()
            try:
                self._run(f"RENAME TABLE {old} TO {replaced}, {new} TO {final}")
            finally:
                has_ended.set()
                opener.join()
        for trigger in (each for each in objects if (each.id.kind, each.id.table) == ("trigger", tables.old)):
            alterations_of(self._catalogue).drop_object(trigger)  # the new table needs its name
        tables.after()

    def digest_of(self, db: SqlRows[Any], table: Table, columns: Sequence[str]) -> str:
        values = ", ".join(f"IFNULL(SHA2(CAST({db.selection(table, name)} AS BINARY), 224), '')" for name in columns)
        return f"SHA2(CONCAT_WS(',', {values}), 224)"

    def carried(self, db: SqlRows[Any], value: Any, old: tuple[Table, str], new: tuple[Table, str]) -> str:
        """The value's bytes are in the old column's character set.  The server converts it."""
        return db.literal(*old, value)

    def _run(self, *statements: str) -> None:
        alter(self._db, statements)

    def _in_sql(self, resource: str) -> str:
        return table_name(resource)

    def _key_values(self, table: Relation, key: dict[str, str]) -> dict[str, Any]:
        return dict(zip(key, KeyColumns(table, list(key)).stored(key), strict=True))


def _unlock(locker: Database, replaced: str, has_ended: threading.Event) -> None:
    """End the lock once the RENAME waits for it.  A session that fails has lost its lock too."""
    with suppress(pymysql.MySQLError, Unavailable):
        while not (has_ended.is_set() or locker.query(WAITING.format(text_literal(replaced)))):
            has_ended.wait(LOOK_SECONDS)
        locker.run(["UNLOCK TABLES"])
