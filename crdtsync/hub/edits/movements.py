"""Posts the lines of a document, such as an order, to ledgers.

The hub remembers what each document has posted.  So a later version revises its movements, a line that has vanished
counts as 0, and an earlier version that arrives late changes nothing.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub import expressions, state
from crdtsync.hub.config.routes import Route
from crdtsync.hub.edits.documents import Document, DocumentReader, Line, Return
from crdtsync.hub.edits.line_records import LineRecords, is_deleted
from crdtsync.hub.links.edit import Time
from crdtsync.hub.pages import Arrival, Finding, Invalid, Reading
from crdtsync.hub.records.departures import last_departure, present_key
from crdtsync.hub.records.posted import REREADS, Posted, PostedLine
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.spec import Movements

__all__ = ["MovementReader", "Posted"]

log = logging.getLogger("crdtsync.hub")

LONG_AGO = 1.0  # the time of a document without one that was there before the hub: any count includes it

Lines = dict[tuple[str, str], PostedLine]  # by the key of the record and the id of the line


class _Wanted(Struct):
    """What a line of a document has to add to one record."""

    amount: int = 0
    returns: list[Return] = []


class _Revision(NamedTuple):
    record: Record
    line: PostedLine  # after it
    difference: int


class MovementReader:
    def __init__(self, route: Route, routes: Sequence[Route], spec: Movements, fold_after: float) -> None:
        """`routes` are those of all flows."""
        self._route, self._flow, self._spec, self._fold_after = route, route.flow, spec, fold_after
        self._is_trashed = expressions.predicate(spec.trashed) if spec.trashed else lambda _: False
        self._documents = DocumentReader(spec, route.mapper)
        self._records = LineRecords(route, routes, [spec.field])

    def take(self, work: Work, reading: Reading) -> Finding:
        """Post what has changed.  Raises Invalid."""
        flow, arrival, event = self._flow, reading.arrival, reading.arrival.event
        is_gone = event.deleted and (flow.deletes or not self._is_trashed(event.data))
        if event.erase or (is_gone and not flow.deletes):
            return reading.finding("ignored")
        filtered = not is_gone and not self._route.mapper.matches(event.data)
        undated = arrival.origin.baseline and flow.name in arrival.origin.filling and event.time is None
        try:
            when = LONG_AGO if undated else arrival.time
            document = self._documents.read(event.data, when, empty=is_gone or filtered)
        except Invalid:
            if filtered:
                return reading.finding("filtered")
            raise
        row_key = state.DOCUMENTS + state.digest(flow.entity, flow.link, self._spec.field, document.id)
        posted = None if (row := work.get(row_key)) is None else Posted.of(row)
        if filtered and posted is None:
            return reading.finding("filtered")
        if flow.dry_run:
            amounts = {(line.key, line.id): line.amount for line in document.lines if line.key or line.aliases}
            log.info("%s (dry run) would post %s", flow.name, amounts)
            return reading.finding("dry_run")
        if posted is not None and (arrival.version, event.current) < (posted.version, posted.current):
            if arrival.version == posted.version:
                self._read_again_if_different(work, document, posted, arrival)
            return reading.finding("unchanged")
        records = self._post(work, row_key, document, posted, arrival)
        return reading.finding("applied" if records else "unchanged", records)

    def _read_again_if_different(self, work: Work, document: Document, posted: Posted, arrival: Arrival) -> None:
        """A webhook with the version that a poll has read may be older, or show an edit that has kept the version."""
        flow, ref, lines = self._flow, arrival.event.ref, self._lines_of(work, posted)
        wanted = self._wanted(work, document, lines, arrival.time)
        if ref is not None and any(wanted.get(place, _Wanted()).amount != lines[place].amount for place in lines):
            row_key = f"{REREADS}{flow.system}/{state.digest(flow.name, ref)}"
            work.late[row_key] = [flow.name, ref, state.unique_id()]

    def _post(self, work: Work, row_key: str, document: Document, posted: Posted | None, arrival: Arrival) -> list[str]:
        """Returns the names of the records whose lines have changed."""
        lines = self._lines_of(work, posted)
        wanted = self._wanted(work, document, lines, arrival.time if posted else document.time)
        revisions: list[_Revision] = []
        for place, line in list(lines.items()):
            goal = wanted.get(place, _Wanted())
            if posted is None and goal.returns:
                found = self._with_returns(work, line, goal, arrival.time)
            else:
                found = self._revisions(work, line, goal.amount, arrival.time)
            lines[place] = found[-1].line if found else line
            revisions += found
        for revision in revisions:  # only now, since any line may be refused
            if not is_deleted(revision.record):
                self._book(work, row_key, revision, arrival)
        version, current = arrival.version, arrival.event.current
        if posted is None or revisions or (version, current) != (posted.version, posted.current):
            # Without `at`, only this row shows that a document is an old one, so it is kept for ever.
            changed_at = time.time() if self._spec.at else math.inf
            work.late[row_key] = Posted(version, current, changed_at, list(lines.values())).row()
        return list(dict.fromkeys(revision.record.name for revision in revisions))

    def _book(self, work: Work, row_key: str, revision: _Revision, arrival: Arrival) -> None:
        record, line, difference = revision
        id = state.digest(row_key, line.id, line.revision)[:24]
        post = Post(record.name, self._spec.field, id, line.amount - line.amount_before, line.time)
        work.posts.setdefault(row_key, []).append(post)
        record.touch(())
        record.caused_by(arrival, self._flow.system)
        record.note_movement(self._spec.field, difference, line.time)

    # -- from the document's lines to records

    def _lines_of(self, work: Work, posted: Posted | None) -> Lines:
        followed = (self._followed(work, line) for line in (posted.lines if posted else ()))
        return {(line.key, line.id): line for line in followed}

    def _followed(self, work: Work, line: PostedLine) -> PostedLine:
        """A line under the key that its record has now."""
        key = present_key(work, self._flow.entity, line.key, line.since)
        if key == line.key:
            return line
        return replace(line, key=key, since=last_departure(work, self._flow.entity, key), named=line.named or line.key)

    def _wanted(self, work: Work, document: Document, lines: Lines, when: Time) -> dict[tuple[str, str], _Wanted]:
        """A document's amounts by the keys that their records have now.  New lines are added to `lines`."""
        earlier = {(line.named or line.key, line.id): line.key for line in lines.values()}
        booked = _booked_keys(document, lines) if self._spec.record and lines else {}
        wanted: dict[tuple[str, str], _Wanted] = {}
        for line in document.lines:
            key = self._booked_key(work, line, booked, lines, when) or self._records.holder(work, line)
            named = ""
            if key is None and line.key is not None:
                key = earlier.get((line.key, line.id)) or self._records.named(work, line.key, when)
                named = "" if key == line.key else line.key
            if key is None:  # a line without a product, such as a fee, moves no stock
                continue
            known = lines.get((key, line.id))
            since = last_departure(work, self._flow.entity, key) if known is None else known.since
            lines[key, line.id] = replace(known or PostedLine(key, line.id, 0, when), since=since, named=named)
            goal = wanted.setdefault((key, line.id), _Wanted())
            goal.amount += line.amount
            goal.returns += line.returns
        return wanted

    def _booked_key(self, work: Work, line: Line, booked: dict[str, str], lines: Lines, when: Time) -> str | None:
        """The record of a line that has been booked, whichever key the document gives it now."""
        key = booked.get(line.id)
        if key is None or self._records.has_other_product(work, line, key):
            return None
        if is_deleted(work.record(self._flow.entity, key)):  # as after a change of key that could be no rename
            successor = self._records.holder(work, line) or (line.key and self._records.named(work, line.key, when))
            if successor and (successor, line.id) not in lines:
                since = last_departure(work, self._flow.entity, successor)
                lines[successor, line.id] = replace(lines.pop((key, line.id)), key=successor, since=since)
                key = booked[line.id] = successor
        return key

    # -- from amounts to movements

    def _revisions(self, work: Work, line: PostedLine, amount: int, when: float) -> list[_Revision]:
        """None if the line has that amount already."""
        if amount == line.amount:
            return []
        record = work.record(self._flow.entity, line.key)
        if line.was_posted and line.time <= self._counted_at(work, record) < when:
            return [_Revision(record, _next_revision(line, amount, when), amount - line.amount)]
        if self._may_be_folded(work, record, line.time):
            raise Invalid(
                f"The movement of {record.name} is older than retention.movements, so it may have been counted "
                "already. Check the stock, correct it with a count, and drop this dead letter."
            )
        return [_Revision(record, replace(line, amount=amount), amount - line.amount)]

    def _with_returns(self, work: Work, line: PostedLine, goal: _Wanted, when: float) -> list[_Revision]:
        """For a new document: the sale at its time and each return at its own, since a count may lie between them."""
        record = work.record(self._flow.entity, line.key)
        returns = [
            each
            for each in sorted(goal.returns)
            if each.units and each.time > line.time and not self._may_be_folded(work, record, each.time)
        ]
        if not returns:
            return self._revisions(work, line, goal.amount, when)
        line = replace(line, amount=goal.amount - sum(each.units for each in returns))
        revisions = [_Revision(record, line, line.amount)]
        for each in returns:
            line = _next_revision(line, line.amount + each.units, each.time)
            revisions.append(_Revision(record, line, each.units))
        return revisions

    def _may_be_folded(self, work: Work, record: Record, at: Time) -> bool:
        """Whether a movement of this time may be part of the count that retention has made."""
        if at >= time.time() - self._fold_after:
            return False
        return max(record.merged.time_of(self._spec.field), LONG_AGO) < at <= self._counted_at(work, record)

    def _counted_at(self, work: Work, record: Record) -> float:
        counted = work.state.bucket.map(record.name).ledger(self._spec.field).counted_at
        return counted.timestamp() if counted else 0


def _next_revision(line: PostedLine, amount: int, when: float) -> PostedLine:
    return replace(line, amount=amount, time=when, revision=line.revision + 1, amount_before=line.amount)


def _booked_keys(document: Document, lines: Lines) -> dict[str, str]:
    """By the id of a line, the key on which it is booked.  An id that stands for several products is left out."""
    booked: dict[str, set[str]] = {}
    named: dict[str, set[str | None]] = {}
    for line in lines.values():
        if line.id and line.amount:
            booked.setdefault(line.id, set()).add(line.key)
    for each in document.lines:
        named.setdefault(each.id, set()).add(each.key)
    return {id: keys.pop() for id, keys in booked.items() if len(keys) == 1 and len(named.get(id, ())) == 1}
