"""Reads and replaces single columns of events.  The compiled routines do that without decoding a packed event."""

from __future__ import annotations

import dataclasses
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec, compiled


def reference_values(events: list[Event], name: str) -> list[Any]:
    """None for an event that lacks the column."""
    return [event.data.get(name) for event in events]


def reference_with_values(events: list[Event], columns: dict[str, list[Any]]) -> list[Event]:
    """`columns` has, by name, a new value for each event that has the column, or None.  No event is changed."""
    changed = list(events)
    for place, event in enumerate(events):
        if new := {name: values[place] for name, values in columns.items() if values[place] is not None}:
            changed[place] = dataclasses.replace(event, data={**event.data, **new})
    return changed


def values_of(events: list[Event], name: str) -> list[Any]:
    if compiled.AVAILABLE:
        return compiled.native.column_of_events(codec.COMPILED, codec.unpack, events, name)
    return reference_values(events, name)


def with_values(events: list[Event], columns: dict[str, list[Any]]) -> list[Event]:
    if compiled.AVAILABLE:
        return compiled.native.events_with_columns(codec.COMPILED, events, columns)
    return reference_with_values(events, columns)
