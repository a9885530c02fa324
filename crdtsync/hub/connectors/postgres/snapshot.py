"""Reads a table page by page while the stream runs, without a long transaction: in full, or a range of its keys."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Any

import msgspec
from psycopg2 import DataError, ProgrammingError, errors

from crdtsync.hub.connector import Event, Page, Range, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres import paging
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.horizon import Horizon
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.postgres.rows import Source, version_at
from crdtsync.hub.connectors.postgres.visibility import hidden_rows
from crdtsync.hub.connectors.sql import literal, quote
from crdtsync.hub.connectors.sql.share_filter import Dialect, KeyPart, ShareFilter
from crdtsync.hub.kit.turns import in_turn
from crdtsync.hub.spec import Flow

PAGE_ROWS = 5000  # since each page needs several queries
RANGE_ROWS = 1000  # of a range that has changed before.  One difference has them all read again

Key = dict[str, str | bytes]  # of a row: the columns that order the rows, as `Database.storable` gives their text

# The types of the keys that the server can assign to partitions.
INTEGERS = ("smallint", "integer", "bigint")
REGULAR = ("uuid", "date")
TEXTS = ("text", "character varying", "character", "citext")  # as text, a char(n) loses its padding, as in the hub

SHARE_DIALECT = Dialect(
    joined=lambda texts: f"({' || '.join(texts)})",
    matches=lambda text, pattern: f"{text} ~ {literal(pattern)}",
    without=lambda text, characters: f"translate({text}, {literal(characters)}, '')",
    integer=lambda digits: f"{digits}::int8",
    digest=lambda text, digits: (
        f"('x' || left(encode(sha256(convert_to({text}, 'UTF8')), 'hex'), {digits}))::bit({4 * digits})::int8"
    ),
)


class Snapshot:
    """Reads the table of a flow with the columns that it has now.

    `offset` is that of the versions, or None for a table that is only written to.  Its rows have no version, because
    some services refuse all functions about the log unless it is set up for replication.
    """

    def __init__(self, db: Database, flow: Flow, flows: Sequence[Flow], offset: int | None) -> None:
        self._db, self._flow, self._flows, self._offset = db, flow, flows, offset
        self.table = table = db.table(flow.resource)
        options = flow.options
        history = options.mode == "history"
        self._source, self._names = Source(flow.resource, table, flows), list(table.columns)
        self._horizon, self._pager = Horizon(db, table), paging.Pager(db)
        self._share = share_filter(flow, table)
        is_current = f"t.{quote(options.current_column)}" if history else "true"
        self._rows = f"{table.rows} t WHERE {is_current} AND {self._share.sql}"
        self._order = sql.key_columns(flow) if history else table.key
        self._resumable = bool(self._order)
        if first := options.order_column:
            self._resumable &= first in table.columns and not table.columns[first].nullable
            self._order = list(dict.fromkeys([first, *self._order]))
        self._order_sql = ", ".join(f"t.{quote(name)}" for name in self._order)
        self._values = [f"t.{quote(name)}" for name in self._names]
        self._size = paging.size_sql(table, self._names)
        self._columns = paging.aliases(len(self._names))
        self._hash = f"hashtextextended(ROW({self._columns})::text, 0)"

    def scan(self, position: Any) -> Iterator[Page]:
        total = self._db.catalog.estimate(self.table)
        self._require_all_rows()
        yield from (Page() for _ in self._await_horizon())
        if not self._resumable:  # an interrupted scan starts again
            for rows in self._pager.read_by_cursor(self._values, self._size, self._rows, self._order_sql, PAGE_ROWS):
                yield Page(self._events(rows), total=total)
            return
        last, is_full = position if position and list(position) == self._order else None, True
        while is_full:
            rows, is_full = self._pager.read(self._columns, self._page(last, None, PAGE_ROWS), PAGE_ROWS)
            if not is_full:
                self._require_all_rows()
            last = self._key(rows[-1]) if rows else last
            yield Page(self._events(rows), last, total)
            if is_full and not self._source.outbox:
                self._advance_horizon()

    def read_range(self, after: Any, until: Any, known: str) -> Range:
        """`CanScan.read_range`."""
        if not self._resumable or self._source.outbox or self._flow.is_keyless:
            raise NotImplementedError
        first, last = self._key_in(after), self._key_in(until)
        if not self._horizon.safe:
            for _ in self._await_horizon():
                pass
        if known and self.has_checksum(after, until, known):
            found = Range(until, known, None)
        else:
            found = self._read_between(first, last)
        self._require_all_rows()
        return found

    def has_checksum(self, after: Any, until: Any, known: str) -> bool:
        """One row more than the checksum is of shows a difference, however much the range has grown."""
        first, last = self._key_in(after), self._key_in(until)
        limit = int(known.partition("-")[0]) + 1
        select = f"SELECT {', '.join(self._values)} FROM {self._between(first, last)} ORDER BY {self._order_sql}"
        rows = f"({select} LIMIT {limit}) page ({self._columns})"
        try:
            ((count, hashes),) = self._db.query(f"SELECT count(*), coalesce(sum({self._hash}), 0) FROM {rows}")
        except errors.QueryCanceled:  # the rows may have become huge, and reading them splits the range
            return False
        except (DataError, ProgrammingError):  # the table may have been altered.  If not, reading it fails too
            return False
        return self._checksum(count, int(hashes)) == known

    def _read_between(self, first: Key | None, last: Key | None) -> Range:
        """The first pass reads whole pages, and only a range that is read again gets divided.

        The last range is always a small one, since the new rows of most tables go there.
        """
        self._advance_horizon()
        limit = RANGE_ROWS if last else PAGE_ROWS
        rows, is_full = self._pager.read(f"{self._columns}, {self._hash}", self._page(first, last, limit), limit)
        end = self._key(rows[-1]) if is_full or len(rows) >= RANGE_ROWS else last
        with in_turn():
            hashes = msgspec.json.decode(f"[{','.join(map(itemgetter(-2), rows))}]")  # faster than `int` for each
            checksum, events = self._checksum(len(rows), sum(hashes)), self._events(rows)
        return Range(end and [self._layout(self._order), end], checksum, events)

    def _layout(self, names: Sequence[str]) -> int:
        return zlib.crc32(ascii([(name, self.table.columns[name].type) for name in names]).encode())

    def _checksum(self, count: int, hashes: int) -> str:
        return f"{count}-{self._layout(self._names):x}-{hashes % 2**64:x}"

    def _key_in(self, position: Any) -> Key | None:
        layout, key = position or (self._layout(self._order), None)
        if layout != self._layout(self._order):
            raise NotImplementedError  # the table has got another key.  The hub forgets its ranges, and scans once
        return dict(key) if key else None

    def _key(self, row: Sequence[str]) -> Key:
        return {name: self._db.storable(row[self._names.index(name)]) for name in self._order}

    def _page(self, after: Key | None, until: Key | None, limit: int) -> str:
        return paging.page_sql(self._values, self._size, self._between(after, until), self._order_sql, limit)

    def _between(self, after: Key | None, until: Key | None) -> str:
        rows = self._rows
        for operator, key in ((">", after), ("<=", until)):
            if key:
                values = ", ".join(self._db.text_literal(key[name]) for name in self._order)
                rows += f" AND ({self._order_sql}) {operator} ({values})"
        return rows

    def _await_horizon(self) -> Iterator[None]:
        if self._offset is not None:
            yield from self._horizon.wait()

    def _advance_horizon(self) -> None:
        if self._offset is not None:
            self._horizon.advance()

    def _require_all_rows(self) -> None:
        for reason in hidden_rows(self._db, self.table, self._flow, self._flows):
            raise Unavailable(reason)

    def _events(self, rows: list[Any]) -> list[Event]:
        version = 0 if self._offset is None else version_at(self._horizon.safe, self._offset)
        found = self._share.confirm(self._source.scanned(rows, version))
        for event in found if self._source.outbox else ():
            event.id = ""  # an outbox is replayed in full: skipping a row that was streamed would let an older one win
        return found


def share_filter(flow: Flow, table: Relation) -> ShareFilter:
    """How the server finds the rows of one partition of the hub.  Its condition is about a row `t`."""
    parts = {}
    for name, column in table.columns.items():
        type_, value = column.type.partition("(")[0], f"t.{quote(name)}"
        if type_ in INTEGERS + REGULAR + TEXTS:
            text = f'{value}::text COLLATE "C"'
            parts[name] = KeyPart(
                "integer" if type_ in INTEGERS else "text" if type_ in TEXTS else "regular", value, text
            )
    return ShareFilter(flow, parts, SHARE_DIALECT)
