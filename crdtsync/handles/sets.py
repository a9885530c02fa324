"""Handles of the sets.

Elements are hashable values, compared by exact type and content. `len`, `in` and iteration respect that. A Python set
treats some distinct elements as equal (1 and True), so `.value` raises if the set holds such a pair.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Generic

from crdtsync.datatypes import gset, orset
from crdtsync.handles.base import SLICE, Handle, T
from crdtsync.kernels import values_load, values_pack
from crdtsync.rows import values
from crdtsync.rows.txn import Verb


class _Set(Handle, Generic[T]):
    """Base class of both sets."""

    __slots__ = ()
    ADD: Verb
    UPDATE: Verb

    def add(self, element: T) -> None:
        """Add an element. This is a new write even if it is present. Raises InvalidValue, ValueTooLarge."""
        self._add(self.ADD, element)

    def update(self, elements: Iterable[T]) -> None:
        """Add all elements atomically. Duplicates count once, and an empty iterable changes nothing."""
        encoded = list(dict.fromkeys(values_pack(elements, self._backend.value_bytes_max, self._element)))
        if encoded:
            self._write(self.UPDATE, self._place, encoded)

    @property
    def value(self) -> set[T]:
        """The elements as a set. Raises InvalidValue if Python considers two of them equal."""
        elements: set[T] = self._backend.value(self._place)
        return elements

    def __contains__(self, element: object) -> bool:
        return self._backend.contains(self._place, self._element(element))

    def __bool__(self) -> bool:
        return self._backend.exists(self._place)

    def __len__(self) -> int:
        return self._backend.count(self._place)

    def __iter__(self) -> Iterator[T]:
        """Yield the elements in the order of their canonical encoding.

        They are read in slices. Elements that are added or removed concurrently may or may not be included; all others
        are included once.
        """
        return chain.from_iterable(self._slices())

    def _slices(self) -> Iterator[list[T]]:
        after = b""
        while True:
            elements = self._backend.elements(self._place, after, SLICE)
            yield values_load(elements, values.load)
            if len(elements) < SLICE:
                return
            after = elements[-1]


class GSet(_Set[T]):
    """A set that only grows."""

    __slots__ = ()
    CODE = gset.CODE
    ADD = gset.ADD
    UPDATE = gset.UPDATE


class ORSet(_Set[T]):
    """An observed-remove set: an add survives any removal that has not seen it."""

    __slots__ = ()
    CODE = orset.CODE
    ADD = orset.ADD
    UPDATE = orset.UPDATE

    def discard(self, element: T) -> None:
        """Remove an element if it is present."""
        self._add(orset.DISCARD, element)

    def remove(self, element: T) -> None:
        """Remove an element. Raises KeyError if it is absent; in a batch, that fails the entire batch when it ends."""
        self._add(orset.REMOVE, element)

    def clear(self) -> None:
        """Remove every element that this replica has seen. A very large set is cleared in several batches."""
        self._write(orset.CLEAR, self._place, None)
