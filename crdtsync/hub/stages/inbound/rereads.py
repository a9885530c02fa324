"""Reads records again where an event leaves their state in doubt."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from crdtsync.hub.connector import Connector, Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.mapping.pages import Origin, chunks
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.state import CONTESTED, REREADS, State

FETCHED_AT_ONCE = 50


def fetch(connector: Connector, flow: Flow, refs: Sequence[Any]) -> list[Event]:
    """The records as they are now.  Raises Unavailable."""
    events = connector.fetch(flow, refs)
    check_events(events, "fetch")
    for event in events:
        event.current = True
    return events


def read_again(store: State, lock: FairLock, intake: Intake, connector: Connector) -> None:
    """The documents of which a webhook and a poll have shown different states with one version.

    Also those that a failed node may have read too, once it is back.  The requests are rows in the store, so they
    outlast a restart and an outage.  Raises Unavailable.
    """
    system = connector.system
    until = heartbeats.unknown_work_until(store, system)
    _fetch_requested(store, lock, intake, connector, f"{REREADS}{system.name}/", lambda _: True)
    _fetch_requested(store, lock, intake, connector, f"{CONTESTED}{system.name}/", lambda request: request[2] > until)


def _fetch_requested(
    store: State, lock: FairLock, intake: Intake, connector: Connector, prefix: str, is_due: Callable[[Any], bool]
) -> None:
    rows = store.rows
    flows = {route.flow.name: route.flow for route in intake.routes} if connector.can("fetch") else {}
    for requests in chunks((item for item in rows.items(prefix) if is_due(item[1])), FETCHED_AT_ONCE):
        for name, flow in flows.items():
            if refs := [ref for _, (asker, ref, _) in requests if asker == name]:
                intake.apply(fetch(connector, flow, refs), Origin("poll", store.clock.time(), name))
        with lock:  # a request that was made again meanwhile needs a later read
            rows.delete_all([prefix + id for id, request in requests if rows.get(prefix + id) == request])


def confirm_deletions(events: list[Event], connector: Connector, flows: Sequence[Flow]) -> list[Event]:
    """The events, with the present record in place of each deletion of one that exists.  Raises Unavailable.

    A webhook may be late, and the record restored since.
    """
    present: dict[tuple[str, bytes], Event] = {}
    for resource, deletions in grouped(filter(_may_be_outdated, events), lambda event: event.resource).items():
        flow = next((flow for flow in flows if flow.resource in ("", resource) and not flow.movements), None)
        if flow is not None and connector.can("fetch"):
            found = fetch(connector, flow, [each.ref for each in deletions])
            present |= {(resource, codec.pack(event.ref)): event for event in found if not event.deleted}
    return [
        present.get((event.resource, codec.pack(event.ref)), event) if _may_be_outdated(event) else event
        for event in events
    ]


def _may_be_outdated(event: Event) -> bool:
    """Whether it is a deletion that a read can check.  A request to forget a person stands whatever the system has."""
    return event.deleted and event.ref is not None and not (event.erase or event.current or event.error)
