"""Handles of the sets.

Elements are hashable values, told apart exactly by type and content.  `len`, `in` and iteration are exact; a Python set
may take two of them for equal (1 and True), so `.value` raises in that case.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Generic

from crdtsync.datatypes import gset, orset
from crdtsync.handles.base import SLICE, Handle, T
from crdtsync.rows import values
from crdtsync.rows.txn import Verb


class _Set(Handle, Generic[T]):
    """What both sets do."""

    __slots__ = ()
    ADD: Verb
    UPDATE: Verb

    def add(self, element: T) -> None:
        """Add an element; it is a new event also when it is present.  Raises InvalidValue, ValueTooLarge."""
        self._add(self.ADD, element)

    def update(self, elements: Iterable[T]) -> None:
        """Add every element, all or none; several equal ones count once, and none at all changes nothing."""
        encoded = list(dict.fromkeys(map(self._element, elements)))
        if encoded:
            self._write(self.UPDATE, self._place, encoded)

    @property
    def value(self) -> set[T]:
        """The elements as a set.  Raises InvalidValue when Python takes two of them for equal."""
        elements: set[T] = self._backend.value(self._place)
        return elements

    def __contains__(self, element: object) -> bool:
        return self._backend.contains(self._place, self._element(element))

    def __bool__(self) -> bool:
        return self._backend.exists(self._place)

    def __len__(self) -> int:
        return self._backend.count(self._place)

    def __iter__(self) -> Iterator[T]:
        """The elements in the order of their canonical bytes.

        They are read slice by slice: what others add or remove meanwhile may or may not be told, everything else is
        told once.
        """
        after = b""
        while True:
            elements = self._backend.elements(self._place, after, SLICE)
            yield from map(values.load, elements)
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
    """A set whose elements come and go; an add survives a removal that has not seen it."""

    __slots__ = ()
    CODE = orset.CODE
    ADD = orset.ADD
    UPDATE = orset.UPDATE

    def discard(self, element: T) -> None:
        """Remove an element if it is present."""
        self._add(orset.DISCARD, element)

    def remove(self, element: T) -> None:
        """Remove an element.  Raises KeyError when it is absent (inside a batch: at its end, and nothing is done)."""
        self._add(orset.REMOVE, element)

    def clear(self) -> None:
        """Remove every element that is known here; those of a very large set in several batches."""
        self._write(orset.CLEAR, self._place, None)
