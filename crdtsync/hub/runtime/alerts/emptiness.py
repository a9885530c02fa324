"""Compares each field's share of empty values, in a flow's sampled records, with the same hours of earlier days."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from crdtsync.hub.runtime.alerts.volumes import DAY, HOUR
from crdtsync.hub.store.logs.trends import FIELDS_MAX, FlowStep

PERIODS = (HOUR, 6 * HOUR, DAY)  # in steps.  The shortest one with enough records is used
RECORDS_MIN = 50
DAYS_MIN = 3  # earlier days that must have enough records
RISE = 0.3  # a share is unusual if it is this far above the highest of the earlier days


class Rise(NamedTuple):
    share: float
    usual: float


@dataclass
class Sample:
    records: int = 0
    filled: Counter[str] = field(default_factory=Counter)

    def empty_share(self, name: str) -> float:
        return 1 - self.filled[name] / self.records


class Emptiness:
    def __init__(self) -> None:
        self._samples: dict[tuple[int, int], Sample] = defaultdict(Sample)  # by period, and days before today
        self._is_cut = False  # a step has left fields out, which would seem to be empty

    def add(self, age: int, step: FlowStep) -> None:
        """`age` is 0 for the last complete step."""
        day, place = divmod(age, DAY)
        self._is_cut |= len(step.filled) >= FIELDS_MAX
        for period in (period for period in PERIODS if place < period and day <= 7):
            sample = self._samples[period, day]
            sample.records += step.sampled
            sample.filled.update(step.filled)

    def rises(self) -> dict[str, Rise]:
        """Return the fields that are empty far more often than usual."""
        for period in () if self._is_cut else PERIODS:
            today, *earlier = (self._samples[period, day] for day in range(8))
            earlier = [sample for sample in earlier if sample.records >= RECORDS_MIN]
            if today.records >= RECORDS_MIN and len(earlier) >= DAYS_MIN:
                names = sorted({name for sample in earlier for name in sample.filled})
                found = {
                    name: Rise(today.empty_share(name), max(day.empty_share(name) for day in earlier)) for name in names
                }
                return {name: rise for name, rise in found.items() if rise.share > rise.usual + RISE}
        return {}

    def has_recovered(self, name: str, usual: float) -> bool:
        """Return whether a field is back near `usual`, its share before the rise.  The history has the rise by now."""
        samples = (self._samples[period, 0] for period in PERIODS)
        today = next((sample for sample in samples if sample.records >= RECORDS_MIN), None)
        return today is not None and today.empty_share(name) < usual + RISE / 2
