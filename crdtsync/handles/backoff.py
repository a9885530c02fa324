"""Retries writes to a bounded counter. A refused write changes nothing, so the caller can simply repeat it."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from crdtsync.errors import Insufficient, RightsElsewhere
from crdtsync.support.clock import monotonic

R = TypeVar("R")
RIGHTS_WAIT = 2.0  # s that a call without a timeout waits for rights to arrive
PAUSE_MIN, PAUSE_MAX = 0.005, 0.1  # s between attempts


def retry_insufficient(attempt: Callable[[], R], timeout: float | None) -> R:
    """Call `attempt` until it stops raising Insufficient, for up to `timeout` seconds.

    With a timeout of None, only RightsElsewhere is retried, for up to RIGHTS_WAIT seconds.
    """
    backoff = None
    while True:
        try:
            return attempt()
        except Insufficient as error:
            backoff = backoff or _Backoff(timeout)
            time.sleep(backoff.after(error))


async def retry_insufficient_async(attempt: Callable[[], Awaitable[R]], timeout: float | None) -> R:
    """Retry like `retry_insufficient`, for a coroutine function."""
    import asyncio

    backoff = None
    while True:
        try:
            return await attempt()
        except Insufficient as error:
            backoff = backoff or _Backoff(timeout)
            await asyncio.sleep(backoff.after(error))


class _Backoff:
    def __init__(self, timeout: float | None) -> None:
        self._only_for_rights = timeout is None
        self._end, self._pause = monotonic() + (RIGHTS_WAIT if timeout is None else timeout), PAUSE_MIN

    def after(self, error: Insufficient) -> float:
        """Return the seconds to wait before the next attempt, or raise `error` if there will be none."""
        left = self._end - monotonic()
        if left <= 0 or (self._only_for_rights and not isinstance(error, RightsElsewhere)):
            raise error
        pause, self._pause = self._pause, min(1.5 * self._pause, PAUSE_MAX)
        return min(pause, left)
