"""A bucket's caches of clean rows and of small objects (see native/objects.pxi), under one size limit.

Rows are kept in two generations; the old one is dropped when the young one is full. The object cache starts with no
share of the limit and grows to at most half of it.
"""

from __future__ import annotations

from crdtsync.kernels import CacheState, ObjectCache, SetSize, tombstones_uncache
from crdtsync.rows.keys import MAP
from crdtsync.storage.table.cursors import TableError, open_cursor

ROW_OVERHEAD = 150  # approximate bytes that Python needs per row, beyond its key and encoding
OBJECTS_FIRST = 65_536  # the object cache's initial share, in bytes
BYTES_PER_SET_SIZE = 65_536  # one set size is cached per this many bytes of the limit


class Cache(CacheState):
    """Encoded rows by row key; None marks a row known to be absent. `bytes_max` covers the object cache too."""

    __slots__ = ("_old", "_old_bytes", "_young", "_young_bytes", "bytes_max", "objects")

    def __init__(self, bytes_max: int) -> None:
        self.objects = ObjectCache(open_cursor, TableError)
        self._young_bytes = self._old_bytes = 0
        self._set_generations({}, {})
        self.resize(bytes_max)

    def resize(self, bytes_max: int) -> None:
        """Set the size limit."""
        self.bytes_max = bytes_max
        self.objects.limit_names(bytes_max // 4)
        self._set_object_share(self.objects.bytes_max)

    def grow_objects(self) -> None:
        """Double the share of the object cache, which is full."""
        self._set_object_share(max(2 * self.objects.bytes_max, OBJECTS_FIRST))

    def _set_object_share(self, wanted: int) -> None:
        self.objects.resize(min(wanted, self.bytes_max // 2))
        self.objects.may_grow = wanted < self.bytes_max // 2
        if not self._fits(self._young_bytes):
            self._clear_rows()
        elif not self._fits(self._old_bytes):
            self._old_bytes = 0
            self._set_generations(self._young, {})

    def _fits(self, size: int) -> bool:
        """Return whether one generation may hold `size` bytes."""
        return 2 * size <= self.bytes_max - self.objects.bytes_max

    def keep_size(self, prefix: bytes, size: SetSize) -> None:
        """Cache a set's size, which writes then keep up to date. Evicts the oldest sizes to make room."""
        sizes = self.objects.set_sizes
        while len(sizes) > self.bytes_max // BYTES_PER_SET_SIZE:
            del sizes[next(iter(sizes))]
        sizes[prefix] = size

    def _set_generations(self, young: dict[bytes, bytes | None], old: dict[bytes, bytes | None]) -> None:
        self._young, self._old = young, old
        self.generations = young, old  # for `BucketState.get`, which puts an old row that is read again

    @property
    def size(self) -> int:
        """Approximate size in bytes."""
        return self._young_bytes + self._old_bytes + self.objects.size

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def put(self, key: bytes, image: bytes | None) -> None:
        """Cache a row read from the table."""
        if image is None and _is_in_map(key):
            return
        if key not in self._young:
            self._make_room(len(key) + len(image or b"") + ROW_OVERHEAD)
        self._young[key] = image

    def put_many(self, rows: dict[bytes, bytes | None]) -> None:
        """Cache rows read from the table, none of them cached yet. Does nothing if they exceed one generation."""
        size = sum(map(len, rows)) + sum(map(len, filter(None, rows.values()))) + ROW_OVERHEAD * len(rows)
        if self._fits(size):
            self._make_room(size)
            self._young.update(rows)

    def _make_room(self, size: int) -> None:
        if not self._fits(self._young_bytes + size):
            self._old_bytes, self._young_bytes = self._young_bytes, 0
            self._set_generations({}, self._young)
        self._young_bytes += size

    def replace(self, rows: dict[bytes, bytes | None], size: int) -> None:
        """Replace stale entries with rows that a checkpoint has just written. `size` is their total bytes."""
        size += ROW_OVERHEAD * len(rows)
        if not self._fits(size):
            self._clear_rows()
            return
        rows = tombstones_uncache(rows, self.generations)  # collected rows are rarely read again
        self._make_room(size)
        self._young.update(rows)

    def clear(self) -> None:
        """Empty both caches."""
        self.objects.clear()
        self._clear_rows()

    def _clear_rows(self) -> None:
        self._young_bytes = self._old_bytes = 0
        self._set_generations({}, {})


def _is_in_map(rowkey: bytes) -> bool:
    """The absence of such a row is never cached, since a packed record can create it without passing through here."""
    return rowkey.startswith(MAP, rowkey.find(0) + 1)
