"""Splits long work into short time slices, because other threads cannot run while one C call holds the GIL."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar

from crdtsync.kernels import Sorter

T = TypeVar("T")
Sliced = Generator[None, None, T]  # work that yields after each slice of a millisecond or two, and returns a T
SORT_SLICE = 4096  # items per call: about a millisecond


def sort_by_key(items: list[Any]) -> list[Any]:
    """Sort bytes, or tuples whose first item is a bytes key. The keys must be unique."""
    return run_to_end(sort_in_slices(items))


def sort_in_slices(items: list[Any]) -> Sliced[list[Any]]:
    """Like `sort_by_key`, but yield between time slices."""
    if len(items) <= SORT_SLICE:
        return sorted(items)
    sorter = Sorter()
    for at in range(0, len(items), SORT_SLICE):
        sorter.add(items[at : at + SORT_SLICE])
        yield
    sorter.sort()
    found: list[Any] = []
    while some := sorter.take(SORT_SLICE):
        found += some
        yield
    return found


def free_in_slices(items: list[Any]) -> None:
    """Drop all but one slice of a list's items. Freeing half a million rows at once would hold the GIL for 0.1 s."""
    while len(items) > SORT_SLICE:
        del items[-SORT_SLICE:]


def run_to_end(turns: Sliced[T]) -> T:
    """Run time-sliced work to completion and return its result."""
    while True:
        try:
            next(turns)
        except StopIteration as end:
            result: T = end.value
            return result
