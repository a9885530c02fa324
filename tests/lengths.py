"""How many cases a random test draws: all in `make test-long`, which sets ALL_CASES=1, and a third in `make test`."""

from __future__ import annotations

import os

ALL_CASES = os.environ.get("ALL_CASES") == "1"


def cases(count: int) -> int:
    """So many of `count` cases are drawn in this run."""
    return count if ALL_CASES else max(1, count // 3)
