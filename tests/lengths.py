"""Scales random tests: `make test-long` sets ALL_CASES=1 and runs all cases, and `make test` runs a third."""

from __future__ import annotations

import os

ALL_CASES = os.environ.get("ALL_CASES") == "1"


def cases(count: int) -> int:
    """Return how many of `count` cases to run."""
    return count if ALL_CASES else max(1, count // 3)
