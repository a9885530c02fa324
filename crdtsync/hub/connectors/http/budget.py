"""Spaces the requests that all tasks of a node send to one API.

Requests are spread evenly and never saved up.  That keeps within a limit however the API counts, and needs no stored
state: a hub that has restarted or taken over cannot spend a burst for the second time.
"""

from __future__ import annotations

import math
import threading

from crdtsync.hub.connectors.httpclient import NotSent
from crdtsync.hub.kit.waiting import pause
from crdtsync.support.clock import Clock

SPARE = 1.02  # requests do not all take equally long to arrive
PATIENCE = 65  # seconds, so that a limit by the minute fails no poll.  A longer Retry-After shows in the status


class RequestBudget:
    def __init__(self, system: str, per_minute: float, clock: Clock) -> None:
        self._system, self._clock = system, clock
        self._interval = 60 / per_minute * SPARE if per_minute else 0.0
        self._lock = threading.Lock()
        self._free_at = self._held_until = -math.inf  # by the monotonic clock

    def wait_for_turn(self) -> None:
        """Threads get their turns in the order in which they ask.  Raises NotSent during a long `hold`."""
        while True:
            with self._lock:
                now = self._clock.monotonic()
                if (held := self._held_until - now) > PATIENCE:
                    advice = "Set `requests_per_minute` below its limit"
                    raise NotSent(f"{self._system} has asked the hub to wait. {advice}.", retry_after=held)
                turn = max(now, self._free_at, self._held_until)
                self._free_at = turn + self._interval
            pause(turn - now, self._clock)
            if self._held_until <= turn:  # else another thread has got a Retry-After meanwhile
                return

    def hold(self, seconds: float) -> None:
        """Let no request through for so long."""
        with self._lock:
            self._held_until = max(self._held_until, self._clock.monotonic() + seconds)
