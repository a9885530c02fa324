"""Holds back a change of key that would cascade to a table without a key before that table has got its deletions.

Such a table's rows are known by their values, so a deletion misses a row that a parent's new key has changed.  A move
therefore waits until these tables have got all deletions from before it, whatever holds those up.  Usually they are in
the move's own turn, and are written just before it; see `moving_parents.py`.

Where the hub itself lacks such changes, or a person has paused them, the parent's whole flow waits instead, and says so
in its status; see `Dependencies.for_children`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.batches import Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State


class KeylessChildren:
    """Serves the movers of one turn, once the deletions that precede their moves have been tried."""

    def __init__(self, store: State, tables: Tables, deliveries: Mapping[str, Delivery], dues: Dues) -> None:
        """`deliveries` are all flows into the database, by name."""
        self._store, self._tables, self._deliveries, self._dues = store, tables, deliveries, dues
        self._until: dict[str, float] = {}  # by the parent's flow

    def deleted_until(self, flow: str) -> float:
        """Return the time until which the tables without a key that a flow's moves concern have got their deletions."""
        if flow not in self._until:
            # Parents move first, so a flow also waits for whatever holds up theirs.
            work, ancestors = Work(self._store), self._tables[flow].ancestors
            moving = [flow, *(name for name in ancestors if Places(work, self._deliveries[name].route).any)]
            reached = (self._deliveries[name] for name in self._tables.followers_of(moving))
            times = (self._child_deleted_until(each) for each in reached if each.flow.is_keyless)
            self._until[flow] = min(times, default=math.inf)
        return self._until[flow]

    def _child_deleted_until(self, child: Delivery) -> float:
        """Return the time until which one table has got its deletions, or 0 while one of any age may be missing.

        `delivered_until` alone would not do, since it counts refused and withheld writes as delivered.
        """
        if not child.first_copy.is_done or Claims(self._store, child.flow).withholds_deletions:
            return 0
        if self._has_deletion(child, child.failures.lettered()):
            return 0
        if not queues.is_empty(self._store, queues.outbox(child.flow.name)):  # a replay or a repair may delete rows
            return 0
        due = self._dues.get(child)
        has_none_left = due is not None and due.is_all and not self._has_deletion(child, due.keys)
        return math.inf if has_none_left else child.delivered_until

    def _has_deletion(self, child: Delivery, keys: list[str]) -> bool:
        """Return whether the flow has to delete the row of any of these records."""
        pages = (load_published(self._store, child.flow.entity, some) for some in chunks(keys))
        return any(each.erased or (child.flow.deletes and not each.exists) for records in pages for each in records)
