"""Cursors over the row table, for the compiled object cache."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any

import lmdb

from crdtsync.kernels import BlockCursor
from crdtsync.storage.table.encoding import ROWS
from crdtsync.storage.table.kv import Snapshot

TableError = lmdb.Error  # what a cursor may raise


def open_cursor(snapshot: Snapshot) -> Any:
    """Return a cursor with the methods of `RangeCursor`. Prefers the kernel's, which needs no Python frame."""
    cursor = getattr(snapshot.finder(ROWS), "__self__", None)
    return cursor if isinstance(cursor, BlockCursor) else RangeCursor(snapshot)


class RangeCursor:
    """A cursor over any snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._first: list[tuple[bytes, bytes]] = []
        self._rest: Iterator[tuple[bytes, bytes]] = iter(())

    def set_range(self, start: bytes) -> bool:
        """Move to the first key that is not less than `start`, and return whether there is one."""
        self._rest = self._snapshot.range(ROWS, start)
        pair = next(self._rest, None)
        self._first = [] if pair is None else [pair]
        return pair is not None

    def iternext(self) -> Iterator[tuple[bytes, bytes]]:
        """Return an iterator over the pairs from that key on."""
        return chain(self._first, self._rest)
