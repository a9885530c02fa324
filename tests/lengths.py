"""Scales random tests and fault matrices.

`make test-long` sets ALL_CASES=1 and runs all cases, and other runs take a sample. The campaigns among the long tests
take hours together, so it also sets LONG_PERCENT, the share of their size that they run.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterable, Iterator

import pytest

ALL_CASES = os.environ.get("ALL_CASES") == "1"
LONG_PERCENT = int(os.environ.get("LONG_PERCENT", "100"))
STRIDE = 1 if ALL_CASES else 5


def cases(count: int) -> int:
    """Return how many of `count` cases to run."""
    return count if ALL_CASES else max(1, count // 3)


def first_few(values: Iterable[object], count: int = 1) -> list[object]:
    """Return the values of one parameter, with all but the first `count` marked as long tests."""
    return [value if at < count else pytest.param(value, marks=pytest.mark.long) for at, value in enumerate(values)]


def long_cases(count: int) -> int:
    """Return how many cases to run of a campaign whose full size is `count`."""
    return max(1, count * LONG_PERCENT // 100)


def fault_points() -> Iterator[int]:
    """Yield the points at which to inject a fault, from 1 on: all of them, or every fifth."""
    return itertools.count(1, STRIDE)
