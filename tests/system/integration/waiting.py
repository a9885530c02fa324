"""Polling with a deadline, for use instead of fixed sleeps."""

from __future__ import annotations

import time
from collections.abc import Callable

PAUSE_MIN, PAUSE_MAX = 0.01, 0.1  # seconds between two looks


def until(condition: Callable[[], bool], seconds: float) -> None:
    """Wait until `condition()` is true. Raise AssertionError after `seconds`.

    A costly condition, such as one that connects to a database, is asked less often, so that it does not take the
    processor from the work that it waits for.
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        if condition():
            return
        now = time.monotonic()
        assert now < deadline, f"not within {seconds} s"
        time.sleep(min(max(4 * (now - began), PAUSE_MIN), PAUSE_MAX))
