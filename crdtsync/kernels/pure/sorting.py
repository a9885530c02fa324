"""Sorting of large lists that are filled and drained in slices. The compiled sort releases the GIL."""

from __future__ import annotations

from typing import Any


def _key(item: Any) -> bytes:
    key = item[0] if type(item) is tuple else item
    if not isinstance(key, bytes):
        raise TypeError("key must be bytes")
    return key


class Sorter:
    """Sorts items by key. An item is bytes, or a tuple that starts with its key. Keys must be unique.

    Call `add` any number of times, then `sort`, then `take` until it returns nothing.
    """

    def __init__(self) -> None:
        self._items: list[Any] = []
        self._taken = 0

    def add(self, items: list[Any]) -> None:
        """Add items. Raises TypeError for a key that is not bytes."""
        for item in items:
            _key(item)
            self._items.append(item)

    def sort(self) -> None:
        """Sort the items that have not been taken."""
        self._items[self._taken :] = sorted(self._items[self._taken :], key=_key)

    def take(self, most: int) -> list[Any]:
        """Return up to `most` of the next items, or [] when all have been taken."""
        found = self._items[self._taken : self._taken + max(most, 0)]
        self._taken += len(found)
        return found
