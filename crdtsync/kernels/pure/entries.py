"""Sorted key-value pairs that a commit writes to, or deletes from, one database of the row table."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter

_key = itemgetter(0)


class Entries:
    """A list of entries that is filled, sorted, and then read any number of times. The sort is stable.

    The compiled class keeps all entries in two blocks of memory, without a Python object per entry. Some
    kernels use them without the GIL, so only one thread may use an instance at a time.
    """

    __slots__ = ("_pairs",)

    def __init__(self) -> None:
        self._pairs: list[tuple[bytes, bytes]] = []

    def __len__(self) -> int:
        return len(self._pairs)

    def __iter__(self) -> Iterator[bytes]:
        """Yield all keys."""
        yield from map(_key, self._pairs)

    def expect(self, count: int, size: int) -> None:
        """Make room for `count` more entries of `size` bytes in all, so that the compiled class need not move them."""

    def add(self, pairs: list[tuple[bytes, bytes]]) -> None:
        """Add keys with their values."""
        for key, value in pairs:
            self._add(key, value)

    def add_keys(self, keys: list[bytes]) -> None:
        """Add keys with empty values."""
        for key in keys:
            self._add(key, b"")

    def _add(self, key: bytes, value: bytes) -> None:
        if not isinstance(key, bytes) or not isinstance(value, bytes):
            raise TypeError("keys and values must be bytes")
        self._pairs.append((key, value))

    def sort(self) -> None:
        """Sort by key. The compiled class releases the GIL."""
        self._pairs.sort(key=_key)

    def select(self, ranges: list[range]) -> Entries:
        """Return a copy of the entries at these indexes. The compiled class releases the GIL."""
        selected = Entries()
        for within in ranges:
            selected._pairs += self.pairs(within.start, within.stop)
        return selected

    def after(self, key: bytes) -> int:
        """Return the index of the first sorted entry whose key is greater than `key`."""
        return bisect_right(self._pairs, key, key=_key)

    def reach(self, start: int, stop: int, size: int) -> int:
        """Return the index after the entries from `start` on that first have `size` bytes, but at most `stop`."""
        number = max(start, 0)
        while number < min(stop, len(self._pairs)) and size > 0:
            size -= sum(map(len, self._pairs[number]))
            number += 1
        return number

    def key(self, number: int) -> bytes | None:
        """Return the key at an index, or None if there is no such entry."""
        return self._pairs[number][0] if 0 <= number < len(self._pairs) else None

    def pairs(self, start: int, stop: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, value) pairs at indexes range(start, stop)."""
        yield from self._pairs[max(start, 0) : max(stop, 0)]
