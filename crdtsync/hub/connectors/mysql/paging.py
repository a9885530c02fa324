"""Reads rows in pages that are bounded in number, in size and in time.

The server cannot tell the size of a page beforehand.  So the hub asks for as many rows as would have fitted into the
last page, and stops receiving if they turn out too large or too slow.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING

import pymysql

from crdtsync.hub.connectors.mysql.database import Database, error_number
from crdtsync.hub.connectors.mysql.results import RawRow, size_of
from crdtsync.hub.kit.pace import Pace

if TYPE_CHECKING:
    from crdtsync.hub._native import MySQLColumns

PAGE_BYTES = 4 << 20  # a page ends with the row that reaches it
TIMED_OUT = (1969, 3024)  # error numbers
OVERDUE = 2  # times as long as a page should take

Groups = Iterator[tuple[list[RawRow], int]]  # as `Database.raw_row_groups` yields them


class _Page:
    """Collects the rows of one page as they arrive."""

    def __init__(self, rows_max: int, seconds: float) -> None:
        self.rows: list[RawRow] = []
        self.size = 0
        self._rows_max, self._seconds_max = rows_max, OVERDUE * seconds
        self._first_row_at = 0.0

    @property
    def seconds(self) -> float:
        """The time until the first row does not count, since a smaller page would need it too."""
        return time.monotonic() - self._first_row_at if self.rows else 0.0

    @property
    def is_full(self) -> bool:
        return len(self.rows) == self._rows_max or self.size >= PAGE_BYTES or self.seconds > self._seconds_max

    def take(self, rows: list[RawRow], size: int) -> list[RawRow]:
        """Add rows that have at most `size` bytes, and return those that do not fit."""
        if not self.rows:
            self._first_row_at = time.monotonic()
        if self.size + size < PAGE_BYTES and len(self.rows) + len(rows) <= self._rows_max:
            self.rows += rows
            self.size += size
            return []
        for count, row in enumerate(rows, 1):
            self.rows.append(row)
            self.size += size_of(row)
            if self.is_full:
                return rows[count:]
        return []


class Pager:
    """Reads pages of one table that fit the line.  Use it outside transactions."""

    def __init__(self, db: Database) -> None:
        self._db, self._pace = db, Pace(db.settings.timeout, PAGE_BYTES)
        self._limit: int | None = None  # the rows to ask for next

    def read(self, select: Callable[[int], str], most: int, packer: MySQLColumns | None) -> tuple[list[RawRow], bool]:
        """Return the rows that fit, and whether more may follow.  `select` makes the statement for a LIMIT."""
        limit, started = min(self._limit or most, most), time.monotonic()
        page = _Page(limit, self._pace.seconds)
        try:
            is_whole = self._receive(select(limit), packer, page, limit)
        except pymysql.MySQLError as error:
            if error_number(error) not in TIMED_OUT or not page.rows:
                raise
            is_whole = False  # the server's limit also counts the time on the line
        if is_whole and len(page.rows) < limit:
            return page.rows, False
        self._pace.note(page.size, page.seconds if len(page.rows) > 1 else time.monotonic() - started)
        self._limit = min(2 * limit, math.ceil(len(page.rows) * self._pace.size / max(page.size, 1)))
        return page.rows, True

    def _receive(self, statement: str, packer: MySQLColumns | None, page: _Page, limit: int) -> bool:
        """Fill the page, and return whether it has the whole result."""
        with closing(self._db.raw_row_groups(statement, packer)) as groups:
            for rows, size in groups:
                page.take(rows, size)
                if page.is_full and len(page.rows) < limit:
                    return False  # the session is closed, which is cheaper than receiving the rest
        return True

    def split(self, groups: Groups, most: int) -> Iterator[list[RawRow]]:
        """Yield a whole result in pages."""
        page = _Page(most, self._pace.seconds)
        for rows, size in groups:
            while rows:
                rows = page.take(rows, size)
                if page.is_full:
                    yield page.rows
                    page = _Page(most, self._pace.seconds)
        if page.rows:
            yield page.rows
