"""Reads a table page by page while the stream runs, without a long transaction: in full, or a range of its keys."""

from __future__ import annotations

import zlib
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from typing import Any

from crdtsync.hub.connector import Event, Page, Range, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import horizon, values
from crdtsync.hub.connectors.mysql.charsets import WITH_ASCII
from crdtsync.hub.connectors.mysql.database import Database, Ignoring, quote
from crdtsync.hub.connectors.mysql.keys import Key, KeyColumns
from crdtsync.hub.connectors.mysql.paging import TIMED_OUT, Pager
from crdtsync.hub.connectors.mysql.results import RawRow
from crdtsync.hub.connectors.mysql.rows import Source, version_at
from crdtsync.hub.connectors.mysql.tables import Column, Relation
from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.connectors.sql.share_filter import Dialect, KeyPart, ShareFilter
from crdtsync.hub.connectors.sql.spool import spooled
from crdtsync.hub.spec import Flow

PAGE_ROWS = 5000
RANGE_ROWS = 1000  # verification reads all of a range again if one of its rows has changed
UNORDERED = ("enum", "set", "float", "bit")  # these are not compared with a constant as they are sorted
# The types of the keys that the server can assign to partitions, beside the integers.
REGULAR = ("uuid", "date")
TEXTS = ("char", "varchar", "tinytext", "text", "mediumtext", "longtext")


def _without(text: str, characters: str) -> str:
    for character in characters:
        text = f"replace({text}, {literal(character)}, '')"
    return text


SHARE_DIALECT = Dialect(
    joined=lambda texts: f"concat({', '.join(texts)})",
    matches=lambda text, pattern: f"{text} REGEXP {literal(pattern)}",
    without=_without,
    integer=lambda digits: f"CAST({digits} AS UNSIGNED)",
    digest=lambda text, digits: f"CAST(conv(left(sha2({text}, 256), {digits}), 16, 10) AS UNSIGNED)",
)


def paging_key(table: Relation) -> list[str]:
    """The columns by which a scan can go on after a row, if there are any."""
    ordered = (index.columns for index in table.row_keys if index.is_ordered)
    return next((names for names in ordered if all(table.columns[name].type not in UNORDERED for name in names)), [])


class Snapshot:
    """`offset` is that of the versions, or None for a table that is only written to, which needs no binary log."""

    def __init__(self, db: Database, flow: Flow, source: Source, offset: int | None, pager: Pager) -> None:
        self._db, self._source, self._table, self._offset = db, source, source.table, offset
        options, columns = flow.options, source.table.columns
        history = options.mode == "history"
        sql.require_columns(flow, columns, filter(None, [options.order_column, history and options.current_column]))
        self._share = share_filter(flow, source.table)
        self._filter = f"{quote(options.current_column) if history else 'TRUE'} AND {self._share.sql}"
        order = sql.key_columns(flow) if history else paging_key(source.table)
        self._is_resumable = bool(order)
        if first := options.order_column:
            self._is_resumable &= not columns[first].nullable and columns[first].type not in UNORDERED
            order = list(dict.fromkeys([first, *order]))
        self._order = KeyColumns(source.table, order)
        self._order_by = f"ORDER BY {source.table.quoted(order)}" if order else ""
        self._pager, self._is_keyless = pager, flow.is_keyless
        self._visible: int | None = None  # the transactions that the last page could see
        digest = f"SHA2(CONCAT_WS(',', {', '.join(map(_hashed, columns.values()))}), 256)"
        self._hash = f"CAST(CONV(LEFT({digest}, 15), 16, 10) AS UNSIGNED)"

    def scan(self, position: Any, total: int | None, visible: int | None) -> Iterator[Page]:
        """`visible` is a `horizon.visible_count` of just now, which serves for the first page."""
        if not self._is_resumable:  # an interrupted scan starts again
            yield from (Page(events, total=total) for events in self._read_at_once())
            return
        last = tuple(position[1]) if position and position[0] == self._layout(self._order.names) else None
        is_full = True
        while is_full:
            version, visible = self._version(visible), None
            rows, is_full = self._page(self._source.format.sql, last, None, PAGE_ROWS)
            events = self._events(rows, version)
            last = self._key_of(rows[-1]) if rows else last
            yield Page(events, self._position(last), total)

    def read_range(self, after: Any, until: Any, known: str) -> Range:
        """`CanScan.read_range`."""
        if not self._is_resumable or self._source.outbox or self._is_keyless:
            raise NotImplementedError
        first, last = self._key_in(after), self._key_in(until)
        if known and self._has_checksum(first, last, known):
            return Range(until, known, None)
        version = self._version()
        rows, is_full = self._page(f"{self._source.format.sql}, {self._hash}", first, last, min(RANGE_ROWS, PAGE_ROWS))
        events = self._events(rows, version)
        end = self._position(self._key_of(rows[-1])) if is_full else until
        return Range(end, self._checksum(len(rows), sum(int(row[-1] or 0) for row in rows)), events)

    def _has_checksum(self, first: Key | None, last: Key | None, known: str) -> bool:
        """One row more than the checksum is of shows a difference, however much the range has grown."""
        rows = self._select(f"{self._hash} AS hash", first, last, int(known.partition("-")[0]) + 1)
        with Ignoring(*TIMED_OUT):
            ((count, hashes),) = self._db.query(f"SELECT count(*), coalesce(sum(hash), 0) FROM ({rows}) page")
            return self._checksum(count, int(hashes)) == known
        return False  # the rows may have become huge, and reading them splits the range

    def _page(self, columns: str, after: Key | None, until: Key | None, most: int) -> tuple[list[RawRow], bool]:
        """Return the rows that fit, and whether more may follow."""
        select = partial(self._select, columns, after, until)
        return self._pager.read(select, most, self._source.format.compiled)

    def _read_at_once(self) -> Iterator[list[Event]]:
        version = self._version()
        yield from (self._events(page, version) for page in spooled(self._all_rows()))

    def _all_rows(self) -> Generator[list[RawRow], None, None]:
        with self._db.apart(is_unhurried=True) as db:
            select = f"SELECT {self._source.format.sql} FROM {self._table.sql} WHERE {self._filter} {self._order_by}"
            rows = db.raw_row_groups(select, self._source.format.compiled)
            yield from self._pager.split(rows, PAGE_ROWS)

    def _select(self, columns: str, after: Key | None, until: Key | None, limit: int) -> str:
        conditions = [self._filter]
        try:
            conditions += [self._order.beyond(key, operator) for operator, key in ((">", after), ("<=", until)) if key]
            "".join(conditions).encode()
        except UnicodeError:
            raise Unavailable(f"A key in {self._source.resource} is not valid text. Correct that row.") from None
        return (
            f"SELECT {columns} FROM {self._table.sql} WHERE {' AND '.join(conditions)} {self._order_by} LIMIT {limit}"
        )

    def _layout(self, names: Iterable[str]) -> int:
        columns = [self._table.columns[name] for name in names]
        return zlib.crc32(ascii([(column.name, column.declared, column.collation) for column in columns]).encode())

    def _checksum(self, count: int, hashes: int) -> str:
        return f"{count}-{self._layout(self._table.columns):x}-{hashes % 2**64:x}"

    def _key_of(self, row: RawRow) -> Key:
        return self._order.of_row(self._source.format.parse(row))

    def _position(self, key: Key | None) -> Any:
        return key and [self._layout(self._order.names), list(key)]

    def _key_in(self, position: Any) -> Key | None:
        if position and position[0] != self._layout(self._order.names):
            raise NotImplementedError  # the table has got another key.  The hub forgets its ranges, and scans once
        return tuple(position[1]) if position else None

    def _version(self, visible: int | None = None) -> int:
        if self._offset is None:
            return 0
        self._visible = horizon.visible_count(self._db, known=self._visible) if visible is None else visible
        return version_at(self._visible, self._offset)

    def _events(self, rows: list[RawRow], version: int) -> list[Event]:
        source = self._source
        events = self._share.confirm(source.events(rows, version))
        for event in events if source.outbox else ():
            event.id = ""  # an outbox is replayed in full: skipping a row that was streamed would let an older one win
        return events


def _hashed(column: Column) -> str:
    """A long value is hashed on its own, since a text beyond the server's packet limit would become NULL.

    MySQL's QUOTE would refuse bytes that are not UTF-8.
    """
    value = f"CAST({values.selection(column)} AS BINARY)"
    is_short = column.type in values.PARSERS or (column.type != "json" and 0 < (column.length or 0) <= 255)
    return f"IFNULL({f'HEX({value})' if is_short else f'SHA2({value}, 256)'}, '-')"


def share_filter(flow: Flow, table: Relation) -> ShareFilter:
    """How the server finds the rows of one partition of the hub."""
    parts = {name: part for name, column in table.columns.items() if (part := _key_part(column))}
    return ShareFilter(flow, parts, SHARE_DIALECT)


def _key_part(column: Column) -> KeyPart | None:
    value = quote(column.name)
    text = f"CONVERT({value} USING utf8mb4) COLLATE utf8mb4_bin"
    if column.type in values.INTEGERS and not column.is_boolean:
        return KeyPart("integer", value, text)
    if column.type in REGULAR:
        return KeyPart("regular", value, text)
    return KeyPart("text", value, text) if column.type in TEXTS and column.charset in WITH_ASCII else None
