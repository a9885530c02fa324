"""Keeps a two-way update from inserting a row that the database has just deleted, or moved to another key.

The application would find such a row before the hub has removed it again, and its edits would keep the row.  So an
update has `only_existing`.  If it finds no row, the flow waits until the log is read up to that moment, and plans the
record again: by then it is deleted, or has its new key.  Only if the log says nothing of the row is it inserted.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.store.links.edit import EXISTS, Version
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason

REMEMBERED_MAX = 10_000  # rows, besides those of the last batch.  One that is forgotten costs another wait


def has_found_no_row(item: Item, result: Result) -> bool:
    return result.status == "stale" and item.write.only_existing and result.event is None


class MissingRows:
    """Guards one flow into a system with an exact log.  Only the task that writes the flow changes it."""

    def __init__(self, system: str, has_read_until: Callable[[float], bool]) -> None:
        self._system, self._has_read_until = system, has_read_until
        self._versions: dict[str, Version] = {}  # by key, of the link from which the update was planned
        self._missed_at: float | None = None  # when the last row was found missing

    def reason_to_wait(self) -> Reason | None:
        if self._missed_at is None or self._has_read_until(self._missed_at):
            return None
        return conditions.LOG.about(self._system)

    def guard(self, items: list[Item]) -> None:
        """Call it under the lock that the items were planned under, so that their links have all that was read."""
        unexplained = self._versions if self._versions and self.reason_to_wait() is None else {}
        for item in items:
            if (intent := item.intent) is not None and EXISTS not in intent.values:
                item.write.only_existing = unexplained.get(item.write.key) != intent.since

    def note(self, items: list[Item], results: list[Result], now: float) -> None:
        for item in items if self._versions else ():
            self._versions.pop(item.write.key, None)
        if "stale" not in map(attrgetter("status"), results):
            return
        missing = {
            item.write.key: item.intent.since
            for item, result in zip(items, results, strict=True)
            if has_found_no_row(item, result) and item.intent is not None
        }
        if missing:
            self._versions = missing if len(self._versions) > REMEMBERED_MAX else self._versions | missing
            self._missed_at = now
