"""Where in the change log the changes begin that a turn delivers.  Two-way flows need that only to find ties.

A place that is too early is harmless: transactions that were delivered already then tie some more records together.
So it is stored only now and then.
"""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.stages.outbound.batches import Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog, LogPage
from crdtsync.hub.store.logs.cursors import Cursor, Ends, Position
from crdtsync.hub.store.state import State

STORE_SECONDS = 2.0

Counts = dict[str, int]  # by segment, the changes before the place


class LogPlaces:
    def __init__(self, store: State, log: ChangeLog) -> None:
        self._rows, self._clock, self._log = store.rows, store.clock, log
        self._ends: dict[Delivery, Ends] = {}  # at the start of the turn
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
            place = self._places[each] = {segment: end.count for segment, end in self._ends[each].items()}
            if not due.is_partial and place != self._delivered[each]:
                self._delivered[each] = self._unstored[each] = place
        if self._unstored and self._clock.monotonic() >= self._store_at:
            for each, place in self._unstored.items():
                self._rows.put(state.LOG_PLACES + each.flow.name, place)
            self._unstored, self._store_at = {}, self._clock.monotonic() + STORE_SECONDS

    def cursor(self, delivery: Delivery) -> Cursor:
        """Return a new cursor at the flow's place."""
        self._load(delivery)
        positions = {segment: Position(count, count) for segment, count in self._places[delivery].items()}
        return Cursor(delivery.flow.entity, "", positions, 0)
