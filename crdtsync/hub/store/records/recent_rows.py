"""Keeps the rows of new records in memory until their echoes have come.

A two-way creation reads a record's row to plan the write, to confirm it, and to check its echo.  By then a backlog
has pushed the row out of the store's memory.  Only a hub that is alone uses this, since only its own commits tell it.
The pages of a backfill take another way; see `stages/commit/followers.py`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import filterfalse

BYTES_MAX = 40 << 20
AHEAD_BYTES_MAX = 32 << 20  # with the rows whose writes are not planned yet
ROW_OVERHEAD = 150  # bytes for a row's key and its objects


class RecentRows:
    """Settled rows, as they are in the store.  Use it under the pipeline's lock."""

    def __init__(self) -> None:
        self._rows: dict[str, dict[str, bytes]] = defaultdict(dict)  # by entity and key
        self._bytes = 0

    def of(self, entity: str) -> Mapping[str, bytes]:
        return self._rows[entity]

    def add_created(self, entity: str, rows: Mapping[str, bytes]) -> None:
        """Rows that were just stored.  The oldest are needed first, so new ones are left out while there is no room."""
        if self._bytes < AHEAD_BYTES_MAX:
            self._add(entity, rows)

    def add_planned(self, entity: str, rows: Mapping[str, bytes]) -> None:
        """Rows that are about to be sent.  Those whose echoes never come must not take the room for good."""
        if self._bytes > BYTES_MAX:
            self.clear()
        self._add(entity, rows)

    def _add(self, entity: str, rows: Mapping[str, bytes]) -> None:
        known = self._rows[entity]
        if not known.keys().isdisjoint(rows):
            rows = {key: rows[key] for key in filterfalse(known.__contains__, rows)}
        known.update(rows)
        self._bytes += _size(rows.values())

    def discard(self, entity: str, keys: Iterable[str]) -> None:
        if known := self._rows.get(entity):
            self._bytes -= _size(list(map(known.pop, filter(known.__contains__, keys))))

    def clear(self) -> None:
        for rows in self._rows.values():
            rows.clear()
        self._bytes = 0


def _size(rows: Collection[bytes]) -> int:
    return sum(map(len, rows)) + ROW_OVERHEAD * len(rows)
