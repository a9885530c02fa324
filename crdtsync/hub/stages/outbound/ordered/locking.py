"""Decides what a batch locks before it writes, and how it goes on after giving way to the application.

- Every transaction gives way: it is undone if it meets a lock that does not end in a moment.
- Where an application is at work, it first locks all its rows and their parents, table by table in that application's
  order.  Its writes then wait for nobody, however long they take.
- After giving way, it queues for one of the rows that were held, while it holds no other.  So it gets even a row that
  is never free.  That row may be out of order, so every other attempt does without.
- After many attempts it insists: it queues for all rows that have been in its way, in the application's order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from crdtsync.hub.connector import Connector, Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.row_locks import Locked, Purpose, RowLocks, RowName
from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.delivery import FlowUnavailable
from crdtsync.hub.stages.outbound.ordered.tables import Tables, texts_of

INSISTS_AFTER = 8  # attempts
PAUSE_STEP, PAUSE_MAX = 0.01, 0.5  # s before the next attempt, for each that has failed, and at most
TIMEOUT = 30.0  # s, for a system without that setting
PURPOSES: tuple[Purpose, ...] = ("delete", "update", "refer")  # the strongest lock first

Parts = Mapping[str, Part]


class Locking:
    """Serves one batch."""

    def __init__(self, pipeline: Pipeline, system: str, tables: Tables) -> None:
        self._applications, self._clock, self._tables = pipeline.applications, pipeline.clock, tables
        self._system = pipeline.config.systems[system]
        self._failures = 0
        self._began_at = self._locked_at = 0.0  # when it first gave way, and when it last took its locks
        self._blockers: set[RowName] = set()
        self._awaited: Collection[RowName] = ()  # by the next attempt
        self._is_queuing = False

    def locks_first(self, parts: Parts) -> bool:
        if self._applications.is_active(self._system.name):
            return True
        is_two_way = any(part.delivery.route.two_way for part in parts.values())
        return is_two_way and connector_class(self._system.type).ends_deadlocks_at_once

    def begin(self, connector: Connector, parts: Parts) -> None:
        """Call it at the start of each transaction.  Raises Locked."""
        if connector.can("lock_rows"):
            awaited = self._wanted(parts, self._awaited) if self._awaited else []
            self._is_queuing = True
            connector.lock_rows(awaited, queues=True, insists=self._failures >= INSISTS_AFTER)
            self._is_queuing = False

    def lock(self, connector: Connector, parts: Parts) -> None:
        """Raises Locked."""
        wanted = self._wanted(parts) if connector.can("lock_rows") else []
        self._locked_at = self._clock.monotonic()
        if wanted:
            connector.lock_rows(wanted, queues=False, insists=self._failures >= INSISTS_AFTER)

    def seconds_held(self) -> float:
        """Return for how long the transaction that has just ended may have kept an application waiting."""
        is_felt = self._locked_at and self._applications.is_active(self._system.name)
        return self._clock.monotonic() - self._locked_at if is_felt else 0

    def give_way(self, error: Unavailable, lock: Locked) -> float:
        """Return the seconds until the next attempt.  Raises Unavailable once the system's `timeout` has passed."""
        self._applications.note_active(self._system.name)
        self._began_at = self._began_at or self._clock.monotonic()
        if self._clock.monotonic() > self._began_at + getattr(self._system.settings, "timeout", TIMEOUT):
            overdue = Unavailable(f"{error} The hub has given way for longer than `timeout`. End what holds the lock.")
            flow = error.flow if isinstance(error, FlowUnavailable) else lock.rows[0][0] if lock.rows else ""
            raise FlowUnavailable(flow, overdue) if flow else overdue from None
        if self._is_queuing and len(self._awaited) == 1:
            return PAUSE_STEP
        self._failures += 1
        self._awaited = self._next_awaited(lock)
        self._blockers.update(lock.rows)
        return min(self._failures * PAUSE_STEP, PAUSE_MAX)

    def _next_awaited(self, lock: Locked) -> Collection[RowName]:
        if not lock.rows:
            return ()
        if len(self._awaited) == 1:
            return self._blockers.union(lock.rows) if self._failures >= INSISTS_AFTER else ()
        lasting = [row for row in lock.rows if row in self._blockers]
        return [self._clock.random.choice(lasting) if lasting else lock.rows[0]]

    def _wanted(self, parts: Parts, only: Collection[RowName] | None = None) -> list[RowLocks]:
        """Return the batch's locks in their order."""
        rows: dict[str, dict[str, tuple[Purpose, Write]]] = defaultdict(dict)  # by flow and key
        for flow, purpose, write in (*self._parents(parts), *_own_rows(parts)):
            if only is None or (flow, write.key) in only:
                rows[flow][write.key] = purpose, write
        flows = [part.delivery.flow for name, part in parts.items() if name in rows]
        order = self._applications.in_order(flow.entity for flow in flows)
        return [
            RowLocks(flow, writes, purpose)
            for flow in sorted(flows, key=lambda flow: order.index(flow.entity))
            for purpose in PURPOSES
            if (writes := [write for its, write in rows[flow.name].values() if its == purpose])
        ]

    def _parents(self, parts: Parts) -> Iterator[tuple[str, Purpose, Write]]:
        """Yield the rows that the server locks when it checks the new references."""
        for flow, part in parts.items():
            writes = [item.write for item in part.items if not (item.error or item.write.deleted)]
            for reference in self._tables[flow].references if part.delivery.first_copy.has_ever_ended else ():
                key = self._tables[reference.parent].key
                if reference.parent not in parts or set(key) != set(reference.referenced):
                    continue
                columns = [reference.columns[reference.referenced.index(name)] for name in key]
                setting = (write for write in writes if write.is_new or not write.changed.keys().isdisjoint(columns))
                for texts in filter(None, {texts_of(write, columns) for write in setting}):
                    key_data = dict(zip(key, texts, strict=True))
                    yield reference.parent, "refer", Write(joined_key(list(texts)), key_data, {}, {})


def _own_rows(parts: Parts) -> Iterator[tuple[str, Purpose, Write]]:
    for flow, part in parts.items():
        for item in () if part.delivery.flow.is_keyless else part.items:
            if not item.error and (item.write.deleted or not item.write.is_new):
                yield flow, "delete" if item.write.deleted else "update", item.write
