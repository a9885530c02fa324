"""Tells the tasks that poll a database server whether anything has happened there, so that an idle one is left alone.

The stream shows without any request that the log has moved.  One task, `runtime/pulses.py`, then asks whether the
schema has changed.  Every other task keeps its own interval, but skips its requests until there is news for it.

Some things show in neither, such as a server's settings.  So a poll is also due after pauses that double from the last
change of the schema, and it is always due while no node is known to watch the system.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from crdtsync.hub.connector import Page
from crdtsync.hub.tasks.steps import Signal
from crdtsync.support.clock import Clock

ECHO_SECONDS = 10.0  # for which news may wait while the log brings only the hub's own writes
PAUSE_MAX = 600.0  # s
REST_FACTOR = 25  # times as long as a question has taken
SLOWDOWN_MAX = 2.5


def rest_after(spent: float, usual: float) -> float:
    """Return the seconds until a task's next question.  A server that is far away or slow is asked less often."""
    return min(max(usual, REST_FACTOR * spent), SLOWDOWN_MAX * usual)


class Report(NamedTuple):
    """The counts of another node's `Activity`, since its hub has `started`."""

    started: float
    migrations: int
    changes: int


class Activity:
    """What this process knows of one system.  Its times are those of `Clock.monotonic`."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.changes = self.migrations = 0  # counts of news.  A migration is a change too
        self.migrated_at = clock.monotonic()
        self.changed = Signal()
        self.has_pulse = False  # the last question about the schema was answered
        self.lacks_stream = False  # the system is read, and its stream is not running
        self._report: Report | None = None
        self._echoed_at = -math.inf
        self._echo_due = math.inf  # when the news that waits is passed on

    @property
    def is_watched(self) -> bool:
        return self._report is not None or (self.has_pulse and not self.lacks_stream)

    def follow(self, report: Report | None) -> None:
        """Take the latest report of another node that watches the system, or None if there is no such node."""
        before, self._report = self._report, report
        if report is None or report == before:
            return
        if before is None or (before.started, before.migrations) != (report.started, report.migrations):
            self.note_migration()
        else:
            self._note_change()

    def note_migration(self) -> None:
        """The schema has changed, or anything may have, as during an outage."""
        self.migrations, self.migrated_at = self.migrations + 1, self.clock.monotonic()
        self._note_change()

    def note_page(self, page: Page, *, has_moved: bool) -> None:
        """Take each page of the stream, also an empty one.  `has_moved` is whether it has a new position."""
        now = self.clock.monotonic()
        if self.lacks_stream or page.gaps:
            self.lacks_stream = False
            self.note_migration()
        elif now >= self._echo_due or not all(map(attrgetter("own"), page.events)):
            self._note_change()
        elif page.events:
            self._echoed_at, self._echo_due = now, min(self._echo_due, now + ECHO_SECONDS)
        elif has_moved:  # soon after an echo, that is most likely the hub's own bookkeeping
            self._echo_due = min(self._echo_due, self._echoed_at + ECHO_SECONDS)
            if now >= self._echo_due:
                self._note_change()

    def _note_change(self) -> None:
        self.changes, self._echo_due = self.changes + 1, math.inf
        self.changed.set()


class Poll:
    """Decides whether one task has reason to ask some systems again."""

    def __init__(
        self, systems: Iterable[Activity], *, follows_rows: bool = False, pause_max: float = PAUSE_MAX
    ) -> None:
        """With `follows_rows`, any change in the log is news, and otherwise only a migration."""
        self._systems, self._follows_rows, self._pause_max = list(systems), follows_rows, pause_max
        self._clock = self._systems[0].clock
        self._seen: list[int] = []
        self._due = -math.inf

    def take(self) -> bool:
        """Return whether the poll is due.  If so, the caller asks now."""
        now = self._clock.monotonic()
        news = [each.changes if self._follows_rows else each.migrations for each in self._systems]
        if news == self._seen and now < self._due and all(each.is_watched for each in self._systems):
            return False
        quiet = now - max(each.migrated_at for each in self._systems)
        self._seen, self._due = news, now + min(quiet, self._pause_max)
        return True

    def repeat(self) -> None:
        """Make it due, since the last one has failed or has left work to do."""
        self._due = -math.inf
