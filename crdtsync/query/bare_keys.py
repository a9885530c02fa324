"""Reads a table whose records may have no field, such as a link table, all of whose columns are in its key.

The store has no empty maps, so only the hub's own row of such a record tells that it exists. Just the beginning of that
row is read, which is the same in every format of the hub's state; see `Published` in hub/records/merged.py.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

import msgspec

from crdtsync.query.feed import Cursor, FeedLost, Page, Position, Source
from crdtsync.rows.keys import NAME_MAX

SETTLED, PARKING = b"\x81\x02", "~moving-"  # as in hub/records/settled.py and merged.py


class _HubRow(msgspec.Struct, array_like=True):
    version: msgspec.Raw
    time: msgspec.Raw
    correlation: msgspec.Raw
    exists: bool
    erased: bool
    values: dict[str, msgspec.Raw]


_decode = msgspec.msgpack.Decoder(_HubRow).decode


def hub_prefix(table: str) -> str:
    """Return how the keys of the hub's rows of a table begin."""
    return f"~hub/e/{table}/m/"


class BareKeys:
    """A `Source` for one table, in which a record without fields is an empty map."""

    def __init__(self, source: Source, table: str) -> None:
        self._source, self._prefix, self._hub_prefix = source, f"{table}:", hub_prefix(table)

    @property
    def lock(self) -> AbstractContextManager[Any]:
        """Keeps writers out."""
        return self._source.lock

    def cursor(self, bucket: str, prefix: str, after: Position | None) -> Cursor:
        """Return a cursor at the end of the feed. Raises FeedLost for a saved position, since it would need two."""
        if after is not None:
            raise FeedLost
        maps, rows = (self._source.cursor(bucket, each, None) for each in (prefix, self._hub_prefix))
        return _BothCursors(maps, rows, self)

    def page(self, bucket: str, prefix: str, after: str) -> list[tuple[str, Any]]:
        """Return the next records after the key `after`. There are none at the end."""
        while True:
            maps = self._source.page(bucket, prefix, after)
            hub_rows = self._source.page(bucket, self._hub_key(prefix), after and self._hub_key(after))
            rows = [(self.record_key(key), row) for key, row in hub_rows]
            if not (maps or rows):
                return []
            after = min(each[-1][0] for each in (maps, rows) if each)  # up to here, both are complete
            records: dict[str, Any] = {key: {} for key, row in rows if self._is_bare(key, row)} | dict(maps)
            if found := [(key, records[key]) for key in sorted(records) if key <= after]:
                return found

    def read(self, bucket: str, keys: list[str], large: bool) -> Page:
        """Read records. Without `large`, leave out those that would take long."""
        page = self._source.read(bucket, keys, large)
        hub_rows = self._source.read(bucket, list(map(self._hub_key, page.absent)), True).found
        rows = {self.record_key(key): row for key, row in hub_rows}
        bare: dict[str, Any] = {key: {} for key, row in rows.items() if self._is_bare(key, row)}
        return Page([*page.found, *bare.items()], [key for key in page.absent if key not in bare], page.large)

    def record_key(self, hub_key: str) -> str:
        """Return the key of the record that one of the hub's rows is about."""
        return self._prefix + hub_key.removeprefix(self._hub_prefix)

    def _hub_key(self, key: str) -> str:
        """A key that has to be cut is longer than any that the hub has."""
        return (self._hub_prefix + key.removeprefix(self._prefix)).encode()[:NAME_MAX].decode(errors="ignore")

    def _is_bare(self, key: str, packed: object) -> bool:
        if not isinstance(packed, bytes) or key.startswith(PARKING, len(self._prefix)):
            return False
        try:
            row = _decode(packed.removeprefix(SETTLED))
        except msgspec.DecodeError:
            return False
        return row.exists and not row.values


class _BothCursors:
    """A `Cursor` that reports a record when its map or the hub's row has changed."""

    def __init__(self, maps: Cursor, rows: Cursor, source: BareKeys) -> None:
        self.passes = 0
        self._maps, self._rows, self._source = maps, rows, source

    def is_current(self) -> bool:
        return self._maps.is_current() and self._rows.is_current()

    def backlog(self) -> int:
        return max(self._maps.backlog(), self._rows.backlog())

    def changed(self) -> list[str]:
        keys = [*self._maps.changed(), *map(self._source.record_key, self._rows.changed())]
        self.passes = min(self._maps.passes, self._rows.passes)
        return list(dict.fromkeys(keys))

    def position(self) -> Position:
        return self._maps.position()
