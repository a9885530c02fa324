"""Reads the rows of a table a page at a time, by their row id or in ranges of their key."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from xxhash import xxh3_128_hexdigest

from crdtsync.hub.connector import Event, Page, Range
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.connectors.sqlite.database import Row
from crdtsync.hub.connectors.sqlite.layout import layout_of
from crdtsync.hub.connectors.sqlite.shares import share_condition
from crdtsync.hub.spec import Flow

Order = Mapping[str, str]  # columns, each with its collation or an empty string
# The values of those columns in one row.  Text that is not UTF-8 is a list of its bytes, since it sorts before a blob.
Place = Sequence[Any]


class Scanner:
    """Of one flow, within one transaction."""

    def __init__(self, changes: ChangeTable, flow: Flow) -> None:
        self._db, self._flow, self._version = changes.db, flow, changes.latest()
        self._layout = layout_of(self._db, flow.resource)
        sql.require_columns(flow, self._layout.columns)
        self._share = share_condition(self._db, flow, self._layout)

    def count(self) -> int:
        return int(self._db.one(f"SELECT count(*) FROM {quote(self._flow.resource)}"))

    def page_after(self, after: Place | None) -> tuple[Page, bool]:
        """A page of a scan, and whether more follow."""
        order = dict.fromkeys(self._layout.locator, "")
        rows, more = self._rows(order, after if after and len(after) == len(order) else None, None)
        return Page(self._events(order, rows), _place(order, rows[-1]) if rows else after), more

    def read_range(self, after: Place | None, until: Place | None, known: str) -> Range:
        index = self._layout.index_within(sql.key_columns(self._flow))
        if index is None or any(place is not None and len(place) != len(index.columns) for place in (after, until)):
            raise NotImplementedError(f"The table {self._flow.resource} has no index that orders these keys.")
        order = dict(zip(index.columns, index.collations, strict=True))
        rows, more = self._rows(order, after, until)
        checksum = xxh3_128_hexdigest(msgspec.msgpack.encode([list(self._layout.columns), self._layout.kinds, rows]))
        if more:
            return Range(_place(order, rows[-1]), checksum, self._events(order, rows))
        return Range(until, checksum, None if checksum == known else self._events(order, rows))

    def _rows(self, order: Order, after: Place | None, until: Place | None) -> tuple[list[Row], bool]:
        """Each row begins with the value and the storage class of each column of the order."""
        conditions, parameters = [f"{quote(name)} IS NOT NULL" for name in order], []
        for operator, place in ((">", after), ("<=", until)):
            if place is not None:
                marks = ["CAST(? AS TEXT)" if isinstance(value, list) else "?" for value in place]
                conditions.append(f"({quoted(order)}) {operator} ({_collated(marks, order)})")
                parameters += [value[0] if isinstance(value, list) else value for value in place]
        leading = ", ".join(f"{quote(name)}, typeof({quote(name)}) = 'text'" for name in order)
        query = (
            f"SELECT {leading}, {quoted(self._layout.columns)} FROM {quote(self._flow.resource)} "
            f"WHERE {' AND '.join([*conditions, self._share])} "
            f"ORDER BY {_collated([quote(name) for name in order], order)}"
        )
        return self._db.page(query, parameters)

    def _events(self, order: Order, rows: list[Row]) -> list[Event]:
        layout, skip = self._layout, 2 * len(order)
        records = (values.record(layout.columns, row[skip:], layout.kinds) for row in rows)
        resource, shared = self._flow.resource, layout.index_within(sql.key_columns(self._flow)) is None
        return [Event(resource, data, version=self._version, current=True, shares_key=shared) for data in records]


def _collated(terms: list[str], order: Order) -> str:
    pairs = zip(terms, order.values(), strict=True)
    return ", ".join(f"{term} COLLATE {quote(collation)}" if collation else term for term, collation in pairs)


def _place(order: Order, row: Row) -> Place:
    pairs = (row[2 * number : 2 * number + 2] for number in range(len(order)))
    return [[value] if is_text and isinstance(value, bytes) else value for value, is_text in pairs]
