"""When a flow with a `schedule` is due, and how its last run went.  Polls and deliveries both follow these rules.

- A new or changed flow is due at once.
- A run is due until it is complete, so it goes on after a failure, a kill or a failover.
- It covers at least what happened before its last attempt began, and the next run is the first after what it has
  covered.  So one run makes up for any number that were missed.
"""

from __future__ import annotations

import logging
from typing import Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.cron import next_time
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RUNS = state.ROOT + "runs/"  # + direction/flow: a `Run`
WANTED = state.ROOT + "runs-wanted/"  # + outbound flow: a time up to which it is to deliver, whatever its schedule
SKEW_MAX = 3600.0  # s by which the clock of the last run may have been ahead.  More must not put the next one off


class Run(Struct):
    """A flow's latest run.  It is stored as a dict."""

    fingerprint: str  # of the flow
    due: float  # the time of the next run, or of this one until it is complete
    began: float | None = None
    finished: float | None = None  # None while it is under way
    covered: float = 0  # all that happened before this time has been taken by a complete run
    error: str = ""  # of its last attempt that failed


def key_of(flow: str, direction: str) -> str:
    return f"{RUNS}{direction}/{flow}"


def load(store: State, flow: str, direction: str, fingerprint: str) -> Run | None:
    row = store.rows.get(key_of(flow, direction))
    return msgspec.convert(row, Run) if row is not None and row["fingerprint"] == fingerprint else None


class Runs:
    """Tracks the runs of one flow in one direction.  Only the task that polls or delivers the flow changes them."""

    def __init__(self, store: State, flow: Flow, direction: Literal["in", "out"], fingerprint: str) -> None:
        self._rows, self._clock, self._flow, self._direction = store.rows, store.clock, flow, direction
        now = self._clock.time()
        self.last = load(store, flow.name, direction, fingerprint) or Run(fingerprint, now)
        self.attempted_at = 0.0  # when the last attempt began
        if self.last.finished is not None:  # the file may have another schedule now
            covered = self.last.covered if self.last.covered < now + SKEW_MAX else 0
            self._store(due=self._after(covered) if covered else now, covered=covered)

    @property
    def is_due(self) -> bool:
        if self.last.finished is None or self._clock.time() >= self.last.due:
            return True
        return self._direction == "out" and self._rows.get(WANTED + self._flow.name, 0) > self.last.covered

    def attempt(self, error: str) -> None:
        """Begin the run that is due, or go on with it.  `error` is that of the attempt before, if it failed."""
        now = self._clock.time()
        if self.last.began is None or self.last.finished is not None:
            self._store(began=now, finished=None, error="")
        elif error:
            self._store(error=error)
        self.attempted_at = now

    def finish(self, covered: float) -> None:
        """The attempt has taken all that happened before `covered`, which is not before its beginning."""
        self._store(finished=self._clock.time(), covered=covered, due=self._after(covered))
        log.info("%s (%s): the scheduled run is complete", self._flow.name, self._direction)

    def _after(self, moment: float) -> float:
        return next_time(self._flow.schedule, self._flow.time_zone, moment)

    def _store(self, **changes: object) -> None:
        if (run := msgspec.structs.replace(self.last, **changes)) != self.last:
            self._rows.put(key_of(self._flow.name, self._direction), msgspec.structs.asdict(run))
            self.last = run
