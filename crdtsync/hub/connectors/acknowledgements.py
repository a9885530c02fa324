"""Holds the acknowledgement of a database's log back until the hubs that could take over have the position.

Only the log tells the hub's own writes from edits.  A successor that found it gone would have nothing but the rows.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from crdtsync.support.clock import SYSTEM_CLOCK, Clock

IDLE_SECONDS = 30.0  # between acknowledgements that cover no change, while another hub could take over

P = TypeVar("P")


class Acknowledgements(Generic[P]):
    """Holds back the positions of one connection."""

    def __init__(self, replicated_until: Callable[[], float], clock: Clock = SYSTEM_CLOCK) -> None:
        self._replicated_until, self._clock = replicated_until, clock
        self._waiting: deque[tuple[float, P]] = deque()  # with the times at which they were known to be stored
        self._noted_at = 0.0

    def due(self, stored: P, *, is_idle: bool = False) -> P | None:
        """Note the position that the hub has on disk.  Returns the latest that may be acknowledged, if there is one.

        Call it about once a second.  `is_idle`: no change has come since the last call.
        """
        now, until = self._clock.time(), self._replicated_until()
        if not is_idle or until == math.inf or now >= self._noted_at + IDLE_SECONDS:
            self._waiting.append((now, stored))
            self._noted_at = now
        due = None
        while self._waiting and self._waiting[0][0] <= until:
            _, due = self._waiting.popleft()
        return due
