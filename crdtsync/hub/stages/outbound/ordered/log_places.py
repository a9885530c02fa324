"""Where a turn's changes begin and end in the change log.  Two-way flows need that to find ties and later changes.

A place that is too early is harmless: transactions that were delivered already then tie some more records together.
So it is stored only now and then.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from crdtsync.hub.stages.outbound.batches import Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog, LogPage
from crdtsync.hub.store.logs.cursors import Cursor, Ends, PageMissing, Position
from crdtsync.hub.store.state import State

STORE_SECONDS = 2.0

Counts = dict[str, int]  # by segment, the changes before the place


class LogPlaces:
    def __init__(self, store: State, log: ChangeLog) -> None:
        self._rows, self._clock, self._log = store.rows, store.clock, log
        self._ends: dict[Delivery, Ends] = {}  # at the start of the turn
        self._taken: dict[Delivery, Ends] = {}  # at the start of the last turn that planned all changes
        self._places: dict[Delivery, Counts] = {}  # all before is delivered or known to wait
        self._delivered: dict[Delivery, Counts] = {}  # all before is delivered
        self._unstored: dict[Delivery, Counts] = {}
        self._store_at = 0.0
        self._has_all_changes = False  # the turn has taken all up to `_ends`

    def begin_turn(self, dues: Dues) -> None:
        """Call it once the turn has taken its changes, and before any are held back."""
        self._ends = {each: self._log.ends(each.flow.entity) for each in dues}
        self._has_all_changes = all(due.is_all for each, due in dues.items() if each.first_copy.is_done)
        for each in dues:
            self._load(each)

    def note_planned(self, dues: Dues) -> None:
        """The turn is between two transactions, and plans its changes now."""
        self._taken |= {each: self._ends[each] for each in dues}

    def note_postponed(self) -> None:
        """The turn does not deliver all that it has taken."""
        self._has_all_changes = False

    def changed_later(self, delivery: Delivery) -> set[str]:
        """Return the records that existed when a turn last planned the flow's changes, and have changed since."""
        cursor, ends, first_kinds = self.cursor(delivery), self._log.ends(delivery.flow.entity), dict[str, str]()
        if (taken := self._taken.get(delivery)) is not None:
            cursor = _cursor_at(delivery, _counts(taken))
        with suppress(PageMissing):  # a backlog that is so old or so large is split in any case
            for unread in cursor.pages(self._log, ends) if cursor.backlog(ends) <= RECORDS_MAX else ():
                for change in unread.page.changed_records():
                    first_kinds.setdefault(change.key, change.kind)
        return {key for key, kind in first_kinds.items() if kind != "create"}

    def _load(self, delivery: Delivery) -> None:
        if delivery not in self._places:
            stored = self._rows.get(state.LOG_PLACES + delivery.flow.name, {})
            self._places[delivery] = self._delivered[delivery] = stored

    def unread(self, delivery: Delivery) -> int:
        return self.cursor(delivery).backlog(self._ends[delivery])

    def pages(self, delivery: Delivery) -> Iterator[LogPage]:
        """Raises PageMissing."""
        return (each.page for each in self.cursor(delivery).pages(self._log, self._ends[delivery]))

    def end_turn(self, dues: Dues) -> None:
        if not self._has_all_changes:
            return
        for each, due in dues.items():
            place = self._places[each] = _counts(self._ends[each])
            if not due.is_partial and place != self._delivered[each]:
                self._delivered[each] = self._unstored[each] = place
        if self._unstored and self._clock.monotonic() >= self._store_at:
            for each, place in self._unstored.items():
                self._rows.put(state.LOG_PLACES + each.flow.name, place)
            self._unstored, self._store_at = {}, self._clock.monotonic() + STORE_SECONDS

    def cursor(self, delivery: Delivery) -> Cursor:
        """Return a new cursor at the flow's place."""
        self._load(delivery)
        return _cursor_at(delivery, self._places[delivery])


def _counts(ends: Ends) -> Counts:
    return {segment: end.count for segment, end in ends.items()}


def _cursor_at(delivery: Delivery, place: Counts) -> Cursor:
    return Cursor(delivery.flow.entity, "", {segment: Position(count, count) for segment, count in place.items()}, 0)
