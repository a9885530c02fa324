"""Keeps a two-way update from inserting a row that the database has just deleted, or moved to another key.

The application would find such a row before the hub has removed it again, and its edits would keep the row.  So an
update has `only_existing`.  If it finds no row, the flow waits until the log is read up to that moment, and plans the
record again: by then it is deleted, or has its new key.

If the log says nothing of the row, it has missed a change, as with `sql_log_bin = 0`.  That is reported as a gap, so
the table is compared.  The update becomes a dead letter if the table cannot be compared, or if that has not helped.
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
UNLOGGED = "The row {key!r} is gone from {system}, whose log shows neither its deletion nor a change of its key."
ADVICE = "Delete the row in another database too, or insert it there again and replay this letter."


def has_found_no_row(item: Item, result: Result) -> bool:
    return result.status == "stale" and item.write.only_existing and result.event is None


class MissingRows:
    """Guards one flow into a system with an exact log.  Only the task that writes the flow changes it."""

    def __init__(
        self, system: str, has_read_until: Callable[[float], bool], report_gap: Callable[[str], None] | None = None
    ) -> None:
        """`report_gap` takes a reason, and has the table compared."""
        self._system, self._has_read_until, self._report_gap = system, has_read_until, report_gap
        self._unexplained: set[str] = set()  # the keys of the planned updates whose rows the log has said nothing of
        self._reported: set[str] = set()  # of those, the ones that have caused a gap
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
                item.write.only_existing = True
                if unexplained.get(item.write.key) == intent.since:
                    self._unexplained.add(item.write.key)

    def note(self, items: list[Item], results: list[Result], now: float) -> None:
        """It may change results to `rejected`."""
        if self._unexplained:
            self._note_unexplained(items, results)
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

    def _note_unexplained(self, items: list[Item], results: list[Result]) -> None:
        gap = ""
        if len(self._reported) > REMEMBERED_MAX:
            self._reported.clear()
        for index, item in enumerate(items):
            if (key := item.write.key) not in self._unexplained:
                continue
            self._unexplained.remove(key)
            reason = UNLOGGED.format(key=key, system=self._system)
            if not has_found_no_row(item, results[index]):
                self._reported.discard(key)
            elif self._report_gap is None or key in self._reported:
                results[index] = Result("rejected", f"{reason} {ADVICE}")
            else:
                self._reported.add(key)
                gap = reason
        if gap and self._report_gap is not None:
            self._report_gap(gap)
