"""Bounds what verification costs while no gap is open."""

from __future__ import annotations

import threading

from crdtsync.support.clock import Clock

SHARE = 0.05  # of one core for all systems of a node together, and of each system's own time
BURST_SECONDS = 1.0  # of rest that short steps may owe.  Waking up for each step would cost more than the step
PAGE_PAUSE = 10.0  # s between the pages of a system that has a quota: a twentieth of two requests a second


class Budget:
    """A time of which passes may use `SHARE`: the processor time of one node, or the time of one system."""

    def __init__(self) -> None:
        self._lock, self._free_at = threading.Lock(), 0.0

    def spend(self, began: float, seconds: float) -> float:
        """Returns the time of `Clock.monotonic` by which a step is paid for."""
        with self._lock:
            self._free_at = max(self._free_at, began) + seconds / SHARE
            return self._free_at


class Pace:
    """Measures the steps of one pass."""

    def __init__(self, budget: Budget, clock: Clock, of_system: Budget | None = None) -> None:
        """`budget` is the node's.  Passes that follow each other over one system share `of_system`."""
        self._budget, self._clock, self._of_system = budget, clock, of_system or Budget()
        self.begin_step()

    def begin_step(self) -> None:
        self._began, self._cpu = self._clock.monotonic(), self._clock.processor_time()

    def leave_out(self, seconds: float) -> None:
        """Time for which the step has only waited."""
        self._began += seconds

    def end_step(self, *, used_quota: bool, page_pause: float | None = None) -> float:
        """Returns the time of `Clock.monotonic` until which to rest.  See `CanScan.page_pause`."""
        now = self._clock.monotonic()
        paid_at = self._budget.spend(self._began, self._clock.processor_time() - self._cpu)
        if used_quota:
            return max(paid_at, now + (PAGE_PAUSE if page_pause is None else page_pause))
        paid_at = max(paid_at, self._of_system.spend(self._began, now - self._began))
        return paid_at if paid_at > now + BURST_SECONDS else now
