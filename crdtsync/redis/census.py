"""Counts the keys of a database for INFO, which monitors and many clients send often, at a bounded cost."""

from __future__ import annotations

import time

STEPS_MAX = 100  # of one INFO, in one database. The next INFO goes on from there
FREE_SECONDS = 0.02  # of processor time. A count that takes no longer is repeated for each INFO
REST = 100  # a costlier one is reused for this multiple of its further time


class Census:
    """`counts` has the keys, and those of them with a deadline. Until the first pass ends, it has those seen so far."""

    def __init__(self) -> None:
        self.counts = self._seen = (0, 0)
        self.after = b""  # where the present pass goes on
        self._seconds = 0.0  # that it has taken
        self._rests_until: float | None = None

    @property
    def is_due(self) -> bool:
        return self._rests_until is None or time.monotonic() >= self._rests_until

    def add(self, keys: int, expiring: int, after: bytes | None, seconds: float) -> None:
        """Add the counts of a page, which took `seconds`. `after` is None for the last."""
        self._seconds += seconds
        self._seen, self.after = (self._seen[0] + keys, self._seen[1] + expiring), after or b""
        if after is None or self._rests_until is None:
            self.counts = self._seen
        if after is None:
            self._rests_until = time.monotonic() + REST * (self._seconds - FREE_SECONDS)
            self._seen, self._seconds = (0, 0), 0.0
