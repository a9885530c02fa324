"""Open-loop load: operations start on a schedule, not when the previous one ends.

Two latencies are recorded. Service time runs from the actual start. Response time runs from the scheduled start, so it
includes queueing behind slow operations, which a closed loop hides (coordinated omission).
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from typing import Any

from crdtsync.devtools.bench import histograms

BEHIND_SHARE = 0.05  # how late the last operation may start, as a share of the run's length
BEHIND_MIN = 0.05  # seconds of lateness that are always allowed, for a pause of the machine


def arrivals(rate: float, seconds: float, seed: int) -> Iterator[float]:
    """Yield scheduled start times in seconds: a Poisson process that is the same for the same seed."""
    rng = random.Random(seed)
    due = rng.expovariate(rate)
    while due < seconds:
        yield due
        due += rng.expovariate(rate)


class OpenLoop:
    """One open-loop run of a call."""

    def __init__(self, rate: float, seconds: float, seed: int) -> None:
        self.rate, self.seconds, self.seed = rate, seconds, seed
        self.service, self.response = histograms.empty(), histograms.empty()
        self.done = 0
        self.behind = 0.0  # seconds by which the last operation started late

    def run(self, call: Callable[[], Any]) -> None:
        """Call `call` at each arrival time."""
        begin = time.perf_counter()
        for due in arrivals(self.rate, self.seconds, self.seed):
            late = time.perf_counter() - begin - due
            if late < 0:
                time.sleep(-late)
            started = time.perf_counter()
            call()
            ended = time.perf_counter()
            histograms.record(self.service, int((ended - started) * 1e9))
            histograms.record(self.response, int((ended - begin - due) * 1e9))
            self.done += 1
            self.behind = started - begin - due

    def faults(self) -> list[str]:
        """Return the reasons why the run is invalid, or an empty list if it kept to its schedule."""
        return behind_schedule(self.behind, self.seconds)

    def figures(self) -> dict[str, float]:
        """Return the percentiles of both latencies in ms, and the final lateness in seconds."""
        return {
            **histograms.percentiles(self.service, "service"),
            **histograms.percentiles(self.response, "response"),
            "behind": max(0.0, self.behind),
        }

    def histograms(self) -> dict[str, str]:
        """Return both histograms as text."""
        return {"service": histograms.packed(self.service), "response": histograms.packed(self.response)}


def behind_schedule(behind: float, seconds: float) -> list[str]:
    """Return a fault if starting the last operation `behind` seconds late invalidates a run of `seconds`."""
    bound = max(BEHIND_MIN, BEHIND_SHARE * seconds)
    if behind <= bound:
        return []
    return [f"the load fell behind its schedule by more than {bound:.2f} s"]
