"""Polling with a deadline, for use instead of fixed sleeps."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
What = str | Callable[[], object]  # for the message of a failure. A function is called only then

PATIENCE = 30.0  # seconds. With more, a timer of a minute could hide that a task was not woken
PAUSE_MIN, PAUSE_MAX_IF_CHEAP, PAUSE_MAX = 0.01, 0.1, 1.0  # seconds between two looks


def until(condition: Callable[[], T], seconds: float = PATIENCE, *, every: float = 0, what: What = "") -> T:
    """Return the first true value of `condition()`, with pauses of at least `every` seconds between the looks.

    Raise AssertionError after `seconds`. A costly condition, such as one that connects to a database, is asked less
    often, so that it does not take the processor from the work that it waits for.
    """
    deadline = time.monotonic() + seconds
    while True:
        began, work_before = time.monotonic(), time.thread_time()
        if found := condition():
            return found
        now = time.monotonic()
        assert now < deadline, failure(seconds, what)
        # Only a condition that has computed for long gets a long pause.  Others may have been slow because they sleep.
        pause = max(PAUSE_MIN, min(4 * (now - began), PAUSE_MAX_IF_CHEAP), 10 * (time.thread_time() - work_before))
        time.sleep(max(every, min(pause, PAUSE_MAX)))


async def until_async(condition: Callable[[], object], seconds: float = PATIENCE) -> None:
    """Like `until`, but the event loop runs its other tasks meanwhile."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(PAUSE_MIN)


def eventually(read: Callable[[], object], expected: object = True, seconds: float = 60) -> None:
    """Wait until `read()` returns the expected value. A failure shows what it returns instead."""
    until(lambda: read() == expected, seconds, what=lambda: f"{read()!r} is not {expected!r}")


def failure(seconds: float, what: What) -> str:
    return f"not within {seconds} s: {what() if callable(what) else what}".removesuffix(": ")
