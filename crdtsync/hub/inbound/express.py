"""A compiled shortcut through the stages, for the ordinary changes of a database's settled records.

A stage goes through a whole page before the next begins, and by then the page has left the processor's cache.  The
routine in native/hub_express.pxi takes one event through all of them.  It stops at the first event that needs more, and
leaves the rest of the page to the stages.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import xxhash

from crdtsync.hub.connector import Event
from crdtsync.hub.core.pages import Origin, Outcome
from crdtsync.hub.edits.records import RecordReader
from crdtsync.hub.extension import Reader
from crdtsync.hub.inbound.arrivals import CLOCK_AHEAD_MAX
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.mapping.stage import FlowMapping
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import codec, compiled


class FlowCounts(NamedTuple):
    flow: str
    outcomes: Mapping[Outcome, int]
    delays: list[float]  # s from each change to its arrival


class Taken(NamedTuple):
    """What became of the events that took the shortcut."""

    events: int = 0
    entries: Sequence[bytes] = ()  # for the event log, packed
    counts: Sequence[FlowCounts] = ()


class Express:
    """For a system whose event log has no payloads."""

    def __init__(self, mappings: Sequence[FlowMapping], readers: Mapping[str, Reader]) -> None:
        self._flows = []  # those that have plain columns, and a resource to themselves
        for mapping in mappings:
            flow, reader = mapping.flow, readers[mapping.flow.name]
            resources = [other.flow.resource for other in mappings if other is not mapping]
            shares = bool(resources) and (not flow.resource or flow.resource in resources or "" in resources)
            if mapping.columns is not None and isinstance(reader, RecordReader) and not shares:
                self._flows.append((flow, mapping.columns, reader.settled))

    def take(self, work: Work, events: list[Event], origin: Origin, page_id: str) -> Taken:
        """Apply as many of the first events as it can."""
        if (
            not self._flows
            or origin.kind != "stream"
            or origin.flow
            or origin.follows_failure
            or type(events) is not list
        ):
            return Taken()
        lanes = {flow.resource: compiled.native.Lane(columns) for flow, columns, _ in self._flows}
        express = compiled.native.Express(codec.COMPILED, PackedEvent, lanes, xxhash.xxh3_64_hexdigest)
        express.find_keys(events, origin.received + CLOCK_AHEAD_MAX)
        used = [(flow, lanes[flow.resource], edits) for flow, _, edits in self._flows if lanes[flow.resource].keys]
        for flow, lane, edits in used:
            records = work.entity(flow.entity)
            records.load(lane.keys)
            records.load_maps(lane.edited_keys)
            lane.reader = edits.reader(work)
        number = express.take(events, origin, f"{page_id}-")
        counts = [
            FlowCounts(flow.name, {"applied": lane.applied, "unchanged": lane.unchanged}, lane.delays)
            for flow, lane, _ in used
        ]
        return Taken(number, express.entries, counts)
