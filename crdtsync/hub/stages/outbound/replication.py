"""In a cluster, a write that puts a row under a key is sent only once a standby knows of it.

Such a write is a move, or a creation in a system that the hub also reads.  A successor that knew nothing of it would
take the row for that of another record: it may read a change of the record's key before the write's echo, and then
gives the row and its edits to the next record with the old key.

The calls of a saga wait too.  A successor that did not know of a compensation would go on with the next step.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable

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
        return (self._route.moves_rows or self._route.flow.is_saga) and not self._pipeline.layouts.standing.alone

    @property
    def holds_creations(self) -> bool:
        """Whether the flow's creations have to `wait`."""
        return self._route.two_way and self._is_needed

    def holds_any(self, items: Iterable[Item]) -> bool:
        if self._route.flow.is_saga:
            return self._is_needed and any(items)
        return self.holds_creations and any(item.intent is not None and item.intent.creates for item in items)

    def wait(self) -> Generator[float, None, None]:
        """Yields rests until a standby has all that the hub has stored.  Raises Unavailable if the worker stops."""
        if not self._is_needed:
            return
        store, worker = self._pipeline.state, self._worker
        system = self._pipeline.config.systems[self._route.flow.system]
        if self._route.flow.is_saga:  # any hub may be the next to merge
            system = replace(system, nodes=[])
        try:
            for rest in await_standby(store, system, store.bucket.token(), lambda: worker.stopping):
                worker.waits.note(conditions.STANDBY.about(system.name))
                yield rest
        finally:
            worker.waits.note(None)
