"""The object cache of one bucket: all rows of small keys, and the sizes of large sets.

It is write-through.  Whatever puts a row into the active memtable updates the cache in the same call, so an entry
always equals what a scan would find.  A checkpoint moves rows without changing them and does not concern it.  The
store's lock guards it.

The compiled cache holds keys of up to 512 rows and 64 KiB.  It evicts by the CLOCK algorithm, and drops a key that is
written often and not read.  It also keeps the decoded value of a key's register, if that is small and immutable.
This one holds only the sizes of sets.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.kernels.pure.rows import row_dead


class SetSize:
    """The number of elements of a set, counted slice by slice while others write."""

    __slots__ = ("live", "start")

    def __init__(self, live: int, start: bytes | None) -> None:
        self.live = live  # live rows before `start`
        self.start = start  # row key at which counting goes on; None: `live` covers the complete set


class ObjectCache:
    """See the module."""

    def __init__(self, open_cursor: Callable[[Any], Any], table_error: type[Exception]) -> None:
        """`open_cursor(snapshot)` gives a cursor over the row table, whose methods may raise `table_error`."""
        self.size = 0  # bytes held, about
        self.bytes_max = 0
        self.may_grow = False  # whether to call `bucket.cache.grow_objects()` before evicting anything
        self.set_sizes: dict[bytes, SetSize] = {}  # by the set's prefix; whoever adds one bounds their number

    def scan(self, bucket: Any, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """As `Bucket.scan`, for a prefix within a small key, which is then cached.  None: scan the bucket."""
        return None

    def resize(self, bytes_max: int) -> None:
        """Set the bound, and evict what exceeds it."""
        self.bytes_max = bytes_max

    def clear(self) -> None:
        """Forget everything."""
        self.set_sizes.clear()


def size_change(objects: ObjectCache, rowkey: bytes, before: bytes | None, image: bytes | None) -> tuple[SetSize, int]:
    """The size that counts a row, and what it is after the row has changed."""
    at = rowkey.index(0) + 1
    while rowkey[at] == ord("m"):
        at = rowkey.index(0, at) + 1
    size = objects.set_sizes.get(rowkey[: at + 1])
    if size is None or (size.start is not None and rowkey >= size.start):
        return SetSize(0, None), 0
    return size, size.live + _is_live(image) - _is_live(before)


def _is_live(image: bytes | None) -> bool:
    return image is not None and not row_dead(image)
