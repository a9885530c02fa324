"""Finds the columns that may have been dropped and added again, which can leave SQLite's catalogue as it was.

No trigger fires for that.  So such a column has only its default, except in the rows that have changed since.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import Any

from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.connectors.sql.dialect import CONSTANT
from crdtsync.hub.connectors.sqlite.change_table import ROW_OPS, ChangeTable, parsed_layout
from crdtsync.hub.connectors.sqlite.database import Database, Row
from crdtsync.hub.connectors.sqlite.layout import Layout, layout_of
from crdtsync.hub.kit.migrations import BlankColumn


class BlankColumns:
    """Examines one table.  `key` are the columns by which its triggers know a row."""

    def __init__(self, database: Database, system: str, table: str, key: Sequence[str]) -> None:
        self._database, self._system, self._table, self._key = database, system, table, key

    def find(self, *, is_rebuilt: bool) -> Iterator[BlankColumn]:
        """Unless the table `is_rebuilt`, a column that has been added comes after all that have stayed."""
        with self._database.reading() as db:
            layout = layout_of(db, self._table)
        for name, column in reversed(layout.columns.items()) if set(self._key) <= layout.columns.keys() else ():
            valued = None if name in self._key or column.generated else self._changed_rows_with_value(layout, name)
            if valued is None:
                if not (is_rebuilt or column.generated):
                    return
            elif self._has_blank_row(layout, name):
                yield BlankColumn(name, partial(self._is_unchanged_and_blank, layout, name, valued))

    def _changed_rows_with_value(self, layout: Layout, name: str) -> set[Row] | None:
        """Return their keys, or None if a row without a recorded change has a value too."""
        query = f"SELECT {quoted(self._key)} FROM {quote(self._table)} WHERE {_has_value(layout, name)}"
        with self._database.reading() as db:
            changes = ChangeTable(db, self._system)
            recorded = db.one(f"SELECT count(*) FROM {changes.table}") if changes.exists else 0
            if db.rows(f"{query} LIMIT 1 OFFSET ?", recorded):  # which spares reading the changes
                return None
            keys = db.rows(query)
        return set(map(_as_texts, keys)) if all(key in self._last_changes for key in keys) else None

    def _has_blank_row(self, layout: Layout, name: str) -> bool:
        with self._database.reading() as db:
            return bool(db.rows(f"SELECT 1 FROM {quote(self._table)} WHERE NOT ({_has_value(layout, name)}) LIMIT 1"))

    def _is_unchanged_and_blank(
        self, layout: Layout, name: str, valued: set[Row], key: Mapping[str, Any], version: float
    ) -> bool:
        values = layout.key_values({column: key.get(column) for column in self._key})
        if _as_texts(values.values()) in valued:  # as is nearly every row after an import.  The stream waits meanwhile
            return False
        conditions = [*(f"{quote(column)} = ?" for column in values), f"NOT ({_has_value(layout, name)})"]
        query = f"SELECT {quoted(self._key)} FROM {quote(self._table)} WHERE {' AND '.join(conditions)}"
        with self._database.reading() as db:
            rows, latest = db.rows(query, *values.values()), ChangeTable(db, self._system).latest()
        return any(self._last_changes.get(row, 0) <= version <= latest for row in rows)

    @cached_property
    def _last_changes(self) -> dict[Row, int]:
        """This has the number of the last insert or update that the change table still has of each key."""
        found: dict[Row, int] = {}
        with self._database.reading() as db:
            changes = ChangeTable(db, self._system)
            recorded = f"FROM {changes.table} WHERE op IN {ROW_OPS[:2]}"
            for (layout,) in db.rows(f"SELECT DISTINCT layout {recorded}") if changes.exists else ():
                table, columns, *_ = parsed_layout(layout)
                if table.lower() == self._table.lower() and set(self._key) <= set(columns):
                    slots = ", ".join(f"v{columns.index(name)}" for name in self._key)
                    for row in db.rows(f"SELECT seq, {slots} {recorded} AND layout = ?", layout):
                        found[row[1:]] = max(row[0], found.get(row[1:], 0))
        return found


def _as_texts(key: Iterable[Any]) -> Row:
    """A record's key has a number as a text."""
    return tuple(map(str, key))


def _has_value(layout: Layout, name: str) -> str:
    default = layout.columns[name].default
    is_no_default = f" AND {quote(name)} IS NOT {default}" if default and CONSTANT.fullmatch(default) else ""
    return f"{quote(name)} IS NOT NULL{is_no_default}"
