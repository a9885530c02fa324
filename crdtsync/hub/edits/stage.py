"""Gives each reading of a page to the reader of its flow."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.edits.movements import MovementReader
from crdtsync.hub.edits.records import RecordReader
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.pages import Finding, Invalid, Reading
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import HubConfig

Reader = RecordReader | MovementReader


def reader_for(config: HubConfig, route: Route) -> Reader:
    if route.flow.movements:
        return MovementReader(route, route.flow.movements, config.hub.retention.movements)
    return RecordReader(route, Validator(config.entities[route.flow.entity], config.folder))


def find_edits(readings: Sequence[Reading], readers: Mapping[str, Reader], work: Work) -> list[Finding]:
    """One finding for each reading, in order.  The records in `work` get the edits.  `readers` are by flow."""
    keys: dict[str, list[str]] = defaultdict(list)
    for reading in readings:
        if reading.key is not None:
            keys[reading.flow.entity].append(reading.key)
    for entity, some in keys.items():
        work.entity(entity).load(some)
    return [_find(reading, readers[reading.flow.name], work) for reading in readings]


def _find(reading: Reading, reader: Reader, work: Work) -> Finding:
    arrival = reading.arrival
    if arrival.duplicate:
        return Finding(reading, "duplicate", [])
    if arrival.event.error or reading.error:
        return Finding(reading, "quarantined", [], reading.error or Invalid(arrival.event.error))
    if reading.filtered:
        return Finding(reading, "filtered", [])
    try:
        return reader.take(work, reading)
    except Invalid as error:
        return Finding(reading, "quarantined", [], error)
