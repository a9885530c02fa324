"""Phi accrual failure detection over heartbeat arrival times, corrected for local stalls.

This follows Hayashibara et al., "The phi accrual failure detector", with Akka's logistic approximation of the normal
tail. Time in which this process did not run is subtracted from a peer's silence, so a local stall causes no suspicion.
"""

from __future__ import annotations

import math
from collections import deque

WINDOW = 100  # heartbeat intervals kept
LATENESS_HALF_LIFE = 10.0  # seconds; the allowance for a local stall decays at this rate
LATENESS_KEPT = 5.0  # maximum allowance in seconds for a peer that has been heard since the stall
LATENESS_NOTICED = 0.05  # seconds; shorter delays are ordinary scheduling


class FailureDetector:
    """The suspicion level of one peer: phi is -log10 of the probability that a live peer is silent for this long."""

    def __init__(self, interval: float, now: float) -> None:
        """`interval` is the expected time between heartbeats, in seconds."""
        self.expected, self.last = interval, now
        self._intervals: deque[float] = deque([interval], maxlen=WINDOW)
        self._beat = now

    def heartbeat(self, now: float) -> None:
        """Record the arrival of a heartbeat."""
        self._intervals.append(min(now - self._beat, 10 * self.expected))
        self._beat = now
        self.heard(now)

    def heard(self, now: float) -> None:
        """Record the arrival of any message, which shows that the peer is alive."""
        self.last = max(self.last, now)

    def phi(self, now: float, lateness: float = 0.0) -> float:
        """Return the suspicion level, 0 or more. `lateness` is the seconds for which the local loop did not run."""
        count = len(self._intervals)
        mean = max(sum(self._intervals) / count, self.expected)
        variance = sum((interval - mean) ** 2 for interval in self._intervals) / count
        deviation = max(math.sqrt(variance), self.expected / 2)
        silence = now - self.last - lateness
        y = (silence - mean) / deviation
        e = math.exp(min(max(-y * (1.5976 + 0.070566 * y * y), -600.0), 600.0))
        return -math.log10(e / (1.0 + e)) if silence > mean else -math.log10(1.0 - 1.0 / (1.0 + e))


class Lateness:
    """Tracks how far this process runs behind its own timers. The record of a stall decays over time."""

    def __init__(self) -> None:
        self._stall, self._at = 0.0, 0.0
        self._woken = 0.0  # end of the last stall longer than LATENESS_KEPT, even if it was shorter than `_stall`
        self.worst = 0.0

    def ran(self, due: float | None, now: float) -> None:
        """Record that the loop ran at `now` after asking to be woken at `due`."""
        late = 0.0 if due is None else now - due
        if late > LATENESS_KEPT:
            self._woken = now
        if late > LATENESS_NOTICED and late > self.current(now):
            self._stall, self._at = late, now
            self.worst = max(self.worst, late)

    def since(self, heard: float, now: float) -> float:
        """Return the seconds to subtract from the silence of a peer that was last heard at `heard`.

        The cap keeps a machine that has slept for hours from treating dead links as alive for minutes.
        """
        late = self.current(now)
        return late if heard < self._woken else min(late, LATENESS_KEPT)

    def current(self, now: float) -> float:
        """Return the seconds by which this process may currently be behind."""
        return self._stall * 0.5 ** ((now - self._at) / LATENESS_HALF_LIFE) if self._stall else 0.0
