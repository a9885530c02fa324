"""Reads a page of arrivals as each of their flows sees them.  It needs nothing from the store."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.pages import Arrival, Invalid, Reading


def map_page(arrivals: Sequence[Arrival], mappers: Sequence[Mapper]) -> list[Reading]:
    """One reading for each arrival and each flow that takes its resource, in order."""
    takers = {
        resource: [mapper for mapper in mappers if mapper.flow.resource in ("", resource)]
        for resource in {arrival.event.resource for arrival in arrivals}
    }
    return [_read(arrival, mapper) for arrival in arrivals for mapper in takers[arrival.event.resource]]


def _read(arrival: Arrival, mapper: Mapper) -> Reading:
    event, flow = arrival.event, mapper.flow
    reading = Reading(arrival, flow)
    if arrival.duplicate or event.error or flow.movements:
        return reading
    gone = event.deleted or event.erase
    try:
        if flow.where and not gone and mapper.sent_key(event.data) and not mapper.matches(event.data):
            reading.filtered = True
            return reading
        reading.key = mapper.key(event.data)
        if reading.key is None:
            if not event.aliases or (mapper.sent_key(event.data) and not gone):
                raise Invalid(f"The event has no key: `{flow.key}` is missing or empty.")
        elif event.previous and (old_key := mapper.key(event.previous)) != reading.key:
            reading.old_key = old_key
    except Invalid as error:
        reading.error = error
        return reading
    if not gone:
        try:
            reading.values = mapper.read(event.data)
        except Invalid as error:
            reading.values_error = error
    return reading
