"""Finds the partition of each event, by its record's key."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterator, Sequence

from xxhash import xxh3_64_hexdigest

from crdtsync.hub._native import Express
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import EXTREME, Invalid, Origin
from crdtsync.hub.mapping.stage import FlowMapping


def own_events(route: Route, events: list[Event]) -> list[Event]:
    """Those of a scan's events that are about the route's share of the records."""
    if (share := route.share) is None:
        return events
    return [event for event in events if share.has(_key_of(route.mapper, event))]


def _key_of(mapper: Mapper, event: Event) -> str | None:
    """None if it cannot be read.  Raises Unavailable if the system's later events might not show it."""
    flow = mapper.flow
    if event.aliases:
        raise Unavailable(
            f"{flow.entity} has partitions, so the `key` of {flow.name} must be the primary key of {flow.resource}, "
            "like that of any other flow that reads it. Change `key`, or use an entity without `partitions`."
        )
    try:
        return None if event.error else mapper.key(event.data)
    except (Invalid, *EXTREME):
        return None


class Splitter:
    """Divides the events of one partitioned flow.  Only one thread at a time may use it."""

    def __init__(self, mapper: Mapper, partitions: int) -> None:
        self.flow, self.partitions, self._mapper = mapper.flow, partitions, mapper
        self._columns = FlowMapping(mapper).columns

    def split(self, events: list[Event]) -> list[int]:
        """The partition of each event.  None of them may change a key; see `without_key_changes`."""
        keys: list[str | None] = [*self._leading_keys(events)]
        keys += [_key_of(self._mapper, event) for event in events[len(keys) :]]
        partitions = self.partitions
        return [0 if key is None else partition_of(key, partitions) for key in keys]

    def _leading_keys(self, events: list[Event]) -> Sequence[str]:
        """Return the keys of the page's leading changes that need no decoding."""
        if self._columns is None:
            return ()
        readers, origin = {"": self._columns}, Origin("stream", 0)
        express = Express(codec.COMPILED, PackedEvent, readers, xxh3_64_hexdigest, origin)
        express.find_keys(events, math.inf)
        return [key for lane in express.lanes.values() for key in lane.keys]

    def without_key_changes(self, event: Event) -> Iterator[Event]:
        """A change of key is a deletion and a creation, since the two keys may have different partitions."""
        previous = event.previous or {}
        old_key = _key_of(self._mapper, Event(event.resource, previous))
        if event.deleted or old_key is None or _key_of(self._mapper, event) in (None, old_key):
            yield event
            return
        left_id = event.id and f"{event.id}/left"
        yield dataclasses.replace(event, data=event.data | previous, previous=None, deleted=True, id=left_id, ref=None)
        yield dataclasses.replace(event, previous=dict.fromkeys(previous))
