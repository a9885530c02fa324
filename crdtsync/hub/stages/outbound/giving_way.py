"""Decides how a transaction goes on after it has given way to the application.

- Every transaction gives way: it is undone if it meets a lock that does not end in a moment.
- It then queues for one of the rows that were held, while it holds no other.  So it gets even a row that is never free.
  That row may be out of order, so every other attempt does without.
- After many attempts it insists: it queues, before any write, for all rows that it has got in that way.  Those are
  busy, but nobody keeps them.
- An insisting write also waits a little for a lock that was not foreseen, as that of a trigger.  InnoDB would end a
  deadlock at the application's expense, so there it does that only while no transaction has lasted as long as the wait.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import TypeVar

from crdtsync.hub.connector import Connector, Result, TransactionRefused, Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.row_locks import Locked, RowLocks, RowName, lock_behind
from crdtsync.hub.kit.single_requests import Call, SingleRequest
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.held_rows import HeldRow

INSISTS_AFTER = 8  # attempts
PAUSE_STEP, PAUSE_MAX = 0.01, 0.5  # s before the next attempt, for each that has failed, and at most
TIMEOUT = 30.0  # s, for a system without that setting
LASTING_SECONDS = 1.5  # from which a lock counts as kept.  A connector queues a little longer for a single row

T = TypeVar("T")


class Queuing(Enum):
    """An attempt begins in one of these ways."""

    NOT = auto()
    FOR_ONE_ROW = auto()
    FOR_BUSY_ROWS = auto()


class GivingWay:
    """Serves all attempts at one transaction.  Close it after the last."""

    def __init__(self, pipeline: Pipeline, worker: Worker) -> None:
        self._applications, self._clock, self._worker = pipeline.applications, pipeline.clock, worker
        self._system = pipeline.config.systems[worker.system]
        self._failures, self._began_at, self._failed_at = 0, 0.0, 0.0
        self._blockers: set[RowName] = set()
        self._busy: set[RowName] = set()  # the blockers that it has got by queuing
        self._queuing = Queuing.NOT
        self._queued_for: Collection[RowName] = ()  # by the next attempt
        self.queue: list[RowLocks] = []  # the locks of those
        self.insists = False
        self.held: HeldRow | None = None  # what it waits for
        self.is_lasting = False  # it has queued for that row in vain

    def begin(self, connector: Connector) -> None:
        """Call it at the start of each transaction.  Raises Locked."""
        if connector.can("lock_rows"):
            connector.lock_rows(self.queue, queues=True, insists=self.insists)

    def lock(self, connector: Connector, wanted: Sequence[RowLocks]) -> None:
        """Raises Locked."""
        if wanted and connector.can("lock_rows"):
            connector.lock_rows(wanted, queues=False, insists=self.insists)

    def request(self, calls: Sequence[Call], wanted: Sequence[RowLocks]) -> SingleRequest:
        """Return a request that takes the locks of `begin` and `lock`."""
        return SingleRequest(calls, self.queue, wanted, self.insists)

    def give_way(self, lock: Locked, wanted: Sequence[RowLocks], flow: Flow) -> float:
        """Return the seconds until the next attempt.  Raises Unavailable once the system's `timeout` has passed.

        `wanted` are all locks of the transaction in their order.  `flow` is blamed if no row is known.
        """
        self._applications.note_active(self._system.name)
        now = self._clock.monotonic()
        has_queued = self._queuing is Queuing.FOR_ONE_ROW and now >= self._failed_at + LASTING_SECONDS
        self._began_at, self._failed_at = self._began_at or now, now
        self.is_lasting = has_queued and all(row in lock.rows for row in self._queued_for)
        if not self.is_lasting:
            self._failures += 1
            self._queuing, self._queued_for = self._choose_next(lock)
            self._blockers.update(lock.rows)
        self.queue = _only(wanted, self._queued_for)
        awaited = self.queue if self._queuing is Queuing.FOR_ONE_ROW else _only(wanted, lock.rows[:1])
        held = self._note_held(awaited[0] if awaited else RowLocks(flow, [], "update"))
        if now > self._began_at + getattr(self._system.settings, "timeout", TIMEOUT):
            raise Unavailable(f"{held.describe()} It has given way for longer than `timeout`. End what holds the lock.")
        self.insists = self._failures >= INSISTS_AFTER and self._may_insist(held)
        if not held.lock.writes and held.seconds >= LASTING_SECONDS and held.holders().sessions:
            return LASTING_SECONDS  # it cannot queue for this lock, and each attempt holds the other rows for a moment
        return PAUSE_STEP if self.is_lasting else min(self._failures * PAUSE_STEP, PAUSE_MAX)

    def close(self) -> None:
        if self.held is not None:
            self.held.hide()

    def _choose_next(self, lock: Locked) -> tuple[Queuing, Collection[RowName]]:
        """Return how the next attempt begins, and for which rows it queues."""
        if not lock.rows:
            return Queuing.NOT, ()
        if self._queuing is Queuing.FOR_ONE_ROW:  # it has got that row, and has met another
            self._busy.update(self._queued_for)
            return self._choose_to_insist(lock) if self._failures >= INSISTS_AFTER else (Queuing.NOT, ())
        if self._queuing is Queuing.FOR_BUSY_ROWS:
            self._busy.difference_update(lock.rows)
        again = [row for row in lock.rows if row in self._blockers]
        return Queuing.FOR_ONE_ROW, [self._clock.random.choice(again) if again else lock.rows[0]]

    def _choose_to_insist(self, lock: Locked) -> tuple[Queuing, Collection[RowName]]:
        """A row joins the busy ones only after the hub has got it by itself."""
        if len(self._busy) > 1:
            return Queuing.FOR_BUSY_ROWS, set(self._busy)
        untried = [row for row in lock.rows if row not in self._busy]
        return (Queuing.FOR_ONE_ROW, untried[:1]) if untried else (Queuing.NOT, ())

    def _note_held(self, lock: RowLocks) -> HeldRow:
        if self.held is None or (self.held.lock.flow.name, self.held.lock.names) != (lock.flow.name, lock.names):
            self.close()
            self.held = HeldRow(self._worker, lock)
        self.held.show()
        return self.held

    def _may_insist(self, held: HeldRow) -> bool:
        if not connector_class(self._system.type).ends_deadlocks_at_once:
            return True
        if held.lock.writes or self._failures % INSISTS_AFTER:
            return False
        return self._clock.monotonic() >= self._began_at + LASTING_SECONDS and not held.holders().sessions


def _only(wanted: Sequence[RowLocks], rows: Collection[RowName]) -> list[RowLocks]:
    found = [(each, [write for write in each.writes if (each.flow.name, write.key) in rows]) for each in wanted]
    return [each._replace(writes=writes) for each, writes in found if writes]


def forbid_waits(connector: Connector) -> None:
    """Have the open transaction raise Locked instead of waiting for a lock."""
    if connector.can("lock_rows"):
        connector.lock_rows([], queues=False, insists=False)


def send_or_queue(connector: Connector, send: Callable[[list[T]], list[Result]], items: list[T]) -> list[Result]:
    """Commit items that cannot be postponed.  If one is locked, each waits by itself, while no other is held."""
    try:
        return send_apart(connector, partial(forbid_waits, connector), send, items)
    except Unavailable as error:
        if lock_behind(error) is None:
            raise
    return [result for item in items for result in send([item])]


def send_apart(
    connector: Connector, lock: Callable[[], None], send: Callable[[list[T]], list[Result]], items: list[T]
) -> list[Result]:
    """Send items in a transaction of their own, which `lock` begins and which gives way.  Raises Unavailable.

    If that is refused as a whole, each item is committed by itself, so that none is held while another waits.
    """
    if not connector.can("lock_rows"):
        return send(items)
    for _ in range(2):  # the second defers no constraint
        with suppress(TransactionRefused), connector.transaction():
            lock()
            return send(items)
    return [result for item in items for result in send([item])]
