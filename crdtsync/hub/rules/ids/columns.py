"""Reads and replaces single columns of events.  The compiled routines do that without decoding a packed event."""

from __future__ import annotations

from typing import Any

from crdtsync.hub._native import column_of_events, events_with_columns
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec


def values_of(events: list[Event], name: str) -> list[Any]:
    """None for an event that lacks the column."""
    return column_of_events(codec.COMPILED, codec.unpack, events, name)


def with_values(events: list[Event], columns: dict[str, list[Any]]) -> list[Event]:
    """`columns` has, by name, a new value for each event that has the column, or None.  No event is changed."""
    return events_with_columns(codec.COMPILED, events, columns)
