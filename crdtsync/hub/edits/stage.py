"""Gives each reading of a page to the reader of its flow."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.edits.movements import MovementReader
from crdtsync.hub.edits.records import RecordReader
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.pages import Finding, Invalid, Reading
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.spec import HubConfig

Reader = RecordReader | MovementReader


def reader_for(config: HubConfig, route: Route) -> Reader:
    if route.flow.movements:
        return MovementReader(route, route.flow.movements, config.hub.retention.movements)
    return RecordReader(route, Validator(config.entities[route.flow.entity], config.folder))


def find_edits(readings: Sequence[Reading], readers: Mapping[str, Reader], work: Work) -> list[Finding]:
    """One finding for each reading, in order.  The records in `work` get the edits.  `readers` are by flow."""
    flows = {reading.flow.name: reading.flow for reading in readings}
    for entity in {flow.entity for flow in flows.values()}:
        _load(work.entity(entity), [reading for reading in readings if reading.flow.entity == entity])
    shortcuts = {name: each.settled.reader(work) for name in flows if isinstance(each := readers[name], RecordReader)}
    findings = []
    for reading in readings:
        name = reading.flow.name
        finding = shortcut.take(reading) if (shortcut := shortcuts.get(name)) and not reading.is_new_row else None
        findings.append(finding or _find(reading, readers[name], work))
    return findings


def _load(records: EntityWork, readings: list[Reading]) -> None:
    """Read the store once for the page.  An echo merges nothing, so it does not need its record's map."""
    records.load([reading.key for reading in readings if reading.key is not None])
    records.load_maps(each.key for each in readings if each.key is not None and not each.arrival.event.own)


def _find(reading: Reading, reader: Reader, work: Work) -> Finding:
    arrival = reading.arrival
    if arrival.duplicate:
        return reading.finding("duplicate")
    if arrival.event.error or reading.error:
        return reading.finding("quarantined", [], reading.error or Invalid(arrival.event.error))
    if reading.filtered:
        return reading.finding("filtered")
    try:
        return reader.take(work, reading)
    except Invalid as error:
        return reading.finding("quarantined", [], error)
