"""A temporary index of which rows refer to which, since a cascade removes them before the hub could ask the server."""

from __future__ import annotations

import sqlite3
import unicodedata
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from crdtsync.hub.connectors.mysql.keys import Key, KeyColumns
from crdtsync.hub.connectors.mysql.row_events import Row
from crdtsync.hub.connectors.mysql.rows import RowFormat
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.snapshot import paging_key
from crdtsync.hub.connectors.mysql.tables import Reference, Relation
from crdtsync.hub.kit import codec

ROWS_MAX = 10_000_000  # a larger table is not indexed


class Referrers:
    """Some columns of all rows of one table, by their foreign keys.  It is kept in a file that SQLite removes.

    It is filled by a scan while the stream's changes are applied to it, so it is exact once the stream has passed the
    end of that scan.
    """

    def __init__(self, schema: Schema, table: Relation, references: Sequence[Reference], columns: set[str]) -> None:
        self.table, self.references = table, references
        self._locator = KeyColumns(table, paging_key(table))
        self.columns = sorted(columns.union(self._locator.names))
        self._format = RowFormat(table, self.columns, schema.charsets)
        self._file = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        parents = [f"parent{number}" for number in range(len(references))]
        self._file.execute(f"CREATE TABLE rows (id PRIMARY KEY, row, {', '.join(parents)}) WITHOUT ROWID")
        for name in parents:
            self._file.execute(f"CREATE INDEX by_{name} ON rows ({name})")
        self._file.execute("BEGIN")  # and never commit, which would only cost time
        self._put = f"REPLACE INTO rows VALUES (?, ?{', ?' * len(parents)})"
        self.is_learning, self._last, self._count = bool(self._locator.names), Key(), 0
        self.is_kept = self.is_learning
        self.exact_from: int | None = None  # the count of transactions

    def close(self) -> None:
        self._file.close()

    def forget(self) -> None:
        """The table has changed in unknown ways."""
        if self.is_kept:
            self._file.execute("DELETE FROM rows")
            self.is_learning, self._last, self._count, self.exact_from = True, (), 0, None

    def next_rows_sql(self, limit: int) -> str:
        after = self._locator.beyond(self._last, ">") if self._last else "TRUE"
        order = f"ORDER BY {self.table.quoted(self._locator.names)} LIMIT {limit}"
        return f"SELECT {self._format.sql} FROM {self.table.sql} WHERE {after} {order}"

    def learn(self, found: Iterable[Any], limit: int) -> None:
        """Take the raw rows of `next_rows_sql`."""
        rows = list(map(self._format.parse, found))
        self._count += len(rows)
        if self._count > ROWS_MAX:
            self.forget()
            self.is_learning = self.is_kept = False
            return
        self.put(rows)
        self._last = self._locator.of_row(rows[-1]) if rows else self._last
        self.is_learning = len(rows) == limit

    def put(self, rows: Iterable[Row]) -> None:
        self._file.executemany(self._put, map(self._entry, rows))

    def _entry(self, row: Row) -> list[bytes]:
        parents = (_comparable([row[name] for name in each.columns]) for each in self.references)
        return [self._id(row), codec.pack([row[name] for name in self.columns]), *parents]

    def _id(self, row: Row) -> bytes:
        return codec.pack(self._locator.of_row(row))

    def can_locate(self, row: Row) -> bool:
        return all(name in row for name in self._locator.names)

    def remove(self, row: Row) -> Row:
        """Returns what it had of the row, which may be nothing."""
        found = self._rows("id = ?", self._id(row), 1)
        self._file.execute("DELETE FROM rows WHERE id = ?", (self._id(row),))
        return found[0] if found else {}

    def referring_to(self, reference: Reference, values: Sequence[Any], limit: int) -> list[Row]:
        """With those whose text differs only by case, accents or trailing spaces."""
        return self._rows(f"parent{self.references.index(reference)} = ?", _comparable(values), limit)

    def _rows(self, condition: str, value: bytes, limit: int) -> list[Row]:
        found = self._file.execute(f"SELECT row FROM rows WHERE {condition} LIMIT ?", (value, limit))
        return [dict(zip(self.columns, codec.unpack(packed), strict=True)) for (packed,) in found]


def _comparable(values: Sequence[Any]) -> bytes:
    return codec.pack(list(map(_folded, values)))


def _folded(value: Any) -> Any:
    """Fold a value for comparison.  A foreign key may have a zone or a UUID on only one of its sides."""
    if isinstance(value, datetime):
        return value.replace(tzinfo=None)
    if isinstance(value, UUID):
        return str(value)
    if type(value) is not str:
        return int(value) if type(value) is bool else value
    if not value.isascii():
        value = "".join(each for each in unicodedata.normalize("NFKD", value) if not unicodedata.combining(each))
    return value.casefold().rstrip(" ")
