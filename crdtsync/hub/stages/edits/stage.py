"""Gives each reading of a page to the reader of its flow."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.mapping.pages import Finding, Invalid, Origin, Reading
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.rules.extension import BulkReader, Reader, Shortcut, extension_of
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.edits.filters import Filter
from crdtsync.hub.stages.edits.records import RecordReader

if TYPE_CHECKING:
    from crdtsync.hub._native import SettledReader

JOINED_MAX = 100  # changes of keys in one batch of the store


@runtime_checkable
class OffersShortcut(Protocol):
    def shortcut(self, work: Work, origin: Origin) -> SettledReader | None: ...


def reader_for(config: HubConfig, route: Route, all_routes: Mapping[str, Route], connector: Connector) -> Reader:
    """`connector` is one of the flow's system.  It does not connect."""
    flow = route.flow
    routes = [all_routes[each.name] for each in config.flows_about(flow.entity)]
    if (reader := extension_of(config).reader(config, route, routes)) is not None:
        return reader
    filter = Filter(route, lists_records=connector.lists_records(flow))
    return RecordReader(route, routes, Validator(config.entities[flow.entity], config.folder), filter)


def find_edits(readings: Sequence[Reading], readers: Mapping[str, Reader], work: Work) -> list[Finding]:
    """One finding for each reading, in order.  The records in `work` get the edits.  `readers` are by flow.

    A rename commits the unit of work, so the records are loaded only up to the next one.
    """
    findings: list[Finding] = []
    while (start := len(findings)) < len(readings):
        following = readings[start : start + JOINED_MAX]
        reader = readers[readings[start].flow.name] if readings[start].old_key else None
        if isinstance(reader, RecordReader) and (joined := reader.take_key_changes(work, following)):
            findings += joined
            continue
        end = next((place + 1 for place in range(start, len(readings)) if readings[place].old_key), len(readings))
        findings += _find_until_flushed(readings[start:end], readers, work)
    return findings


def _find_until_flushed(readings: Sequence[Reading], readers: Mapping[str, Reader], work: Work) -> list[Finding]:
    flows, flushes = {reading.flow.name: reading.flow for reading in readings}, work.flushes
    for entity in {flow.entity for flow in flows.values()}:
        _load(work.entity(entity), [reading for reading in readings if reading.flow.entity == entity])
    shortcuts = {name: _shortcut(readers[name], name, readings, work) for name in flows}
    findings = []
    for reading in readings:
        name = reading.flow.name
        is_usual = not (reading.is_new_row or reading.arrival.may_be_unknown_write or reading.arrival.changed_keys)
        finding = shortcut.take(reading) if is_usual and (shortcut := shortcuts.get(name)) else None
        findings.append(finding or _find(reading, readers[name], work))
        if finding is None and work.flushes != flushes:
            break
    return findings


def _shortcut(reader: Reader, flow: str, readings: Sequence[Reading], work: Work) -> Shortcut | None:
    if isinstance(reader, BulkReader):
        return reader.begin(work, [reading for reading in readings if reading.flow.name == flow])
    return shortcut_of(reader, work, readings[0].arrival.origin)


def shortcut_of(reader: Reader, work: Work, origin: Origin) -> SettledReader | None:
    """Return the compiled routine that a reader of records offers for a page, if any."""
    return reader.shortcut(work, origin) if isinstance(reader, OffersShortcut) else None


def _load(records: EntityWork, readings: list[Reading]) -> None:
    """Read the store once for the page.  An echo merges nothing, so it does not need its record's map."""
    records.load([reading.key for reading in readings if reading.key is not None])
    edits = (each for each in readings if not (each.arrival.event.own or each.filtered))
    records.load_maps(each.key for each in edits if each.key is not None)


def _find(reading: Reading, reader: Reader, work: Work) -> Finding:
    arrival = reading.arrival
    if arrival.duplicate:
        return reading.finding("duplicate")
    if arrival.event.error or reading.error:
        return reading.finding("quarantined", [], reading.error or Invalid(arrival.event.error))
    try:
        return reader.take(work, reading)
    except Invalid as error:
        return reading.finding("quarantined", [], error)
