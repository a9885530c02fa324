"""Lets whole transactions overtake those that wait for a row which the application holds.

- A batch that has queued for a row in vain is taken back.  Each later turn reads the change log, and leaves out the
  records that depend on that row; see `ties.py`.  They are due again once the row is free.
- A flow stores no position while any of its records waits, so a restart loses none.  What has overtaken is then
  planned again, and needs no write.  That is true only of two-way flows, which write differences.
- Nothing overtakes if the dependencies are unknown or too many, or reach a one-way flow, a first copy or a row that has
  yet to change its key.  The turn then has all records, and waits for the row.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator

from crdtsync.hub.kit.row_locks import Locked
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.batches import Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.giving_way import GivingWay
from crdtsync.hub.stages.outbound.held_rows import HeldRow
from crdtsync.hub.stages.outbound.ordered.log_places import LogPlaces
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.stages.outbound.ordered.ties import FlowTies, TiedChange, ties_of_lock
from crdtsync.hub.stages.outbound.ordered.waiting import Group, Waiting
from crdtsync.hub.store.logs.cursors import PageMissing

HELD_MAX = 1_000  # rows
TIES_MAX = 200_000  # of all that waits.  A change has about two
CHANGES_MAX = 50_000  # that one turn reads from the log, under the pipeline's lock
MANY_HELD = 3  # rows of one table, after which it does not queue before it sets aside another
PROBE_SECONDS = 1.0  # after an attempt to lock a held row has failed
QUEUE_SECONDS = 20.0  # between the attempts that queue.  They hold up the loop, but get a row that is never free


class Overtaking:
    """Serves one delivery loop."""

    def __init__(self, pipeline: Pipeline, worker: Worker, tables: Callable[[], Tables], places: LogPlaces) -> None:
        self._store, self._clock, self._worker, self._tables = pipeline.state, pipeline.clock, worker, tables
        self._places, self._waiting = places, Waiting()
        self._held: deque[HeldRow] = deque()  # in the order of their next probes
        self._probe_at = self._queue_at = 0.0
        # These describe the turn that is under way.
        self._released: list[Group] = []
        self._may_overtake = False

    # -- held rows

    def set_aside(self, attempts: GivingWay) -> bool:
        """Return whether the next turn can go on without the row that a batch has just given way to."""
        row = attempts.held
        if row is None or not row.lock.writes or not self._may_overtake or len(self._held) >= HELD_MAX:
            return False
        of_table = [each.lock for each in self._held if each.lock.flow.name == row.lock.flow.name]
        is_known = any((each.names, each.purpose) == (row.lock.names, row.lock.purpose) for each in of_table)
        if is_known or not (attempts.is_lasting or len(of_table) >= MANY_HELD):
            return False
        if not self._held:
            now = self._clock.monotonic()
            self._probe_at, self._queue_at = now + PROBE_SECONDS, now + QUEUE_SECONDS
        self._held.append(row)
        self._waiting.add_row(row, ties_of_lock(self._tables(), row.lock))
        return True

    def has_waited_again(self, attempts: GivingWay) -> bool:
        """Return whether a batch keeps waiting for a row in a turn that has ended the overtaking."""
        return bool(self._released) and not self._may_overtake and attempts.is_lasting

    def probe(self) -> None:
        """Forget the rows that are free again, up to the first that is not.  Raises Unavailable."""
        while self._held and self._clock.monotonic() >= self._probe_at:
            if self._is_free(row := self._held[0]):
                self._forget([row])
            else:
                self._held.rotate(-1)
                self._probe_at = self._clock.monotonic() + PROBE_SECONDS
                row.show()

    def _is_free(self, row: HeldRow) -> bool:
        connector, queues = self._worker.connector, self._clock.monotonic() >= self._queue_at
        try:
            with connector.transaction():
                connector.lock_rows([row.lock], queues=queues, insists=False)
        except Locked:
            if queues:
                self._queue_at = self._clock.monotonic() + QUEUE_SECONDS + self._clock.random.uniform(0, QUEUE_SECONDS)
            return False
        return True

    def keep_only(self, flows: Collection[str]) -> None:
        """Forget the held rows of other flows.  Those are paused or set apart, and nothing waits for such a flow."""
        self._forget([row for row in self._held if row.lock.flow.name not in flows])

    def hide(self) -> None:
        """Take the rows out of the status until they are probed again."""
        for row in self._held:
            row.hide()

    def _forget(self, rows: Collection[HeldRow]) -> None:
        for row in rows:
            row.hide()
            self._held.remove(row)
        for group in self._waiting.groups if rows else ():
            group.held.difference_update(rows)

    # -- a turn

    def hold_back(self, dues: Dues, *, is_between_transactions: bool, has_unknown_ties: bool = False) -> None:
        """Take the records that wait out of the turn, and add those whose wait has ended.  Hold the pipeline's lock."""
        self._may_overtake = not self._waiting.groups or (self._follow_log(dues) and self._can_wait(dues))
        self._may_overtake &= not has_unknown_ties
        if not self._may_overtake and is_between_transactions:
            self._forget(list(self._held))
        self._released = [each for each in self._waiting.groups if is_between_transactions and not each.held]
        if self._waiting.groups:
            self.keep(dues)
            self._release(dues)

    def _follow_log(self, dues: Dues) -> bool:
        """Add the new changes that have to wait.  Returns False if it cannot find out which those are."""
        flows = [each for each in dues if each.first_copy.is_done]
        if self._waiting.size > TIES_MAX or sum(map(self._places.unread, flows)) > CHANGES_MAX:
            return False
        try:
            self._waiting.add_changes(change for each in flows for change in self._changes(each))
        except PageMissing:
            return False
        return True

    def _changes(self, delivery: Delivery) -> Iterator[TiedChange]:
        ties = FlowTies(self._store, self._tables(), delivery)
        for page in self._places.pages(delivery):
            yield from ties.of_page(page)

    def _can_wait(self, dues: Dues) -> bool:
        waiting = {flow for group in self._waiting.groups for flow in group.flows}
        related = self._tables().relatives(waiting)
        if any(each.flow.name in waiting and not each.route.two_way for each in dues):
            return False
        return not any(each.flow.name in related and (each.has_moves or not each.first_copy.is_done) for each in dues)

    def keep(self, dues: Dues) -> None:
        """Take the records that wait out of the turn.  Call it again whenever ended moves have made records due."""
        groups = set(self._waiting.groups).difference(self._released)
        flows = {flow for group in groups for flow in group.flows}
        for delivery, due in dues.items():
            if (flow := delivery.flow.name) in flows and delivery.route.two_way:
                due.is_all, due.is_partial = False, True
                due.keys = [key for key in due.keys if not self._keeps(groups, flow, key, is_forced=False)]
                due.forced = [key for key in due.forced if not self._keeps(groups, flow, key, is_forced=True)]

    def _keeps(self, groups: set[Group], flow: str, key: str, *, is_forced: bool) -> bool:
        if (group := self._waiting.group_of((flow, key))) is None or group not in groups:
            return False
        group.kept[flow, key] = is_forced or group.kept.get((flow, key), False)
        return True

    def _release(self, dues: Dues) -> None:
        """A flow that takes no part has been closed, and so finds its records again by itself."""
        by_flow = {each.flow.name: due for each, due in dues.items() if each.route.two_way}
        for group in self._released:
            for (flow, key), is_forced in group.kept.items():
                if (due := by_flow.get(flow)) is not None:
                    (due.forced if is_forced else due.keys).append(key)
        for due in by_flow.values() if self._released else ():
            due.keys, due.forced = list(dict.fromkeys(due.keys)), list(dict.fromkeys(due.forced))

    def end_turn(self) -> None:
        """All that the turn has not held back is delivered."""
        for group in self._released:
            self._waiting.remove(group)

    def unrelated(self, dues: Dues) -> Dues:
        """Return the flows whose dead letters can be tried again without writing a record that waits."""
        if not self._waiting.groups:
            return dues
        related = self._tables().relatives(flow for group in self._waiting.groups for flow in group.flows)
        return {each: due for each, due in dues.items() if each.flow.name not in related}
