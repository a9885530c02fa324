"""Says how far a model's changes have come, for what may only follow them into the copy.

A rule that is NOT VALID spares the rows that its table has.  The copy must get the changes from before it first, or
the rule would refuse them there.  A table without a key needs them before a column is dropped or converted in place.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from crdtsync.hub.kit.catalogue import ObjectId
from crdtsync.hub.recovery import waits
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.stages.inbound.log_waits import has_read_until
from crdtsync.hub.store.logs import cursors


@dataclass
class _Wait:
    noticed: float
    read_version: int | None = None  # the changes from before the rule are in the change log, with lower versions


class EarlierChanges:
    """Waits for the changes of one model."""

    def __init__(self, context: WorkerContext, model: str) -> None:
        self._context, self._model = context, model
        self._waits: dict[ObjectId, _Wait] = {}
        self._table_waits: dict[str, _Wait] = {}  # by the flow that writes the copy

    def awaited_by(self, rules: Mapping[ObjectId, Collection[Flow]]) -> set[ObjectId]:
        """Take the rules that the copy lacks, with the flows that write their tables.  Return those that must wait."""
        now = self._context.store.clock.time()
        self._waits = {id: self._waits.get(id) or _Wait(now) for id in rules}
        return {id for id, flows in rules.items() if not self._have_arrived(self._waits[id], flows)}

    def has_caught_up(self, flow: Flow, reader: Flow) -> bool:
        """Return whether the flow has delivered the changes from before the first call, also those that no log has.

        `reader` reads the model's table.  Once this has returned true, the next call begins another wait.
        """
        store = self._context.store
        wait = self._table_waits.pop(flow.name, None) or _Wait(store.clock.time())
        have_arrived = self._have_arrived(wait, [flow])
        if waits.reason_to_wait(store, "rely on records", [reader]):
            wait.read_version, have_arrived = None, False
        if not have_arrived:
            self._table_waits[flow.name] = wait
        return have_arrived

    def _have_arrived(self, wait: _Wait, flows: Collection[Flow]) -> bool:
        store = self._context.store
        if wait.read_version is None:
            if not has_read_until(self._context, self._model, wait.noticed):
                return False
            wait.read_version = int(store.clock.time() * 1e3) * 1000  # versions are whole milliseconds
        stored = cursors.load_all(store)
        return all(self._has_delivered(flow, stored.get(flow.name), wait.read_version) for flow in flows)

    def _has_delivered(self, flow: Flow, cursor: cursors.Cursor | None, version: int) -> bool:
        """A two-way flow has no cursor, nor has one that is in its first copy."""
        if cursor is None:
            return not self._context.progress.deliveries.is_behind(flow.name, version / 1e6)
        return cursors.delivered_until(self._context.store, cursor) >= version
