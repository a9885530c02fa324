"""Dates a page's events, gives each a correlation id, and recognises repeats."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Arrival, Origin
from crdtsync.hub.store.links.edit import Version

CLOCK_AHEAD_MAX = 300  # s.  An edit dated far in the future would win against every later one
TEXT_MAX = 256  # of an id, a type or a correlation id in the log


def arrivals_of(
    events: Sequence[Event], origin: Origin, page_id: str, seen_ids: Iterable[str], numbers: Sequence[int] = ()
) -> list[Arrival]:
    """`seen_ids` are the events' ids that were applied before.  `numbers` are their places in the page."""
    arrivals, seen = [], set(seen_ids)
    for number, event in zip(numbers or range(len(events)), events, strict=True):
        time = _time_of(event, origin)
        version = time if event.version is None else event.version
        given = event.correlation or event.id
        arrival = Arrival(event, origin, time, version, given[:TEXT_MAX] if given else f"{page_id}-{number}")
        if event.id and not origin.attempts:  # a dead letter that is replayed is never a repeat
            arrival.duplicate = event.id in seen
            seen.add(event.id)
        arrivals.append(arrival)
    return arrivals


def version_of(event: Event, origin: Origin) -> Version:
    """Return the version that the event's arrival has."""
    return _time_of(event, origin) if event.version is None else event.version


def _time_of(event: Event, origin: Origin) -> float:
    latest = origin.received + CLOCK_AHEAD_MAX
    return event.time if event.time is not None and 0 < event.time <= latest else origin.received
