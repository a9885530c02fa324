"""Scales random tests and fault matrices.

`make test` takes a sample of their cases, and ALL_CASES=1 runs all. The campaigns among the long tests take hours
together, so `make test-long` sets LONG_PERCENT, the share of their size that they run.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import TypeVar

import pytest

ALL_CASES = os.environ.get("ALL_CASES") == "1"
LONG_PERCENT = int(os.environ.get("LONG_PERCENT", "100"))
STRIDE = 1 if ALL_CASES else 5
SEEDS_MIN = 4  # many tests choose their variant by the seed modulo 2, 3 or 4
KILLS = max(5, 20 * LONG_PERCENT // 100)  # of a hub process, in each test that kills it at random moments

T = TypeVar("T")


def cases(count: int) -> int:
    """Return how many of `count` cases to run."""
    return count if ALL_CASES else max(1, count // 5)


def first_few(values: Iterable[object], count: int = 1) -> list[object]:
    """Return the values of one parameter, with all but the first `count` marked as long tests."""
    return [value if at < count else pytest.param(value, marks=pytest.mark.long) for at, value in enumerate(values)]


def first_rows(rows: Iterable[Sequence[object]], count: int = 1) -> list[object]:
    """Like `first_few`, for the values of several parameters."""
    return [row if at < count else pytest.param(*row, marks=pytest.mark.long) for at, row in enumerate(rows)]


def long_cases(count: int, at_least: int = 1) -> int:
    """Return how many cases to run of a campaign whose full size is `count`."""
    return max(at_least, count * LONG_PERCENT // 100)


def long_share(seeds: Sequence[T], at_least: int = SEEDS_MIN) -> Sequence[T]:
    """Return the seeds to run of a campaign. Name a seed that has found a fault separately, so that it always runs."""
    return seeds[: long_cases(len(seeds), at_least)]


def long_seeds(seeds: Sequence[int]) -> list[object]:
    """Return the seeds to run of a campaign as values of a parameter, marked as long tests."""
    return [pytest.param(seed, marks=pytest.mark.long) for seed in long_share(seeds)]


def fault_points() -> Iterator[int]:
    """Yield the points at which to inject a fault, from 1 on: all of them, or every fifth."""
    return itertools.count(1, STRIDE)
