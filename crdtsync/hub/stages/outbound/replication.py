"""In a cluster, a write is sent only once a standby knows of it.

A successor that did not would overwrite it with older values, or take it for an edit and count an increment twice.
Most writes go on without a standby that has fallen silent, since a database's delivery numbers then tell a successor
to compare it.  These are *firm*, and wait until that standby is evicted:

- A move, or a creation in a system that the hub also reads.  A successor may read a change of the record's key before
  the write's echo, and then gives the row and its edits to the next record with the old key.
- The call of a saga.  A successor that did not know of a compensation would go on with the next step.

With `quorum = false`, only firm writes wait, and not for a silent standby; see `store/logs/standbys.py`.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs.standbys import await_standby
from crdtsync.hub.tasks.lifecycle import conditions


class Replication:
    """Holds one flow's planned writes until a standby knows of them."""

    def __init__(self, pipeline: Pipeline, route: Route, worker: Worker) -> None:
        self._pipeline, self._route, self._worker = pipeline, route, worker

    @property
    def _is_needed(self) -> bool:
        has_firm_writes = self._route.moves_rows or self._route.flow.is_saga
        return self.holds_all or (has_firm_writes and not self._pipeline.layouts.standing.alone)

    @property
    def holds_all(self) -> bool:
        """Whether all writes of the flow have to `wait`.  A partition's share a transaction with other workers'."""
        config = self._pipeline.config
        if self._pipeline.layouts.standing.alone or config.partition is not None:
            return False
        system = config.systems[self._route.flow.system]
        return system.quorum and len(system.nodes) != 1

    @property
    def holds_creations(self) -> bool:
        """Whether the flow's creations have to `wait`."""
        return self.holds_all or (self._route.two_way and self._is_needed)

    def holds_any(self, items: Sequence[Item]) -> bool:
        return bool(items) and (self.holds_all or self.holds_firmly(items))

    def holds_firmly(self, items: Sequence[Item]) -> bool:
        if self._route.flow.is_saga:
            return self._is_needed and bool(items)
        creations = (item.intent is not None and item.intent.creates for item in items)
        return self._route.two_way and self._route.moves_rows and self.holds_creations and any(creations)

    def wait(self, *, is_firm: bool = True) -> Generator[float, None, None]:
        """Yields rests until a standby has all that the hub has stored.  Raises Unavailable if the worker stops."""
        if not self._is_needed:
            return
        store, worker, token = self._pipeline.state, self._worker, self._pipeline.state.bucket.token()
        system = self._pipeline.config.systems[self._route.flow.system]
        if self._route.flow.is_saga:  # any hub may be the next to merge
            system = replace(system, nodes=[])
        try:
            for rest in await_standby(store, system, token, lambda: worker.stopping, may_go_alone=not is_firm):
                worker.waits.note(conditions.STANDBY.about(system.name))
                yield rest
        finally:
            worker.waits.note(None)
