"""Fits a wait to the system, which has to count its timeout and to let Ctrl+C end it.

On Windows no signal ends a wait for a lock, a queue or a socket, and its handler runs only afterwards.  So a call that
may wait for long on the caller's thread waits in short slices there.
"""

from __future__ import annotations

import queue
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from crdtsync.support.clock import monotonic

T = TypeVar("T")

# Windows counts a wait in 31 bits of milliseconds, which are 24 days.  Python raises OverflowError for a longer one.
WAIT_SECONDS_MAX = 2_000_000.0 if sys.platform == "win32" else threading.TIMEOUT_MAX
SIGNALS_END_WAITS = sys.platform != "win32"
SLICE_SECONDS = 0.2


def waitable(seconds: float | None) -> float | None:
    """Return a timeout, or None for no limit if it is longer than the system can count."""
    return None if seconds is None or seconds > WAIT_SECONDS_MAX else seconds


def next_slice(seconds: float | None) -> float | None:
    """Return the timeout for one round of a loop that has `seconds` left to wait."""
    if SIGNALS_END_WAITS:
        return waitable(seconds)
    return SLICE_SECONDS if seconds is None else min(seconds, SLICE_SECONDS)


def wait_until(holds_within: Callable[[float | None], bool], seconds: float | None) -> bool:
    """Return whether a condition holds within `seconds`, given a function that waits for it, such as `Event.wait`.

    `Condition.wait` is no such function, since it can miss a notification between two slices.  `wait_for` is one.
    """
    if SIGNALS_END_WAITS:
        return holds_within(waitable(seconds))
    deadline = None if seconds is None else monotonic() + seconds
    while not holds_within(next_slice(seconds)):
        if deadline is not None and (seconds := deadline - monotonic()) <= 0:
            return False
    return True


def take(items: queue.Queue[T] | queue.SimpleQueue[T], seconds: float | None) -> T:
    """Return a queue's next item.  Raises queue.Empty after `seconds`."""
    if SIGNALS_END_WAITS:
        return items.get(timeout=waitable(seconds))
    taken: list[T] = []

    def takes_within(timeout: float | None) -> bool:
        with suppress(queue.Empty):
            taken.append(items.get(timeout=timeout))
        return bool(taken)

    if not wait_until(takes_within, seconds):
        raise queue.Empty
    return taken[0]
