"""In a cluster, a write is sent only once a standby knows of it.

A successor that did not would overwrite it with older values, or take it for an edit and count an increment twice.
So a write waits for a silent standby until that is evicted; see `store/logs/standbys.py`.

With `quorum = false`, a database's delivery numbers have to tell a successor to compare it.  Then only these wait:

- A move, or a creation in a system that the hub also reads.  A successor may read a change of the record's key before
  the write's echo, and then gives the row and its edits to the next record with the old key.
- The call of a saga.  A successor that did not know of a compensation would go on with the next step.
"""

from __future__ import annotations

from collections.abc import Generator

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs.standbys import await_standby
from crdtsync.hub.tasks.lifecycle import conditions


class Replication:
    """Holds one flow's planned writes until a standby knows of them."""

    def __init__(self, pipeline: Pipeline, route: Route, worker: Worker) -> None:
        self._pipeline, self._route, self._worker = pipeline, route, worker

    @property
    def holds_all(self) -> bool:
        """Whether all writes of the flow have to `wait`."""
        if self._pipeline.layouts.standing.alone:
            return False
        system = self._pipeline.config.systems[self._route.flow.system]
        return self._route.flow.is_saga or (system.quorum and len(system.nodes) != 1)

    @property
    def holds_creations(self) -> bool:
        """Whether the flow's creations have to `wait`."""
        route = self._route
        return self.holds_all or (route.two_way and route.moves_rows and not self._pipeline.layouts.standing.alone)

    def wait(self) -> Generator[float, None, None]:
        """Yields rests until a standby has all that the hub has stored.  Raises Unavailable if the worker stops."""
        if self._pipeline.layouts.standing.alone:
            return
        store, worker, token = self._pipeline.state, self._worker, self._pipeline.state.bucket.token()
        system = self._pipeline.config.systems[self._route.flow.system]
        if self._route.flow.is_saga:  # any hub may be the next to merge
            system = replace(system, nodes=[])
        try:
            for rest in await_standby(store, system, token, lambda: worker.stopping):
                worker.waits.note(conditions.STANDBY.about(system.name))
                yield rest
        finally:
            worker.waits.note(None)
