"""Takes a shortcut for the usual case of movements: a new document whose lines name their records and locations.

It reads the rows that a page needs in bulk, also for the documents that it leaves to `movements.py`.  That module is
its reference, and tests/hub/stock/test_pages.py compares the two.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from crdtsync.hub.commerce.stock.documents import Document, DocumentReader
from crdtsync.hub.commerce.stock.line_locations import LineLocations
from crdtsync.hub.commerce.stock.line_records import LineRecords
from crdtsync.hub.commerce.stock.posted import Posted, PostedLine, document_key, movement_id
from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Finding, Invalid, Reading
from crdtsync.hub.records.ledger_reads import LONG_AGO, folded_times
from crdtsync.hub.records.record import PostedMovement, Record, Source
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.recovery.lost_time import time_of_document
from crdtsync.hub.spec import Movements


class Booking(NamedTuple):
    """Says how one flow books its lines."""

    route: Route
    spec: Movements
    documents: DocumentReader
    locations: LineLocations
    records: LineRecords
    fold_after: float  # s, see `retention.movements`


class NewDocuments:
    """Takes the readings of one flow, until the unit of work is flushed."""

    def __init__(self, work: Work, booking: Booking, readings: Sequence[Reading], *, after: float) -> None:
        """For the documents up to the time `after`, the shortcut only loads the rows."""
        self._work, self._booking, self._flow = work, booking, booking.route.flow
        self._records = work.entity(self._flow.entity)
        self._folded_before = work.clock.time() - booking.fold_after
        self._folded: dict[tuple[str, str], tuple[float, float]] = {}  # by key and location; see `folded_times`
        self._changed_at = work.clock.time() if booking.spec.at else math.inf
        self._documents = {  # by the id of a reading, with the key of its row
            id(reading): (document_key(self._flow, booking.spec, document.id), document)
            for reading in readings
            if (document := self._read(reading)) is not None
        }
        work.preload([row_key for row_key, _ in self._documents.values()])
        keys = {line.key for _, document in self._documents.values() for line in document.lines if line.key}
        self._plain_keys = booking.records.load(work, sorted(keys))
        if after > -math.inf:
            self._documents = {place: found for place, found in self._documents.items() if found[1].time > after}

    def _read(self, reading: Reading) -> Document | None:
        arrival, event = reading.arrival, reading.arrival.event
        if arrival.duplicate or event.error or event.erase:
            return None
        try:
            return self._booking.documents.read(event.data, time_of_document(self._work, reading), empty=event.deleted)
        except Invalid:
            return None

    def take(self, reading: Reading) -> Finding | None:
        """Return None if the document needs more.  Then nothing was done."""
        work, flow, arrival, event = self._work, self._flow, reading.arrival, reading.arrival.event
        if (found := self._documents.pop(id(reading), None)) is None or event.deleted or arrival.trace:
            return None
        row_key, document = found
        if work.cached(row_key) is not None or (flow.where and not self._matches(event.data)):
            return None
        if not (lines := self._lines(document)):
            return None
        source = Source(
            flow.system, 0 if arrival.origin.baseline else arrival.time, event.transaction, arrival.correlation
        )
        posts, names, expanded = [], dict[str, None](), self._records.expanded
        for line in lines:
            if line.amount:
                name, ledger = f"{flow.entity}:{line.key}", self._booking.locations.ledger(line.location)
                posts.append(Post(name, ledger, movement_id(row_key, line.id, 0), line.amount, line.time))
                names[name] = None
                if (record := expanded.get(line.key)) is None:
                    movement = PostedMovement(source, ledger, line.amount, line.time)
                    self._records.moved.setdefault(line.key, []).append(movement)
                else:
                    record.touch(())
                    record.caused_by(arrival, flow.system)
                    record.note_movement(ledger, line.amount, line.time)
        if posts:
            work.posts[row_key] = posts
        work.late[row_key] = Posted(arrival.version, event.current, self._changed_at, lines).row()
        return Finding(arrival, flow, "applied" if names else "unchanged", list(names))

    def _matches(self, data: dict[str, Any]) -> bool:
        try:
            return self._booking.route.mapper.matches(data)
        except Invalid:
            return False

    def _lines(self, document: Document) -> list[PostedLine]:
        """Those that move stock.  Empty unless all of them are plain."""
        lines: dict[tuple[str, str, str], PostedLine] = {}
        locations, at = self._booking.locations, document.time
        for line in document.lines:
            if line.aliases or line.returns or (location := locations.known(line.location)) is None:
                return []
            if line.key is None:
                continue
            if (place := (line.key, line.id, location)) in lines or line.key not in self._plain_keys:
                return []
            if LONG_AGO < at < self._folded_before and self._may_be_folded(line.key, location, at):
                return []
            lines[place] = PostedLine(line.key, line.id, line.amount, at, 0, 0, 0, "", location)
        return list(lines.values())

    def _may_be_folded(self, key: str, location: str, at: float) -> bool:
        if (times := self._folded.get((key, location))) is None:
            record = Record(self._flow.entity, key, read_merged(self._records.rows[key]), self._work.clock)
            times = folded_times(self._work, record, self._booking.locations.ledgers(location))
            self._folded[key, location] = times
        return times[0] < at <= times[1]
