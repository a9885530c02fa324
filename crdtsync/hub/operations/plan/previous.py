"""What the hub had done with each flow before the start that is planned."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.logs import cursors
from crdtsync.hub.operations.description import FlowInfo, describe
from crdtsync.hub.records.merged import VERSION_STEP, Published, next_version
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


class Previous:
    """Make it before any record changes in the copy."""

    def __init__(self, copy: State, originals: Sequence[State]) -> None:
        self._originals = originals
        self.has_run = copy.rows.get(state.CONFIG) is not None
        self._flows = {flow.name: flow for flow in describe(copy).flows} if self.has_run else {}
        self._version = next_version(0, copy.clock.time())
        copy.clock.sleep(VERSION_STEP / 1e6)  # so that every change in the copy gets a higher version

    def flow(self, route: Route) -> FlowInfo | None:
        """As it was under the same name."""
        return self._flows.get(route.flow.name)

    def is_unchanged(self, route: Route) -> bool:
        return (before := self.flow(route)) is not None and before.fingerprint == route.fingerprint

    def has_backlog(self, route: Route) -> bool:
        """Whether a one-way flow has changes to deliver that the hub had merged already."""
        name, entity = route.flow.name, route.flow.entity
        stores = [each for each in self._originals if entity in each.rows.get(state.CONFIG, {}).get("entities", ())]
        found = [(store, cursors.load(store, name, route.fingerprint)) for store in stores]
        return not found or any(cursor is None or cursors.lag(store, cursor).changes for store, cursor in found)

    def is_news(self, record: Published) -> bool:
        """Whether the record has changed in the copy."""
        return record.version > self._version
