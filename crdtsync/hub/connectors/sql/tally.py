"""Adds up the entries of a journal in a temporary file, so that their number is not limited by memory."""

from __future__ import annotations

import marshal
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable

Values = dict[str, Any]  # by the old table's column, as `SqlRows.read` returns them

SUMS = """
    WITH sums AS (SELECT key, name, row, sum(gain) AS gain, max(had) AS had, min(rowid) AS place FROM entries
        GROUP BY key, name HAVING sum(gain) != 0)
    SELECT key, row, gain, had FROM sums WINDOW same_key AS (PARTITION BY key)
    ORDER BY avg(gain > 0) OVER same_key, min(place) OVER same_key, gain"""


class Difference(NamedTuple):
    """It says how the number of a row's copies has changed."""

    row: Values
    gain: int  # negative for a row that has gone
    had: int | None  # the number before, if the change is so old that the source may have got it


class Tally:
    def __init__(self, file: sqlite3.Connection, key: Sequence[str]) -> None:
        self._file, self._key, self.size = file, key, 0
        file.execute("CREATE TABLE entries (id, key, name, row, gain, had)")

    def add(self, difference: Difference, id: str = "") -> None:
        row, gain, had = difference
        name = ascii(list(row.values()))
        key = ascii([row[column] for column in self._key]) if self._key else name
        self._file.execute(
            "INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", (id, key, name, marshal.dumps(row), gain, had)
        )
        self.size += 1

    def ids(self) -> Iterator[str]:
        return (id for (id,) in self._file.execute("SELECT id FROM entries"))

    def edits(self) -> Iterator[list[Difference]]:
        """Yield the sums for each key, with the earlier row first.  Deletions come first, and inserts last."""
        for _, sums in groupby(self._file.execute(SUMS), itemgetter(0)):
            yield [Difference(marshal.loads(row), gain, had) for _, row, gain, had in sums]


@contextmanager
def new_tally(key: Sequence[str] = ()) -> Iterator[Tally]:
    """Without a `key`, a row is known by all its values.  Raises Unavailable if the disk is full."""
    try:
        with closing(sqlite3.connect("")) as file:
            yield Tally(file, key)
    except sqlite3.OperationalError as error:
        raise Unavailable(f"A temporary file has failed: {error}. Make room in TMPDIR.") from None
