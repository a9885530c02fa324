"""Medians, their spread, and the noise band within which two runs count as equal."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

import msgspec

BAND_MIN = 0.05  # relative change that always counts as noise: medians on one machine vary this much


class Summary(msgspec.Struct, frozen=True):
    """Median, extremes and quartiles of the repetitions."""

    count: int
    median: float
    low: float
    high: float
    first_quartile: float
    third_quartile: float

    @property
    def spread(self) -> float:
        """Half the interquartile range, relative to the median."""
        return (self.third_quartile - self.first_quartile) / 2 / abs(self.median) if self.median else 0.0


def summary(values: Sequence[float]) -> Summary:
    """Summarize one or more values."""
    ordered = sorted(values)
    if len(ordered) == 1:
        (only,) = ordered
        return Summary(1, only, only, only, only, only)
    first, median, third = statistics.quantiles(ordered, n=4, method="inclusive")
    return Summary(len(ordered), median, ordered[0], ordered[-1], first, third)


class Difference(msgspec.Struct, frozen=True):
    """One figure in two runs."""

    before: Summary
    after: Summary
    ratio: float  # after / before; 0 if undefined
    band: float  # relative change that may be noise
    verdict: str  # better | worse | same


def difference(before: Sequence[float], after: Sequence[float], higher: bool) -> Difference:
    """Compare two medians. The noise band is the sum of half of each run's range."""
    old, new = summary(before), summary(after)
    band = max(BAND_MIN, _half_range(old) + _half_range(new))
    ratio = new.median / old.median if old.median else 0.0
    if not old.median or abs(ratio - 1) <= band:
        verdict = "same" if old.median or not new.median else "worse" if not higher else "better"
    else:
        verdict = "better" if (ratio > 1) == higher else "worse"
    return Difference(old, new, ratio, band, verdict)


def _half_range(of: Summary) -> float:
    return (of.high - of.low) / 2 / abs(of.median) if of.median else 0.0
