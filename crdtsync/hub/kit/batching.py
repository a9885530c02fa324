"""Splits items into batches that are bounded in number or in size, or into groups."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeVar

T = TypeVar("T")
Name = TypeVar("Name")


def chunks(items: Iterable[T], size: int = 200) -> Iterator[list[T]]:
    remaining = iter(items)
    while some := list(islice(remaining, size)):
        yield some


def grouped(items: Iterable[T], name_of: Callable[[T], Name]) -> dict[Name, list[T]]:
    groups: dict[Name, list[T]] = {}
    for item in items:
        groups.setdefault(name_of(item), []).append(item)
    return groups


def within_size(
    items: Iterable[T], size_of: Callable[[T], int], size_max: int, count_max: int = 0
) -> Iterator[list[T]]:
    """In order, as many in each batch as fit.  An item that is too large is alone.  A `count_max` of 0 is no limit."""
    batch: list[T] = []
    total = 0
    for item in items:
        size = size_of(item)
        if batch and (total + size > size_max or len(batch) == count_max):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size
    if batch:
        yield batch


def packed_to_fit(
    items: Sequence[T], pack: Callable[[Sequence[T]], bytes], size_max: int
) -> Iterator[tuple[Sequence[T], bytes]]:
    """In order, parts with their packed form.  Each is halved until that fits, or until one item is left."""
    if len(packed := pack(items)) <= size_max or len(items) == 1:
        yield items, packed
    else:
        yield from packed_to_fit(items[: len(items) // 2], pack, size_max)
        yield from packed_to_fit(items[len(items) // 2 :], pack, size_max)
