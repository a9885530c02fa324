"""Dates a page's events, gives each a correlation id, and recognises repeats."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.hub import compiled
from crdtsync.hub.connector import Event
from crdtsync.hub.pages import Arrival, Origin

CLOCK_AHEAD_MAX = 300  # s.  An edit dated far in the future would win against every later one
TEXT_MAX = 256  # of an id, a type or a correlation id in the log


def arrivals_of(events: Sequence[Event], origin: Origin, page_id: str, seen_ids: Iterable[str]) -> list[Arrival]:
    """`seen_ids` are those of the events' ids that were applied before.  A replayed dead letter is never a repeat."""
    prefix, latest = f"{page_id}-", origin.received + CLOCK_AHEAD_MAX
    shortcut = compiled.native.plain_arrival if compiled.AVAILABLE else lambda *arguments: None
    arrivals = [
        shortcut(event, origin, latest, prefix, number, Arrival) or arrival_of(event, origin, f"{prefix}{number}")
        for number, event in enumerate(events)
    ]
    seen = set(seen_ids)
    for arrival in () if origin.attempts else arrivals:
        if id := arrival.event.id:
            arrival.duplicate = id in seen
            seen.add(id)
    return arrivals


def arrival_of(event: Event, origin: Origin, new_correlation: str) -> Arrival:
    time = origin.received
    if event.time is not None and 0 < event.time <= origin.received + CLOCK_AHEAD_MAX:
        time = event.time
    version = time if event.version is None else event.version
    return Arrival(event, origin, time, version, (event.correlation or event.id)[:TEXT_MAX] or new_correlation)
