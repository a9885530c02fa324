"""Waiting in a command or a connector, which may block.  A job of the hub yields its waits instead."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.support.clock import SYSTEM_CLOCK, Clock


def looks(seconds: float, longest_pause: float = 0.25, clock: Clock = SYSTEM_CLOCK) -> Iterator[None]:
    """For a loop that waits for something: yields at once, and then after growing pauses until the time is over."""
    deadline, pause = clock.monotonic() + seconds, 0.0005
    yield
    while clock.monotonic() < deadline:
        clock.sleep(pause := min(2 * pause, longest_pause))
        yield
