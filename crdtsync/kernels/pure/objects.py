"""The object cache of one bucket: all rows of small keys, and the sizes of large sets.

The cache is write-through. Any code that puts a row into the active memtable updates the cache in the same call, so an
entry always equals what a scan would find. Checkpoints move rows without changing them and do not affect it. The
store's lock guards it.

The compiled cache holds keys of up to 512 rows and 64 KiB. It evicts by the CLOCK algorithm, and drops a key that is
written often and not read. It also keeps the decoded value of a key's register, if that is small and immutable. The
pure cache holds only the sizes of sets.

The compiled cache also has the *name filter*, a Bloom filter of the key names of all rows that have entered the
bucket's memtables. It shows that a key is new without a lookup, so it is valid only for a bucket that began empty.
A deadline counts there as a row of the key that it is for. The *element filter* does the same for the row keys of set
elements. It is separate so that large sets do not crowd out the names.

Rows change in only three functions, which all update the caches and the filters with no Python code in between:
`Writer.install_logged` for compiled writes, `layer_put_records` for packed records, and `layer_put` for all others.
A batch of 500 operations or more caches only those of its records that were also written recently.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.kernels.pure.rows import row_dead


class SetSize:
    """The number of elements of a set, counted slice by slice during concurrent writes."""

    __slots__ = ("live", "start")

    def __init__(self, live: int, start: bytes | None) -> None:
        self.live = live  # live rows before `start`
        self.start = start  # row key at which counting resumes; None once `live` covers the entire set


class ObjectCache:
    """The object cache of one bucket, as described in the module docstring."""

    def __init__(self, open_cursor: Callable[[Any], Any], table_error: type[Exception]) -> None:
        """`open_cursor(snapshot)` returns a cursor over the row table, whose methods may raise `table_error`."""
        self.size = 0  # approximate bytes held
        self.bytes_max = 0
        self.may_grow = False  # whether to call `bucket.cache.grow_objects()` before evicting anything
        self.set_sizes: dict[bytes, SetSize] = {}  # by the set's prefix; callers limit the number of entries

    def scan(self, bucket: Any, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Scan a prefix within a small key like `Bucket.scan`, and cache the key. None: the caller must scan."""
        return None

    def resize(self, bytes_max: int) -> None:
        """Set the size limit, and evict what exceeds it."""
        self.bytes_max = bytes_max

    def limit_names(self, bytes_max: int) -> None:
        """Set the size limit of the name filter, and half of it for the element filter.

        A limit of 0, or one below a filter's size, disables that filter for good.
        """

    def possible(self, bucket: Any, rowkeys: list[bytes]) -> list[bytes]:
        """Return the row keys in order, except for some or all of those that the bucket has never had."""
        return rowkeys

    def possible_names(self, bucket: Any, offsets: Any, data: Any, first: int, last: int) -> list[int] | None:
        """Like `possible`, for a part of a column of key names. Return their indexes if they are few, or else None."""
        return None

    def clear(self) -> None:
        """Remove all entries. The filters stay."""
        self.set_sizes.clear()


def size_change(objects: ObjectCache, rowkey: bytes, before: bytes | None, image: bytes | None) -> tuple[SetSize, int]:
    """Return the SetSize that counts a row, and its new count after the row has changed."""
    at = rowkey.index(0) + 1
    while rowkey[at] == ord("m"):
        at = rowkey.index(0, at) + 1
    size = objects.set_sizes.get(rowkey[: at + 1])
    if size is None or (size.start is not None and rowkey >= size.start):
        return SetSize(0, None), 0
    return size, size.live + _is_live(image) - _is_live(before)


def _is_live(image: bytes | None) -> bool:
    return image is not None and not row_dead(image)
