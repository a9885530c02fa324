"""Duration statistics for a recurring operation: count, sum, last, longest and a histogram."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from typing import Any

# Histogram bounds in seconds, from the sync time of a fast disk to longer than any caller waits.
BOUNDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Timing:
    """Durations in seconds. One thread at a time may add; any thread may read."""

    __slots__ = ("_counts", "last", "longest", "seconds")

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS) + 1)  # per histogram bucket, not cumulative; the last is the overflow
        self.seconds = self.last = self.longest = 0.0  # the sum, the latest and the maximum

    def add(self, seconds: float) -> None:
        """Record one duration."""
        self._counts[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds
        self.last = seconds
        self.longest = max(self.longest, seconds)

    def shown(self) -> dict[str, Any]:
        """Return the statistics as a dict. `buckets` maps each upper bound, as text, to a cumulative count."""
        counts = list(accumulate(self._counts))
        return {
            "count": counts[-1],
            "seconds": self.seconds,
            "last": self.last,
            "longest": self.longest,
            "buckets": {str(bound): count for bound, count in zip(BOUNDS, counts, strict=False)},
        }
