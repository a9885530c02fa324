"""Latencies, counted in buckets so narrow that a percentile is within 7 % of a measured value."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from typing import Any

# Upper bounds in seconds of the wide buckets, which Prometheus gets; a last bucket holds everything above.
BOUNDS = (0.001, 0.002, 0.005, 0.01, 0.02, 0.035, 0.05, 0.075, 0.1, 0.2, 0.35, 0.5, 1, 2, 5, 10, 30, 60, 300, 3600)
# Those of the narrow buckets, from 0.1 ms to three years.  They include `BOUNDS`, and stored rows have their indexes.
_STEPS = (10, 11, 12, 13, 14, 15, 16, 18, 20, 22, 24, 27, 30, 33, 35, 36, 40, 45, 50, 55, 60, 67, 75, 82, 90)
NARROW = tuple(float(f"{step}e{power}") for power in range(-5, 7) for step in _STEPS)


@dataclass
class Histogram:
    narrow: dict[int, int] = field(default_factory=dict)  # by index in `NARROW`, only the buckets that are in use
    total: float = 0  # seconds

    @property
    def counts(self) -> list[int]:
        """The count of each wide bucket."""
        counts = [0] * (len(BOUNDS) + 1)
        for bucket, count in self.narrow.items():
            counts[bisect_left(BOUNDS, NARROW[bucket])] += count
        return counts

    def observe(self, seconds: list[float], weight: int = 1) -> None:
        """Count each of the sorted values `weight` times.  A negative one comes from clocks that differ, and is 0."""
        start, last = 0, len(NARROW) - 1
        while start < len(seconds):
            bucket = bisect_left(NARROW, seconds[start], 0, last)
            end = bisect_right(seconds, NARROW[bucket], start + 1) if bucket < last else len(seconds)
            self.narrow[bucket] = self.narrow.get(bucket, 0) + (end - start) * weight
            start = end
        self.total += sum(seconds[bisect_left(seconds, 0) :]) * weight

    def add(self, other: Histogram) -> None:
        for bucket, count in other.narrow.items():
            self.narrow[bucket] = self.narrow.get(bucket, 0) + count
        self.total += other.total

    def since(self, earlier: Histogram) -> Histogram:
        """Return what has been counted after the copy `earlier` was made."""
        growth = ((bucket, count - earlier.narrow.get(bucket, 0)) for bucket, count in self.narrow.items())
        return Histogram({bucket: count for bucket, count in growth if count}, self.total - earlier.total)

    def copy(self) -> Histogram:
        return Histogram(dict(self.narrow), self.total)

    def percentile(self, share: float) -> float | None:
        """Return the middle of the bucket that has this rank, in seconds, or None without samples."""
        rank = share * sum(self.narrow.values())
        for bucket, count in sorted(self.narrow.items()):
            if count and rank <= count:
                return ((NARROW[bucket - 1] if bucket else 0) + NARROW[bucket]) / 2
            rank -= count
        return None

    def as_row(self) -> list[Any]:
        return [list(self.narrow.items()), self.total]

    @classmethod
    def from_row(cls, counts: list[Any], total: float) -> Histogram:
        """Read the result of `as_row`, or the wide buckets that releases up to 0.4.0 have stored."""
        return cls._from_wide(counts, total) if counts and isinstance(counts[0], int) else cls(dict(counts), total)

    @classmethod
    def _from_wide(cls, counts: list[int], total: float) -> Histogram:
        """Put the samples equally far into their buckets, at the place that gives the known sum."""
        buckets = list(zip((0, *BOUNDS), (*BOUNDS, NARROW[-1]), counts, strict=True))
        least = sum(low * count for low, _, count in buckets)
        room = sum((high - low) * count for low, high, count in buckets)
        histogram = cls()
        for low, high, count in buckets:
            if count:
                histogram.observe([low + (high - low) * min(max((total - least) / room, 0), 1)], count)
        return cls(histogram.narrow, total)
