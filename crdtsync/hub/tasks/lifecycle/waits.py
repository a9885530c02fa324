"""What a task waits for, and since when: as the task keeps it, and as the status reads it from a heartbeat."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from crdtsync.hub.tasks.lifecycle.conditions import CONDITIONS, Awaited, Condition, Reason
from crdtsync.support.clock import Clock

ATTEMPTS_APART_MAX = 10.0  # s


class Waiting(NamedTuple):
    """One wait.  The times are in seconds since 1970."""

    reason: Reason
    since: float
    progressed: float  # when the awaited work was last seen to advance

    def as_row(self) -> dict[str, Any]:
        """Return the `waiting_for` of a task in a heartbeat."""
        names = {"condition": self.reason.condition.name, "subject": self.reason.subject}
        return names | {"since": self.since, "progressed": self.progressed}

    @classmethod
    def of_task(cls, status: Mapping[str, Any]) -> Waiting | None:
        """Read the wait in a task's status.  Return None if it has none."""
        if (row := status.get("waiting_for")) is None:
            return None
        name = row["condition"]
        condition = CONDITIONS.get(name) or Condition(name, "A later release names this wait.", Awaited.HUB, None)
        return cls(condition.about(row["subject"]), row["since"], row["progressed"])

    def is_overdue(self, now: float, copied_at: float) -> bool:
        """Whether it has made no progress for too long.  `copied_at` is when any copy of the hub last made some."""
        condition = self.reason.condition
        progressed = max(self.progressed, copied_at if condition.awaits in (Awaited.COPY, Awaited.FLOW) else 0)
        return condition.limit is not None and now - progressed > condition.limit


class WaitTracker:
    """Dates the waits of one task.  Any thread may read `current`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.current: Waiting | None = None
        self._repeated: tuple[Waiting, float] | None = None  # the last of `note_again`, and when that was called

    def note(self, reason: Reason | None) -> None:
        """The wait goes on while its condition stays the same.  A new subject counts as progress."""
        before = self.current
        if reason is None:
            self.current = None
        elif before is None or before.reason != reason:
            now = self._clock.time()
            goes_on = before is not None and before.reason.condition is reason.condition
            self.current = Waiting(reason, before.since if before and goes_on else now, now)

    def note_again(self, reason: Reason) -> Waiting:
        """Note a reason that each attempt reports again.  The wait goes on if the last attempt has met it too."""
        now = self._clock.time()
        waiting, noted_at = self._repeated or (None, 0.0)
        if waiting is None or waiting.reason != reason or now - noted_at > ATTEMPTS_APART_MAX:
            waiting = Waiting(reason, now, now)
        self.current, self._repeated = waiting, (waiting, now)
        return waiting

    def note_progress(self) -> None:
        if (current := self.current) is not None:
            self.current = current._replace(progressed=self._clock.time())
