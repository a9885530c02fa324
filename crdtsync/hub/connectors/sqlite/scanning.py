"""Reads the rows of a table a page at a time, by their row id or in ranges of their key."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from xxhash import xxh3_128_hexdigest

from crdtsync.hub.connector import Event, Page, Range
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.connectors.sql.share_filter import ALL_ROWS, condition_on, integer_hash, plain_key_columns
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.connectors.sqlite.database import Row, Transaction
from crdtsync.hub.connectors.sqlite.layout import Layout, layout_of
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.state import KEY_BYTES_MAX

Order = Mapping[str, str]  # columns, each with its collation or an empty string
# The values of those columns in one row.  Text that is not UTF-8 is a list of its bytes, since it sorts before a blob.
Place = Sequence[Any]


class Scanner:
    """Scans the table of one flow within one transaction."""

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


def share_condition(db: Transaction, flow: Flow, layout: Layout) -> str:
    """SQL that is false only for rows of other partitions.  It calls `partition_of`, and only in this transaction."""
    share, names = flow.own_keys, plain_key_columns(flow)
    if share is None or not names or any(name in layout.kinds for name in names):
        return ALL_ROWS
    encoding = db.one("PRAGMA encoding")

    def partition(*texts: bytes) -> int | None:
        """None if the hub may not be able to read the key.  Text comes as bytes, since it need not be valid."""
        try:
            parts = [text.decode(encoding) for text in texts]
        except UnicodeError:
            return None
        key = joined_key(parts)
        is_readable = all(parts) and "\0" not in key and len(key.encode()) <= KEY_BYTES_MAX
        return partition_of(key, share.partitions) if is_readable else None

    db.connection.create_function("crdtsync_partition", len(names), partition, deterministic=True)
    columns = [quote(name) for name in names]
    cases = [f"WHEN typeof({columns[0]}) = 'integer' THEN {integer_hash(columns[0])}"] if len(columns) == 1 else []
    are_known = " AND ".join(f"typeof({column}) IN ('integer', 'text')" for column in columns)
    arguments = ", ".join(f"CAST({column} AS BLOB)" for column in columns)
    cases.append(f"WHEN {are_known} THEN crdtsync_partition({arguments})")
    return condition_on(f"CASE {' '.join(cases)} END", share)
