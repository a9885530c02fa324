"""A bucket's caches, under one bound: clean rows, and small objects (see crdtsync.kernels.pure.objects).

Rows are kept in two generations; the older one is dropped when the younger is full.  The object cache starts with no
share of the bound, and gets up to half of it as it fills.
"""

from __future__ import annotations

from crdtsync.kernels import CacheState, ObjectCache, SetSize
from crdtsync.storage.table.cursors import TableError, open_cursor

ROW_OVERHEAD = 150  # bytes, about, that Python needs for a row besides its key and image
OBJECTS_FIRST = 65_536  # bytes that the object cache gets first
BYTES_PER_SET_SIZE = 65_536  # of the bound, for each set whose size is kept


class Cache(CacheState):
    """Images by row key; None is a row known to be absent.  `bytes_max` bounds both generations and the objects."""

    __slots__ = ("_old", "_old_bytes", "_young", "_young_bytes", "bytes_max", "objects")

    def __init__(self, bytes_max: int) -> None:
        self.objects = ObjectCache(open_cursor, TableError)
        self._young_bytes = self._old_bytes = 0
        self._become({}, {})
        self.resize(bytes_max)

    def resize(self, bytes_max: int) -> None:
        """Set the bound."""
        self.bytes_max = bytes_max
        self._share(self.objects.bytes_max)

    def grow_objects(self) -> None:
        """Double the share of the object cache, which is full."""
        self._share(max(2 * self.objects.bytes_max, OBJECTS_FIRST))

    def _share(self, wanted: int) -> None:
        self.objects.resize(min(wanted, self.bytes_max // 2))
        self.objects.may_grow = wanted < self.bytes_max // 2
        if not self._fits(self._young_bytes):
            self._clear_rows()
        elif not self._fits(self._old_bytes):
            self._old_bytes = 0
            self._become(self._young, {})

    def _fits(self, size: int) -> bool:
        """Whether one generation may hold so many bytes."""
        return 2 * size <= self.bytes_max - self.objects.bytes_max

    def keep_size(self, prefix: bytes, size: SetSize) -> None:
        """Have writes keep the size of a set current; the oldest such size makes room for it."""
        sizes = self.objects.set_sizes
        while len(sizes) > self.bytes_max // BYTES_PER_SET_SIZE:
            del sizes[next(iter(sizes))]
        sizes[prefix] = size

    def _become(self, young: dict[bytes, bytes | None], old: dict[bytes, bytes | None]) -> None:
        self._young, self._old = young, old
        self.generations = young, old  # to look in without bringing anything to the younger one: each write does

    @property
    def size(self) -> int:
        """Bytes held, about."""
        return self._young_bytes + self._old_bytes + self.objects.size

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def get(self, key: bytes, absent: bytes | None) -> bytes | None:
        """The image, or `absent` when nothing is known of the row."""
        image = self._young.get(key, absent)
        if image is absent:
            image = self._old.get(key, absent)
            if image is not absent:
                self.put(key, image)
        return image

    def put(self, key: bytes, image: bytes | None) -> None:
        """Remember a row of the table."""
        if key not in self._young:
            self._make_room(len(key) + len(image or b"") + ROW_OVERHEAD)
        self._young[key] = image

    def put_many(self, rows: dict[bytes, bytes | None]) -> None:
        """Remember rows of the table that it has nothing of; not when they are more than one generation."""
        size = sum(map(len, rows)) + sum(map(len, filter(None, rows.values()))) + ROW_OVERHEAD * len(rows)
        if self._fits(size):
            self._make_room(size)
            self._young.update(rows)

    def _make_room(self, size: int) -> None:
        if not self._fits(self._young_bytes + size):
            self._old_bytes, self._young_bytes = self._young_bytes, 0
            self._become({}, self._young)
        self._young_bytes += size

    def replace(self, rows: dict[bytes, bytes | None], size: int) -> None:
        """Rows that a checkpoint has just written, `size` bytes of keys and images: what was known of them is old."""
        size += ROW_OVERHEAD * len(rows)
        if not self._fits(size):
            self._clear_rows()
            return
        self._make_room(size)
        self._young.update(rows)

    def clear(self) -> None:
        """Forget everything."""
        self.objects.clear()
        self._clear_rows()

    def _clear_rows(self) -> None:
        self._young_bytes = self._old_bytes = 0
        self._become({}, {})
