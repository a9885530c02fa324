"""Decides how long a script may run: a short time without progress, and a longer time in all.

A script makes progress with a read that it has not sent before, or with a write that names a new key or changes a new
row. So a loop over many keys or members goes on, and one that polls or counts in a few keys is stopped early.
"""

from __future__ import annotations

import time
from collections.abc import Hashable

from crdtsync.redis.limits import SCRIPT_SECONDS, SCRIPT_STALL_SECONDS

STEPS_MAX = 500_000  # that are remembered. Later ones are no progress, since they cannot be told from repetitions


class Allowance:
    """It measures the processor time of one run of a script, in the thread that has made it."""

    def __init__(self) -> None:
        self.limit = ""  # the one that the script has met
        self._steps: set[int] = set()
        self._has_progressed = False
        self._started = self._progressed_at = time.thread_time()
        self._next_check = 0.0  # by time.monotonic()

    def note(self, step: Hashable) -> None:
        """Record something that the script has done, which is progress the first time."""
        if len(self._steps) < STEPS_MAX and (digest := hash(step)) not in self._steps:
            self._steps.add(digest)
            self._has_progressed = True

    def is_spent(self) -> bool:
        """Return whether the script must be stopped."""
        if (wall := time.monotonic()) < self._next_check:  # reading the processor time takes a system call
            return False
        self._next_check, now = wall + SCRIPT_STALL_SECONDS / 100, time.thread_time()
        if self._has_progressed:
            self._has_progressed, self._progressed_at = False, now
        if now - self._started > SCRIPT_SECONDS:
            self.limit = f"{SCRIPT_SECONDS:g} s"
        elif now - self._progressed_at > SCRIPT_STALL_SECONDS:
            self.limit = f"{SCRIPT_STALL_SECONDS:g} s without progress"
        return bool(self.limit)
