"""Posts the lines of a document, such as an order, to ledgers.

The hub remembers what each document has posted.  So a later version revises its movements, a line that has vanished
counts as 0, and an earlier version that arrives late changes nothing.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from crdtsync.hub import expressions, state
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.expressions import MISSING
from crdtsync.hub.links.edit import Time, Version
from crdtsync.hub.mapping.values import converter, to_datetime
from crdtsync.hub.pages import Arrival, Finding, Invalid, Reading
from crdtsync.hub.records.departures import key_at, last_departure, present_key
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.spec import Field, Movements

log = logging.getLogger("crdtsync.hub")

LONG_AGO = 1.0  # the time of a document without one that was there before the hub: any count includes it
AMOUNT_MAX = 1 << 53
_integer = converter(Field(merge="ledger"))

Amounts = dict[tuple[str, str], int]  # by the key of the record and the id of the line


class Document(Struct):
    """A document as an event has it."""

    id: str
    time: Time  # of its movements
    amounts: Amounts


class PostedLine(Struct, array_like=True):
    """A line that changes after a count starts a new revision, because the count has superseded its movement."""

    key: str
    id: str
    amount: int
    time: Time
    revision: int = 0
    amount_before: int = 0  # this revision
    # Only where records have been renamed.
    since: int = 0  # the version with which the last earlier record has left `key`
    named: str = ""  # the key in the document, if that is another

    def row(self) -> tuple[Any, ...]:
        """A hub of format 1 refuses the last two fields."""
        return astuple(self) if self.since or self.named else astuple(self)[:-2]


class Posted(Struct, array_like=True):
    """What a document has posted.  It is stored as a list of these fields, so only append."""

    version: Version
    current: bool
    changed_at: float  # retention goes by it
    lines: list[PostedLine]

    @classmethod
    def of(cls, row: list[Any]) -> Posted:
        version, current, changed_at, lines = row
        return cls(version, current, changed_at, [PostedLine(*line) for line in lines])

    def row(self) -> list[Any]:
        return [self.version, self.current, self.changed_at, [line.row() for line in self.lines]]


class MovementReader:
    def __init__(self, route: Route, routes: Sequence[Route], spec: Movements, fold_after: float) -> None:
        """`routes` are those of all flows."""
        same = [
            each for each in routes if (each.flow.system, each.flow.entity) == (route.flow.system, route.flow.entity)
        ]
        self._products = [each for each in same if not each.flow.movements]  # how the system has the records
        self._route, self._flow, self._spec, self._fold_after = route, route.flow, spec, fold_after
        paths = (spec.document, spec.lines or "@", spec.id, spec.amount, spec.at or "`null`")
        self._document, self._lines, self._id, self._amount, self._at = map(expressions.getter, paths)

    def take(self, work: Work, reading: Reading) -> Finding:
        """Post what has changed.  Raises Invalid."""
        flow, arrival, event = self._flow, reading.arrival, reading.arrival.event
        if event.erase or (event.deleted and not flow.deletes):
            return reading.finding("ignored")
        filtered = not event.deleted and not self._route.mapper.matches(event.data)
        undated = arrival.origin.baseline and flow.name in arrival.origin.filling and event.time is None
        try:
            document = self._read(event, LONG_AGO if undated else arrival.time, empty=event.deleted or filtered)
        except Invalid:
            if filtered:
                return reading.finding("filtered")
            raise
        row_key = state.DOCUMENTS + state.digest(flow.entity, flow.link, self._spec.field, document.id)
        posted = None if (row := work.get(row_key)) is None else Posted.of(row)
        if filtered and posted is None:
            return reading.finding("filtered")
        if flow.dry_run:
            log.info("%s (dry run) would post %s", flow.name, document.amounts)
            return reading.finding("dry_run")
        if posted is not None and (arrival.version, event.current) < (posted.version, posted.current):
            return reading.finding("unchanged")
        records = self._post(work, row_key, document, posted, arrival)
        return reading.finding("applied" if records else "unchanged", records)

    def _read(self, event: Event, when: float, *, empty: bool) -> Document:
        """`when` dates a document that has no time of its own.  Raises Invalid."""
        try:
            id, at = self._document(event.data), self._at(event.data)
            if id in (MISSING, None, ""):
                raise ValueError(f"`{self._spec.document}`, which identifies it, is missing")
            amounts = {} if empty else self._amounts(self._lines(event.data))
            return Document(str(id), when if at in (MISSING, None, "") else to_datetime(at).timestamp(), amounts)
        except (ValueError, TypeError) as error:
            raise Invalid(f"The document's movements cannot be read: {error!s:.200}.") from None

    def _amounts(self, lines: Any) -> Amounts:
        spec, amounts = self._spec, Amounts()
        if not isinstance(lines := [lines] if isinstance(lines, dict) else lines, list):
            raise ValueError(f"`{spec.lines}` is not a list of lines")
        for number, line in enumerate(lines, 1):
            if not isinstance(line, dict):
                raise ValueError(f"line {number} is not an object")
            key, id, amount = self._route.mapper.key(line), self._id(line), self._amount(line)
            if amount is MISSING or (amount := _integer(amount)) is None or abs(amount) > AMOUNT_MAX:
                raise ValueError(f"line {number} has no usable `{spec.amount}`")
            if key is None and not spec.lines:
                raise ValueError(f"its key `{self._flow.key}` is missing")
            if key is not None:  # a line without a product, such as a fee, moves no stock
                place = (key, "" if id in (MISSING, None) else str(id))
                amounts[place] = amounts.get(place, 0) + spec.sign * amount
        return amounts

    def _post(self, work: Work, row_key: str, document: Document, posted: Posted | None, arrival: Arrival) -> list[str]:
        """Returns the names of the records whose lines have changed."""
        lines = {
            (line.key, line.id): line
            for each in (posted.lines if posted else ())
            for line in [self._followed(work, each)]
        }
        amounts = self._by_present_key(work, document.amounts, lines, arrival.time if posted else document.time)
        revised = []
        for (key, id), line in list(lines.items()):
            if (amount := amounts.get((key, id), 0)) != line.amount:
                record = work.record(self._flow.entity, key)
                lines[key, id] = self._revised(work, record, line, amount, arrival.time)
                revised.append((record, lines[key, id], amount - line.amount))
        for record, line, difference in revised:  # only now, since any line may be refused
            if not _is_deleted(record):
                id = state.digest(row_key, line.id, line.revision)[:24]
                post = Post(record.name, self._spec.field, id, line.amount - line.amount_before, line.time)
                work.posts.setdefault(row_key, []).append(post)
                record.touch(())
                record.caused_by(arrival, self._flow.system)
                record.note_movement(self._spec.field, difference, line.time)
        version, current = arrival.version, arrival.event.current
        if posted is None or revised or (version, current) != (posted.version, posted.current):
            # Without `at`, only this row shows that a document is an old one, so it is kept for ever.
            changed_at = time.time() if self._spec.at else math.inf
            work.late[row_key] = Posted(version, current, changed_at, list(lines.values())).row()
        return list(dict.fromkeys(record.name for record, _, _ in revised))

    def _followed(self, work: Work, line: PostedLine) -> PostedLine:
        """A line under the key that its record has now."""
        key = present_key(work, self._flow.entity, line.key, line.since)
        if key == line.key:
            return line
        return replace(line, key=key, since=last_departure(work, self._flow.entity, key), named=line.named or line.key)

    def _by_present_key(
        self, work: Work, named: Amounts, lines: dict[tuple[str, str], PostedLine], when: Time
    ) -> Amounts:
        """A document's amounts by the keys that their records have now.  New lines are added to `lines`."""
        earlier, amounts = {(line.named or line.key, line.id): line.key for line in lines.values()}, Amounts()
        for (name, id), amount in named.items():
            key = earlier.get((name, id)) or self._record_named(work, name, when)
            line = lines.get((key, id)) or PostedLine(
                key, id, 0, when, since=last_departure(work, self._flow.entity, key)
            )
            lines[key, id] = replace(line, named="" if name == key else name)
            amounts[key, id] = amounts.get((key, id), 0) + amount
        return amounts

    def _record_named(self, work: Work, name: str, when: Time) -> str:
        """The present key of the record that the system meant by a key at some time."""
        for route in self._products:
            name = Spellings(work, route).key_of(name)
            if records := Places(work, route).get(name).records:
                return records[-1]
        return key_at(work, self._flow.entity, name, when)

    def _revised(self, work: Work, record: Record, line: PostedLine, amount: int, when: float) -> PostedLine:
        was_posted = bool(line.amount or line.revision)
        folded = line.time < time.time() - self._fold_after
        if was_posted or folded:
            counted = work.state.bucket.map(record.name).ledger(self._spec.field).counted_at
            counted_at = counted.timestamp() if counted else 0
            if was_posted and line.time <= counted_at < when:
                return replace(line, amount=amount, time=when, revision=line.revision + 1, amount_before=line.amount)
            if folded and max(record.merged.time_of(self._spec.field), LONG_AGO) < line.time <= counted_at:
                raise Invalid(
                    f"The movement of {record.name} is older than retention.movements, so it may have been counted "
                    "already. Check the stock, correct it with a count, and drop this dead letter."
                )
        return replace(line, amount=amount)


def _is_deleted(record: Record) -> bool:
    if is_parking_key(record.key):
        return record.merged.moved is None
    return bool(record.merged.version) and not record.merged.exists
