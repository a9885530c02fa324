"""Compares the number of a source's changes with the same hours of the last seven days.

Nights and weekends are quiet, and clocks change.  So each earlier day counts with the quietest of three periods that
are an hour apart.  The usual number is that of the same weekday or that of the median day, whichever is lower.  Nothing
is judged before the history has a week.
"""

from __future__ import annotations

from itertools import accumulate
from statistics import median_low
from typing import NamedTuple

from crdtsync.hub.store.logs.trends import STEP

HOUR = 3600 // STEP  # in steps, like all periods here
DAY = 24 * HOUR
LONGEST = 26 * HOUR  # so that it includes a nightly job, even a late one
PERIODS = (HOUR, 2 * HOUR, 4 * HOUR, 8 * HOUR, LONGEST)
STEPS_NEEDED = 7 * DAY + LONGEST + HOUR
DAYS_MIN = 4  # known days, of the last seven
FACTOR = 10  # a number is unusual if it differs by this factor
# A period is judged only if it usually has this many minutes with a change.  One sale can make dozens of changes.
BUSY_MINUTES_MIN = 20
DAILY_CHANGES_MIN = 1000  # the longest period is also judged if it usually has this many changes
HIGH_MIN = 1000  # changes in an hour
RECOVERED_SHARE = 0.25  # of the usual number


class Deviation(NamedTuple):
    hours: int
    changes: int
    usual: int


class Volumes:
    """The lists have one item for each of the last STEPS_NEEDED steps, oldest first."""

    def __init__(self, changes: list[int], busy_minutes: list[int], is_unknown: list[bool]) -> None:
        """A step `is_unknown` on a holiday, and if the hub did not run or could not read the source."""
        self._changes, self._busy, self._unknown = (
            [0, *accumulate(each)] for each in (changes, busy_minutes, is_unknown)
        )

    def too_few(self) -> Deviation | None:
        """Return the shortest period up to now that has had far fewer changes than usual."""
        for period in PERIODS:
            changes, usual = self._sum(self._changes, period), self._usual(self._changes, period)
            if changes is not None and FACTOR * changes < usual:
                is_daily = period == LONGEST and usual >= DAILY_CHANGES_MIN
                if is_daily or self._usual(self._busy, period) >= BUSY_MINUTES_MIN:
                    return Deviation(period // HOUR, changes, usual)
        return None

    def has_recovered(self) -> bool:
        """Whether changes arrive again.  A night, in which none are expected, does not end a silence."""
        changes = self._changes[-1] - self._changes[-1 - HOUR]
        return changes > RECOVERED_SHARE * self._usual(self._changes, HOUR) and self.too_few() is None

    def too_many(self) -> Deviation | None:
        """Judge the last hour.  What has piled up during an outage does not count, and neither does a holiday."""
        changes = self._sum(self._changes, HOUR)
        if changes is None or changes < HIGH_MIN or self._sum(self._changes, 3 * HOUR) is None:
            return None
        if not self._changes[LONGEST + HOUR]:  # a week ago, the flow may not have been in the file
            return None
        days = self._earlier(self._changes, HOUR, range(-2 * HOUR, 2 * HOUR + 1))
        usual = max(map(max, days), default=changes)
        return Deviation(1, changes, usual) if changes > FACTOR * usual else None

    def _usual(self, sums: list[int], period: int) -> int:
        """Return 0 if too little is known."""
        days = [min(day) for day in self._earlier(sums, period, range(-HOUR, HOUR + 1, HOUR))]
        return min(days[0], median_low(days)) if days else 0

    def _earlier(self, sums: list[int], period: int, shifts: range) -> list[list[int]]:
        """Return the shifted periods of each known day, the same weekday first.  It is empty if too little is known."""
        days = []
        for back in range(7 * DAY, 0, -DAY):
            found = [each for shift in shifts if (each := self._sum(sums, period, back + shift)) is not None]
            if len(found) == len(shifts):
                days.append(found)
            elif not days:
                return []
        return days if len(days) >= DAYS_MIN else []

    def _sum(self, sums: list[int], period: int, back: int = 0) -> int | None:
        """Sum up the period that ended `back` steps ago.  Returns None if one of its steps is unknown."""
        end = len(sums) - 1 - back
        return sums[end] - sums[end - period] if self._unknown[end] == self._unknown[end - period] else None
