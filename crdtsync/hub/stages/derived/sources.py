"""Reads an entity's records as one-way flows see them, and the keys that its change log gains."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator
from typing import Any

from crdtsync.hub.config import described
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing
from crdtsync.hub.store.pieces import MARK, whole_value
from crdtsync.hub.store.state import State
from crdtsync.query.descriptions import Description

RECORDS_AT_ONCE = 1000

Records = dict[str, dict[str, Any] | None]  # by key; None if it does not exist
Position = dict[str, int]  # in an entity's change log: by segment, the number of the next change


class LogLost(Exception):
    """What was read cannot be continued.

    Retention has removed changes that were not read yet, a partition no longer has those that were, or the columns of a
    table's key have changed.
    """


def keys_under(store: State, prefix: str) -> Iterator[list[str]]:
    """In pages, and without the prefix."""
    return chunks((key.removeprefix(prefix) for key in store.bucket.keys(prefix)), RECORDS_AT_ONCE)


def stored_keys(store: State, entity: str) -> Iterator[list[str]]:
    """Yield the keys of an entity's records, and then those of its maps, in pages."""
    return itertools.chain(keys_under(store, state.merged_prefix(entity)), keys_under(store, f"{entity}:"))


class Source:
    """It takes its place in the log before anything is listed, so what changes during a listing is read again."""

    def __init__(
        self, store: State, entity: str, columns: Iterable[str] = (), position: Position | None = None
    ) -> None:
        """`columns` are the fields to read.  Their case does not matter.  `position` is that of an earlier reader."""
        self.entity, self._store, self._columns = entity, store, {name.lower() for name in columns}
        self._log, self._prefix = ChangeLog(store), state.merged_prefix(entity)
        if position is None:
            position = {segment: end.count for segment, end in self._log.ends(entity).items()}
        self.position = dict(position)
        self.is_behind = False  # `changed_keys` has left some for the next call
        self._table = self._described_table()
        self._copies: dict[str, int] = {}  # by key, of the rows that a table without a key has more than once

    def _described_table(self) -> Description | None:
        """Only if the columns to read are not all fields, or a record may stand for several rows."""
        table = described.load(self._store, self.entity)
        if table is None or not (table.copies or self._columns & set(map(str.lower, table.key_names))):
            return None
        return Description((), table.key, table.copies)

    def listing(self) -> Iterator[Records]:
        """All records that exist, in pages."""
        for page in chunks(self._store.bucket.items(self._prefix), RECORDS_AT_ONCE):
            found = self._records({item.key.removeprefix(self._prefix): item.value for item in page})
            yield {key: values for key, values in found.items() if values is not None}

    def page_after(self, key: str) -> Records:
        """The next records in the order of their keys, also the deleted ones."""
        names = itertools.islice(self._store.bucket.keys(self._prefix, self._prefix + key), RECORDS_AT_ONCE)
        return self.read([name.removeprefix(self._prefix) for name in names])

    def read(self, keys: list[str]) -> Records:
        return self._records(dict(zip(keys, self._store.rows.packed(self._prefix, keys), strict=True)))

    def changed_keys(self, about: float = math.inf, *, only_foreign: bool = False) -> list[str]:
        """Return the keys of `about` so many of the next changes, or only of those that other nodes have made.

        Raises LogLost.
        """
        if self._table is not None and self._table != self._described_table():
            raise LogLost
        keys: dict[str, None] = {}
        ends = self._log.ends(self.entity)
        if self.position.keys() - ends.keys():  # it cannot be known whether the segment had grown before it went
            raise LogLost
        if any(number > ends[segment].count for segment, number in self.position.items()):  # a successor was behind
            raise LogLost
        numbers = self.position | {
            name: end.count for name, end in ends.items() if only_foreign and self._log.is_own(name)
        }
        cursor = Cursor(self.entity, "", {name: cursors.Position(each, each) for name, each in numbers.items()}, 0)
        try:
            for unread in cursor.pages(self._log, ends):
                keys |= dict.fromkeys(change.key for change in unread.page.changed_records())
                cursor.advance(unread)
                if len(keys) >= about:
                    break
        except PageMissing:
            raise LogLost from None
        self.position = {segment: cursor.position(segment).next for segment in ends}
        self.is_behind = cursor.backlog(ends) > 0
        return list(keys)

    def _records(self, rows: dict[str, bytes | None]) -> Records:
        records = {key: None if is_parking_key(key) else self._values(row) for key, row in rows.items()}
        if (table := self._table) is None:
            return records
        records = {key: None if values is None else table.row(key, values) for key, values in records.items()}
        if table.copies and table.copies not in self._columns:
            for key, row in rows.items():
                records |= self._further_rows(key, records[key], read_published(row).values.get(table.copies, 1))
        return records

    def _further_rows(self, key: str, values: dict[str, Any] | None, copies: int) -> Records:
        """Return a keyless record's second and later rows, and None for each such row that it no longer has."""
        before, copies = self._copies.pop(key, 1), 0 if values is None else copies
        if copies > 1:
            self._copies[key] = copies
        return {f"{key}/{at}": values if at < copies else None for at in range(1, max(before, copies))}

    def _values(self, row: bytes | None) -> dict[str, Any] | None:
        published = read_published(row)
        if not published.exists:
            return None
        values = as_none({name: value for name, value in published.values.items() if name.lower() in self._columns})
        if row is None or MARK not in row:
            return values
        return {name: whole_value(self._store.bucket, value) for name, value in values.items()}
