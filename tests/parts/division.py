"""Cuts the long tests of each area into parts."""

import math
from typing import NamedTuple

from tests.parts import durations
from tests.parts.areas import AREAS, OTHER_BUILDS

SECONDS_MAX = 13 * 60  # of 15 minutes.  The rest is for collecting the tests, and for the last one that still runs
# Parts that repeat tests on another server, with its name in `.ci/servers`.  The Makefile has a rule for each.
OTHER_SERVERS = {"postgres18": "postgis"}


class Part(NamedTuple):
    """The long tests of an area whose ids are at least `first` and less than `end`."""

    name: str
    area: str
    first: str = ""
    end: str | None = None

    def has(self, test):
        return self.first <= test and (self.end is None or test < self.end)

    def seconds(self):
        return durations.seconds_for([each for each in durations.load(f"long-{self.area}") if self.has(each.test)])


def all_parts():
    divided = [part for area in AREAS for part in divide(area, durations.load(f"long-{area}"))]
    repeated = [Part(name, name) for name in (*OTHER_BUILDS, *OTHER_SERVERS)]
    return {part.name: part for part in [*divided, *repeated]}


def divide(area, stored):
    """Return the fewest parts of about equal length that are short enough.  Neighbours stay together."""
    total = durations.seconds_for(stored)
    count = math.ceil(total / SECONDS_MAX)
    if count <= 1:
        return [Part(area, area)]
    weights = [durations.seconds_for([each]) for each in stored]
    share, before, firsts = sum(weights) / count, 0, [""]
    for each, weight in zip(stored, weights, strict=True):
        if before + weight / 2 > share * len(firsts):
            firsts.append(each.test)
        before += weight
    ranges = zip(firsts, [*firsts[1:], None], strict=True)
    return [Part(f"{area}-{number}", area, first, end) for number, (first, end) in enumerate(ranges, 1)]
