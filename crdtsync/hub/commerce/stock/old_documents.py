"""Finds the documents that retention may forget: those whose movements are old, and superseded by a count.

The hub posts each movement with its time, so one that it posts again after that is superseded again.  A document with a
movement that still counts is remembered at any age, since a later version of it has to revise that movement.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.commerce.stock.line_locations import LineLocations
from crdtsync.hub.commerce.stock.posted import Posted, PostedLine
from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.departures import present_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.state import State


class OldDocuments:
    """Applies `retention.movements` to the rows under `state.DOCUMENTS`."""

    def __init__(self, store: State, routes: Mapping[str, Route], cutoff: float) -> None:
        """What is from before the time `cutoff` is old."""
        self._store, self._cutoff, flows = store, cutoff, [route.flow for route in routes.values()]
        # A document's row does not name its flow, so its lines are looked for in the ledgers of each.
        self._bookings = [
            (flow.entity, LineLocations(flow, flow.movements, [each for each in flows if each.entity == flow.entity]))
            for flow in flows
            if flow.movements and not flow.movements.count
        ]

    def may_forget(self, row: Any) -> bool:
        posted = Posted.of(row)
        lines = (line for line in posted.lines if line.was_posted)
        return posted.changed_at < self._cutoff and all(it.time < self._cutoff and not self._counts(it) for it in lines)

    def _counts(self, line: PostedLine) -> bool:
        """Whether its movements are part of a level.  It reads only the ledgers' summaries."""
        work = Work(self._store)
        places = {(entity, name) for entity, locations in self._bookings for name in locations.ledgers(line.location)}
        for entity, name in sorted(places):
            ledger = work.state.bucket.map(f"{entity}:{present_key(work, entity, line.key, line.since)}").ledger(name)
            counted = ledger.counted_at
            if not (counted and round(line.time, 6) <= counted.timestamp() <= work.clock.time()) and ledger.exists:
                return True
        return False
