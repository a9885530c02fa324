"""Splits long work into short time slices, because other threads cannot run while one C call holds the GIL."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar

from crdtsync.kernels import Sorter

T = TypeVar("T")
Turns = Generator[None, None, T]  # work that yields after each slice of a millisecond or two, and returns a T
SORTED_AT_ONCE = 4096  # items per call: about a millisecond


def in_order(items: list[Any]) -> list[Any]:
    """Sort bytes, or tuples whose first item is a bytes key. The keys must be unique."""
    return finished(ordering(items))


def ordering(items: list[Any]) -> Turns[list[Any]]:
    """Like `in_order`, but yield between time slices."""
    if len(items) <= SORTED_AT_ONCE:
        return sorted(items)
    sorter = Sorter()
    for at in range(0, len(items), SORTED_AT_ONCE):
        sorter.add(items[at : at + SORTED_AT_ONCE])
        yield
    sorter.sort()
    found: list[Any] = []
    while some := sorter.take(SORTED_AT_ONCE):
        found += some
        yield
    return found


def finished(turns: Turns[T]) -> T:
    """Run time-sliced work to completion and return its result."""
    while True:
        try:
            next(turns)
        except StopIteration as end:
            result: T = end.value
            return result
