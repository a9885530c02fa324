"""Draws ids from AUTO_INCREMENT without keeping a row.

An insert with an explicit id just above the counter would be simpler.  But if the application has drawn that id a
moment before, its own insert fails.  So the hub inserts a row and rolls it back, which returns no id to the counter.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import pymysql

from crdtsync.hub.connectors.mysql import queries, refusals, values
from crdtsync.hub.connectors.mysql.database import Database, error_number, quote, text_literal
from crdtsync.hub.connectors.mysql.sessions import PROCESS
from crdtsync.hub.connectors.mysql.tables import Relation, last_id
from crdtsync.hub.connectors.mysql.writer import Writer
from crdtsync.hub.connectors.sql.drawing_ahead import COUNTED_MAX

FAILING_VALUE = "(SELECT 1 UNION ALL SELECT 2)"
FAILURE = 1242  # its error number


class _Undo(Exception):
    """Rolls the trial row back."""


class Drawer:
    """For the table of a writer, within its transaction."""

    def __init__(self, writer: Writer) -> None:
        self._writer, self._db, self._table, self._id = writer, writer.db, writer.table, writer.key.names[0]

    def draw_up_to(self, highest: int, rows: Sequence[Mapping[str, Any]]) -> range:
        """See `Numbering.draw_up_to`."""
        given = last = last_id(self._db, self._table)
        if given >= highest:
            return _none_after(given)
        allows_trial = queries.allows_trial(self._table.full_name, self._id)
        ((step, is_allowed),) = self._db.query(f"SELECT @@auto_increment_increment, {allows_trial} allowed")
        if not is_allowed:
            return _none_after(given)
        count = (highest - given + step - 1) // step
        is_far = count > COUNTED_MAX
        for row in rows:
            self._try(row, str(highest) if is_far else "NULL", 1 if is_far else count)
            if (last := last_id(self._db, self._table)) != given:
                break
        has_all = last >= highest and (is_far or last - given < (count + 1) * step)
        ids = range(given + 1, (highest if is_far else last) + 1)
        return ids if has_all and not has_row_in(self._db, self._table, self._id, ids) else _none_after(last)

    def draw_for(self, rows: Sequence[Mapping[str, Any]]) -> range:
        """See `Numbering.draw_for`.  It draws none if the counter skips numbers, which other servers may have."""
        if self._db.one("SELECT @@auto_increment_increment") != 1:
            return range(0)
        return self.draw_up_to(last_id(self._db, self._table) + min(len(rows), COUNTED_MAX), rows[:1])

    def _try(self, row: Mapping[str, Any], id: str, count: int) -> None:
        """A statement draws the ids of all its rows when it inserts the first.  The second one ends it."""
        with suppress(_Undo, values.Unfit, UnicodeError):
            literals = self._writer.literals(row) | {self._id: id}
            filler = ["0"] * len(literals)
            tuples = [", ".join(literals.values()), ",".join([FAILING_VALUE, *filler[1:]])][:count]
            tuples += [",".join(filler)] * (count - len(tuples))
            statement = f"INSERT INTO {self._table.sql} ({self._table.quoted(literals)}) VALUES ({'),('.join(tuples)})"
            try:
                with self._db.transaction():
                    self._db.run([refusals.sendable(statement, self._db.server)])
                    raise _Undo
            except pymysql.MySQLError as error:
                if error_number(error) != FAILURE and not refusals.blames_the_row(error):
                    raise


def has_given_sql(table: Relation, process: str, id: int) -> str:
    """See `Numbering.has_given_sql`.  A restart can set the counter back."""
    return f"CAST({PROCESS} AS BINARY) = {text_literal(process)} AND {queries.counter(table.full_name)} >= {id}"


def has_row_in(db: Database, table: Relation, column: str, ids: range) -> bool:
    """The lock also finds one that is not committed yet."""
    where = f"{quote(column)} BETWEEN {ids.start} AND {ids.stop - 1}"
    return bool(db.query(f"SELECT 1 FROM {table.sql} WHERE {where} LIMIT 1 FOR UPDATE"))


def _none_after(last: int) -> range:
    return range(last + 1, last + 1)
