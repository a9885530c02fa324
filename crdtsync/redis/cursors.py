"""The cursors of SCAN, HSCAN and SSCAN.

A scan resumes after a row key, but clients expect a cursor to be a number. So the server remembers the row key of each
number. All connections share them, since a client's pool may continue a scan on another connection.
"""

from __future__ import annotations

import random
from collections import OrderedDict

from crdtsync.redis.limits import CURSOR_BYTES_MAX

ENTRY_OVERHEAD = 300  # bytes
NUMBERS = range(1, 10**14)  # which JavaScript holds exactly, and Lua prints without an exponent


class Cursors:
    """A `scan` is a bucket, and the prefix of the rows that are scanned."""

    def __init__(self) -> None:
        self._positions: OrderedDict[int, tuple[tuple[str, bytes], bytes]] = OrderedDict()
        self._size = 0
        self._random = random.Random()  # the application may seed the shared one

    def position(self, scan: tuple[str, bytes], cursor: int) -> bytes:
        """Return where a scan resumes. With an unknown cursor it starts again, so it repeats keys but misses none."""
        issued_for, position = self._positions.get(cursor, (None, b""))
        return position if issued_for == scan else b""

    def issue(self, scan: tuple[str, bytes], position: bytes | None) -> int:
        """Return the cursor for a position, or 0 for None, the end."""
        if position is None:
            return 0
        cursor = self._random.choice(NUMBERS)
        self._positions[cursor] = scan, position
        self._size += 2 * len(position) + ENTRY_OVERHEAD  # the position begins with the scan's prefix
        while self._size > CURSOR_BYTES_MAX:
            _, (_, oldest) = self._positions.popitem(last=False)
            self._size -= 2 * len(oldest) + ENTRY_OVERHEAD
        return cursor
