"""A webhook about a REST resource is a hint to read.  Its body may be partial or late, so only an id counts."""

from __future__ import annotations

from collections.abc import Mapping

from crdtsync.hub.connector import Event, Receipt, Request
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.reused_ids import DOUBTED
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.spec import Flow

HINT = "hint"  # the type of an event that only names a record
ID_LENGTH_MAX = 200


def receipt(flow: Flow | None, request: Request) -> Receipt:
    """Without an id, it asks for a poll.  So it does for a filtered listing, which a single read would get around."""
    if flow is None or flow.options.read is False or (flow.options.may_filter and not flow.options.complete):
        return Receipt(poll=True)
    options = flow.options
    if options.parent_field:  # an id alone is no address
        return Receipt(poll=True)
    try:
        body = messages.parse(request.body)
        found = search(options.webhook_id or f"data.{options.id_field} || {options.id_field}", body)
    except ValueError:
        found = None
    ids = [str(id) for id in (found if isinstance(found, list) else [found]) if type(id) in (int, str)]
    ids = [id for id in ids if id.strip(".") and id.isprintable() and len(id) <= ID_LENGTH_MAX]
    # The usual places may hold the id of the notification instead.
    return Receipt([Event(flow.resource, {}, ref=id, type=HINT) for id in ids], poll=not (ids and options.webhook_id))


def completed(events: list[Event], readers: Mapping[str, Reader]) -> list[Event]:
    """The events, with the present records in place of the hints.  `readers` are by resource.  Raises Unavailable."""
    others = [event for event in events if not _is_hint(event)]
    for resource, hints in grouped(filter(_is_hint, events), lambda event: event.resource).items():
        if resource in readers:
            for replayed in (each for each in hints if each.type == DOUBTED):
                readers[resource].reused_ids.accept(replayed.ref, replayed.data)
            others += readers[resource].fetch(list(dict.fromkeys(hint.ref for hint in hints)), is_hint=True)
    return others


def _is_hint(event: Event) -> bool:
    return event.type in (HINT, DOUBTED) and event.ref is not None
