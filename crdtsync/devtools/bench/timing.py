"""Timing one prepared loop, and comparing its results with the expected ones."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from crdtsync.devtools.bench.results import Check

T = TypeVar("T")
CHECKED_READS = 1000  # a timed loop keeps only its last results: keeping all would measure the allocator


def timed(loop: Callable[[], T]) -> tuple[T, float]:
    """Run a loop whose inputs are already prepared, and return (result, seconds)."""
    gc.collect()
    gc.freeze()  # the collector stays on, but does not traverse the prepared inputs
    try:
        begin = time.perf_counter()
        result = loop()
        return result, time.perf_counter() - begin
    finally:
        gc.unfreeze()


def same(what: str, found: Sequence[object], expected: Sequence[object]) -> Check:
    """Return a check that two sequences are equal."""
    if len(found) != len(expected):
        return Check(what, False, f"{len(found)} results instead of {len(expected)}")
    wrong = sum(one != other for one, other in zip(found, expected, strict=True))
    return Check(what, not wrong, f"{wrong} of {len(expected)} differ" if wrong else "")
