"""A compiled shortcut through the stages, for the ordinary changes of a database's settled records.

A stage goes through a whole page before the next begins, and by then the page has left the processor's cache.  The
routine in native/hub_express.pxi takes one event of a stream or a backfill through all of them, with its values still
packed.  It leaves to the stages an event that needs more, and the later ones of the same record.  An event that may
concern other records, as a change of key does, ends the shortcut for its page.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import xxhash

from crdtsync.hub import _native
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.mapping.pages import Origin, Outcome
from crdtsync.hub.mapping.stage import FlowMapping
from crdtsync.hub.records import shared_links
from crdtsync.hub.records.merged import VERSION_STEP
from crdtsync.hub.records.shared_links import Page
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.rules.extension import Reader
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.commit.batches import BATCH_BYTES
from crdtsync.hub.stages.edits.records import RecordReader
from crdtsync.hub.stages.edits.stage import shortcut_of
from crdtsync.hub.stages.inbound.arrivals import CLOCK_AHEAD_MAX
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import PAGE_BYTES_MAX


class FlowCounts(NamedTuple):
    flow: str
    outcomes: Mapping[Outcome, int]
    delays: list[float]  # s from each change to its arrival


class Taken(NamedTuple):
    """What became of a page in the shortcut."""

    left: Sequence[int]  # the numbers of the events that need the stages
    entries: Sequence[bytes | None] = ()  # for each event, its packed entry in the event log, if it has one
    counts: Sequence[FlowCounts] = ()
    may_have_effects: bool = True  # False if the page has only confirmed what the hub knew, as ordinary echoes do


class Way(NamedTuple):
    """A flow that has plain columns."""

    flow: Flow
    columns: _native.ColumnReader
    reader: RecordReader


class Express:
    """For a system whose event log has no payloads."""

    def __init__(self, mappings: Sequence[FlowMapping], readers: Mapping[str, Reader]) -> None:
        self._ways = {
            each.flow.name: Way(each.flow, each.columns, reader)
            for each in mappings
            if each.columns is not None and isinstance(reader := readers.get(each.flow.name), RecordReader)
        }
        takers = Counter(mapping.flow.resource for mapping in mappings)
        self._streamed = {  # by resource, the flows that have one to themselves
            way.flow.resource: way
            for way in self._ways.values()
            if len(mappings) == 1 or (takers[way.flow.resource] == 1 and "" not in takers)
        }
        self._streamed_columns = {resource: way.columns for resource, way in self._streamed.items()}

    def take(
        self, work: Work, events: list[Event], origin: Origin, page_id: str, readers: Mapping[str, Reader]
    ) -> Taken:
        """Apply as many of the events as it can.  `readers` are those for this page, by flow."""
        ways, columns = self._ways_for(origin)
        if not ways or origin.follows_failure or type(events) is not list:
            return Taken(range(len(events)))
        express = _native.Express(codec.COMPILED, PackedEvent, columns, xxhash.xxh3_64_hexdigest, origin)
        express.find_keys(events, origin.received + CLOCK_AHEAD_MAX)
        used = [(ways[resource], lane) for resource, lane in express.lanes.items() if lane.keys]
        for way, lane in used:
            records = work.entity(way.flow.entity)
            is_first_copy = origin.baseline and origin.flow in origin.filling
            may_skip_loading = is_first_copy and not way.reader.settled.needs_loaded_keys(work)
            lane.are_all_new = may_skip_loading and records.are_all_new(lane.keys)
            if not lane.are_all_new:
                records.load(lane.keys)
            records.load_maps(lane.edited_keys)
            lane.reader = shortcut_of(readers[way.flow.name], work, origin)
            lane.may_overtake = way.reader.may_be_overtaken(work)
            if origin.baseline:
                _hold_creations(records, way.flow, are_all_new=lane.are_all_new)
        left = express.take(events, f"{page_id}-")
        for way, lane in used:
            if lane.reader is not None:
                _share_links(work, way.flow, Page(lane.reader.version_min, page_id), lane.created)
                _share_links(work, way.flow, Page(lane.reader.version_min + VERSION_STEP, page_id), lane.amended)
        if left and any(records.created_batches for records in work.entities.values()):
            work.flush()
        counts = [
            FlowCounts(way.flow.name, {"applied": lane.applied, "unchanged": lane.unchanged}, lane.delays)
            for way, lane in used
        ]
        is_due = any(any(each.settled.due.values()) for each in work.entities.values() if each.settled is not None)
        return Taken(left, express.entries, counts, bool(left) or is_due or any(lane.applied for _, lane in used))

    def _ways_for(self, origin: Origin) -> tuple[dict[str, Way], dict[str, _native.ColumnReader]]:
        """Both by resource."""
        if origin.kind == "stream" and not origin.flow:
            return self._streamed, self._streamed_columns
        if origin.kind == "scan" and origin.baseline and (way := self._ways.get(origin.flow)):
            return {way.flow.resource: way}, {way.flow.resource: way.columns}
        return {}, {}


def _hold_creations(records: EntityWork, flow: Flow, *, are_all_new: bool) -> None:
    """Let new records skip the dicts of the unit.  They are logged first, which only a backfill can allow."""
    if records.settled is not None and not (records.layout.copies or records.layout.own_link):
        prefixes = records.prefix, f"{records.entity}:"
        keeps_rows = bool(records.layout.writers) or not are_all_new
        records.settled.created = _native.Created(flow.link, *prefixes, BATCH_BYTES, PAGE_BYTES_MAX, keeps_rows)


def _share_links(work: Work, flow: Flow, page: Page, created: bytearray) -> None:
    """Let the records that a flow has created share their links to the other two-way systems."""
    records = work.entity(flow.entity)
    layout, shared = records.layout, records.shared_links
    if shared is None or not layout.alone:
        return
    if shared.begin(page, created, layout.creators - {flow.link}) and layout.format < shared_links.FORMAT:
        work.early[state.FORMAT_KEY] = shared_links.FORMAT
