"""Waiting for a bounded counter: a refused write changes nothing, so the caller's side simply repeats it."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from crdtsync.errors import Insufficient, RightsElsewhere

R = TypeVar("R")
RIGHTS_WAIT = 2.0  # s that a call without a timeout waits for rights to arrive
PAUSE_MIN, PAUSE_MAX = 0.005, 0.1  # s between two tries


def patiently(attempt: Callable[[], R], timeout: float | None) -> R:
    """Repeat `attempt` while it raises Insufficient, for `timeout` seconds; None: briefly, and only for rights."""
    pauses = None
    while True:
        try:
            return attempt()
        except Insufficient as error:
            pauses = pauses or _Pauses(timeout)
            time.sleep(pauses.after(error))


async def patiently_async(attempt: Callable[[], Awaitable[R]], timeout: float | None) -> R:
    """As `patiently`."""
    import asyncio

    pauses = None
    while True:
        try:
            return await attempt()
        except Insufficient as error:
            pauses = pauses or _Pauses(timeout)
            await asyncio.sleep(pauses.after(error))


class _Pauses:
    def __init__(self, timeout: float | None) -> None:
        self._only_for_rights = timeout is None
        self._end, self._pause = time.monotonic() + (RIGHTS_WAIT if timeout is None else timeout), PAUSE_MIN

    def after(self, error: Insufficient) -> float:
        """Seconds until the next try; raises `error` if there is none."""
        left = self._end - time.monotonic()
        if left <= 0 or (self._only_for_rights and not isinstance(error, RightsElsewhere)):
            raise error
        pause, self._pause = self._pause, min(1.5 * self._pause, PAUSE_MAX)
        return min(pause, left)
