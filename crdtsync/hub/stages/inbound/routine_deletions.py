"""Tells an application's everyday deletions from those that may be a mistake, for the brake.

A deletion is *single* if its transaction deletes only a few rows of the table, as a logout does.  A row is
*short-lived* if a single deletion takes it soon after an application has inserted it, as in a queue of jobs.
"""

from __future__ import annotations

from contextlib import suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import State

SINGLE_ROWS_MAX = 5
SHORT_LIFE_SECONDS = 600


def transaction_of(event: Event) -> str:
    """Return a name for an event's transaction.  SQLite names none, but gives all changes of a statement one time."""
    return f"{event.transaction}@{event.time}"


class RoutineDeletions:
    """It sorts the deletions of one flow."""

    def __init__(self, store: State, route: Route) -> None:
        self._store, self._route = store, route
        self._last = "", 0  # a transaction that may go on in the next page, and its deletions so far

    def split(self, deletions: list[Event]) -> tuple[list[Event], list[Event]]:
        """Return the single deletions, and those in bulk.  Call it for each page, in order."""
        single: list[Event] = []
        bulk: list[Event] = []
        for transaction, events in grouped(deletions, transaction_of).items():
            rows = len(events) + (self._last[1] if self._last[0] == transaction else 0)
            self._last = transaction, rows
            (single if rows <= SINGLE_ROWS_MAX else bulk).extend(events)
        return single, bulk

    def count_short_lived(self, single: list[Event]) -> int:
        """Count the short-lived rows.  A row that a backfill has found has no time of creation, and is not one."""
        deleted_at: dict[str, float] = {}
        for event in single:
            with suppress(Invalid):
                if key := self._route.mapper.key(event.data):
                    deleted_at[key] = event.time or self._store.clock.time()
        records = Work(self._store).records(self._route.flow.entity, list(deleted_at)) if deleted_at else []
        lives = (deleted_at[each.key] - each.merged.time_of(EXISTS) for each in records if each.merged.exists)
        return sum(seconds < SHORT_LIFE_SECONDS for seconds in lives)
