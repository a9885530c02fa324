"""Local ids from AUTO_INCREMENT, which numbers a row only as it is inserted."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.mysql import horizon
from crdtsync.hub.connectors.mysql.batches import raw_results
from crdtsync.hub.connectors.mysql.database import quote, table_name, text_literal, unavailable_on_error
from crdtsync.hub.connectors.mysql.drawing import Drawer, has_given_sql
from crdtsync.hub.connectors.mysql.inserter import Inserter
from crdtsync.hub.connectors.mysql.queries import STATUS, about
from crdtsync.hub.connectors.mysql.rows import version_at
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.numbering import Drawn, Numbering
from crdtsync.hub.spec import Flow

CALLED_SEQUENCE = re.compile(r"\bnextval\(((?:`(?:[^`]|``)+`\.?)+)\)")


class MySQLNumbering(Numbering):
    text_type = "varbinary(512)"
    table_options = " ENGINE=InnoDB"
    quote = staticmethod(quote)
    table = staticmethod(table_name)
    text = staticmethod(text_literal)

    def __init__(
        self,
        schema: Schema,
        offset_for: Callable[[Flow], int | None],
        inserter_for: Callable[[Flow], AbstractContextManager[Inserter]],
    ) -> None:
        self._db, self._tables = schema.db, schema.tables
        self._offset_for, self._inserter_for = offset_for, inserter_for

    def query(self, statement: str) -> list[Any]:
        with unavailable_on_error():
            return self._db.texts(statement)

    def run(self, statements: Iterable[str]) -> None:
        with unavailable_on_error():
            self._db.run(statements)

    def queries(self, statements: Sequence[str]) -> list[list[Any]]:
        with unavailable_on_error():
            return self._tables.reader.fresh_rows(statements)

    def look_up(self, queries: Sequence[str]) -> list[list[Any]]:
        """The rows of a single query have a faster reader."""
        with unavailable_on_error():
            return [list(self._db.raw_rows(queries[0]))] if len(queries) == 1 else raw_results(self._db, queries)

    def has_table(self, resource: str) -> bool:
        with unavailable_on_error():
            return self._tables.get(resource) is not None

    def version(self, flow: Flow) -> int:
        with unavailable_on_error():
            offset = self._offset_for(flow)
            return 0 if offset is None else version_at(horizon.logged(self._db).count, offset)

    def reserve(self, flow: Flow, highest: int) -> int:
        """The lock keeps the application from taking an id between the look and the change."""
        with unavailable_on_error():
            with self._tables.look_at_one():
                self._tables.reader.expect_status(self._tables.name_of(flow.resource))
                table = self._tables.require(flow.resource)
                if (given := int(self._tables.reader.status(table.full_name).last_id or 0)) >= highest:
                    return given
            with self._db.session_apart() as db:
                *_, ((last,),) = raw_results(db, _reserving(table, highest))
            return int(last)

    def draw_up_to(self, flow: Flow, highest: int, rows: Sequence[Mapping[str, Any]]) -> Drawn:
        with self._inserter_for(flow) as inserter:
            return Drawn(Drawer(inserter).draw_up_to(highest, rows), inserter.table.sql, self._db.running_process())

    def insert(self, flow: Flow, writes: Sequence[Write]) -> list[tuple[int | None, Result]]:
        with self._inserter_for(flow) as inserter:
            return inserter.insert(writes)

    def draw_for(self, flow: Flow, rows: Sequence[Mapping[str, Any]]) -> Sequence[int]:
        with self._inserter_for(flow) as inserter:
            return Drawer(inserter).draw_for(rows)

    def has_given_sql(self, flow: Flow, id: int) -> str:
        with unavailable_on_error():
            return has_given_sql(self._tables.require(flow.resource), self._db.running_process(), id)


def _reserving(table: Relation, highest: int) -> list[str]:
    """Return the statements of `reserve`.  As one request, they lock the table only while the server works."""
    # MariaDB alters a locked table only if the sequences of its defaults are locked too.
    locked = dict.fromkeys([table.sql, *CALLED_SEQUENCE.findall(table.definition)])
    (status,) = about(STATUS, [table.full_name])
    change = text_literal(f"ALTER TABLE {table.sql} AUTO_INCREMENT = {highest + 1}")
    return [
        f"LOCK TABLES {', '.join(f'{name} WRITE' for name in locked)}",
        f"SET @crdtsync_given = (SELECT CAST(coalesce(max(last_id), 0) AS UNSIGNED) FROM ({status}) found)",
        f"SET @crdtsync_change = IF(@crdtsync_given < {highest}, {change}, 'DO 0')",
        "PREPARE crdtsync FROM @crdtsync_change",
        "EXECUTE crdtsync",
        "UNLOCK TABLES",
        "SELECT @crdtsync_given",
    ]
