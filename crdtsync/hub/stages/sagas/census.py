"""What a coordinator knows of its runs in memory: how many have each state, and when each call times out.

After each start it reads the stored runs in slices, so that a long history does not delay new runs.
"""

from __future__ import annotations

import heapq
from collections import Counter
from typing import Any, NamedTuple

from crdtsync.hub.stages.sagas.runs import STATES, Run
from crdtsync.support.clock import Clock

LISTED_MAX = 20  # of the unfinished runs, in the status


class _Unfinished(NamedTuple):
    started: float
    state: str
    step: str
    timeouts: int
    decisions: int
    doubt: str  # why it waits for a person
    deadline: float  # by the monotonic clock


class Census:
    def __init__(self, clock: Clock, timeout: float) -> None:
        """A call's `timeout` starts when the call is noted here, so the hub's downtime does not count."""
        self._clock, self._timeout = clock, timeout
        self._counts = Counter[str]()
        self._unfinished: dict[str, _Unfinished] = {}
        self._no_timeout_until = 0.0
        self.counted_until = ""  # the last key of the last slice
        self.is_complete = False

    def count(self, key: str, run: Run) -> None:
        """Count a stored run.  Call it in the order of the keys."""
        self._counts[run.shown_state] += 1
        self.counted_until = key
        self._follow(key, run)

    def note(self, key: str, state_before: str | None, run: Run) -> None:
        """Update the counts for a run that has changed or is new."""
        if self.is_complete or key <= self.counted_until:
            self._counts[run.shown_state] += 1
            self._counts.subtract([state_before] if state_before else [])
        self._follow(key, run)

    def _follow(self, key: str, run: Run) -> None:
        if (call := run.call) is None:
            self._unfinished.pop(key, None)
            return
        doubt, deadline = run.shown_reason if run.doubt else "", self._clock.monotonic() + self._timeout
        now = _Unfinished(run.started, run.state, call.step.name, run.timeouts, run.decisions, doubt, deadline)
        before = self._unfinished.get(key)
        if before is None or before._replace(deadline=now.deadline) != now:
            self._unfinished[key] = now

    def note_pruned(self, run: Run) -> None:
        """Call it only once the census is complete."""
        self._counts[run.shown_state] -= 1

    def postpone_deadlines(self) -> None:
        """Each call gets its whole `timeout` again."""
        self._no_timeout_until = self._clock.monotonic() + self._timeout

    def timed_out(self) -> list[str]:
        now = self._clock.monotonic()
        if now < self._no_timeout_until:
            return []
        return [key for key, each in self._unfinished.items() if each.deadline <= now and not each.doubt]

    def report(self) -> dict[str, Any]:
        """Return the counts and the oldest unfinished runs, for the heartbeat."""
        oldest = heapq.nsmallest(LISTED_MAX, self._unfinished.items(), key=lambda item: item[1].started)
        at_steps = Counter((each.step, each.state) for each in self._unfinished.values())
        stuck = [(key, each) for key, each in self._unfinished.items() if each.doubt or each.timeouts]
        latest = heapq.nlargest(LISTED_MAX, stuck, key=lambda item: (bool(item[1].doubt), item[1].started))
        return {
            "states": {name: self._counts[name] for name in STATES} if self.is_complete else None,
            "at_steps": [[step, state, count] for (step, state), count in sorted(at_steps.items())],
            "overdue": sum(not each.doubt for _, each in stuck),
            "stuck": [[key, each.step, each.doubt] for key, each in latest],
            "oldest": [[key, "held" if each.doubt else each.state, each.step, each.started] for key, each in oldest],
        }
