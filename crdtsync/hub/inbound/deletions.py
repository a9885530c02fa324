"""Confirms a webhook's deletions by a read.  The webhook may be late, and the record restored since."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connector import Connector, Event
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import codec


def may_be_outdated(event: Event) -> bool:
    """Whether it is a deletion that a read can check.  A request to forget a person stands whatever the system has."""
    return event.deleted and event.ref is not None and not (event.erase or event.current or event.error)


def confirmed(events: list[Event], connector: Connector, flows: Sequence[Flow]) -> list[Event]:
    """The events, with the present record in place of each deletion of one that exists.  Raises Unavailable."""
    if not connector.can("fetch"):
        return events
    present: dict[tuple[str, bytes], Event] = {}
    for resource in {event.resource for event in events if may_be_outdated(event)}:
        flow = next((flow for flow in flows if flow.resource in ("", resource) and not flow.movements), None)
        if flow is None:
            continue
        found = connector.fetch(
            flow, [each.ref for each in events if each.resource == resource and may_be_outdated(each)]
        )
        check_events(found, "fetch")
        for event in found:
            if not event.deleted:
                event.current = True
                present[resource, codec.pack(event.ref)] = event
    return [
        present.get((event.resource, codec.pack(event.ref)), event) if may_be_outdated(event) else event
        for event in events
    ]
