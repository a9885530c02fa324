"""Reads documents again of which a webhook and a poll have shown different states with one version."""

from __future__ import annotations

from crdtsync.hub.connector import Connector
from crdtsync.hub.core.lock import FairLock
from crdtsync.hub.core.pages import Origin, chunks
from crdtsync.hub.inbound.intake import Intake
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.store.state import REREADS, State

FETCHED_AT_ONCE = 50


def read_again(store: State, lock: FairLock, system: str, intake: Intake, connector: Connector) -> None:
    """The requests are rows in the store, so they outlast a restart and an outage.  Raises Unavailable."""
    rows, prefix = store.rows, f"{REREADS}{system}/"
    flows = {route.flow.name: route.flow for route in intake.routes} if connector.can("fetch") else {}
    for requests in chunks(rows.items(prefix), FETCHED_AT_ONCE):
        for name, flow in flows.items():
            if refs := [ref for _, (asker, ref, _) in requests if asker == name]:
                events = connector.fetch(flow, refs)
                check_events(events, "fetch")
                for event in events:
                    event.current = True
                intake.apply(events, Origin("poll", store.clock.time(), name))
        with lock:  # a request that was made again meanwhile needs a later read
            rows.delete_all([prefix + id for id, request in requests if rows.get(prefix + id) == request])
