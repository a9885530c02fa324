"""Posts the lines of a document, such as an order, to ledgers.

The hub remembers what each document has posted.  So a later version revises its movements, a line that has vanished
counts as 0, and an earlier version that arrives late changes nothing.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.commerce.stock.accounts import Accounts
from crdtsync.hub.commerce.stock.contested import ContestedDocuments
from crdtsync.hub.commerce.stock.documents import Document, DocumentReader, Line, Return
from crdtsync.hub.commerce.stock.line_locations import LineLocations
from crdtsync.hub.commerce.stock.line_records import LineRecords, is_deleted
from crdtsync.hub.commerce.stock.new_documents import Booking, NewDocuments
from crdtsync.hub.commerce.stock.posted import Lines, Posted, PostedLine, document_key, movement_id
from crdtsync.hub.commerce.stock.receipts import MayBeIncluded, Receipts
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.pages import Arrival, Finding, Invalid, Reading
from crdtsync.hub.records.departures import last_departure, present_key
from crdtsync.hub.records.ledger_reads import counted_at, folded_times, found_at
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.recovery.lost_time import time_of_document, undated_since
from crdtsync.hub.rules.extension import BulkReader
from crdtsync.hub.spec import HubConfig, Movements
from crdtsync.hub.stages.merge.tied_movements import may_be_tied
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL, Time

log = logging.getLogger("crdtsync.hub")

HELD = -1  # in place of the version of a document that only the replay of its dead letter books


class _Wanted(Struct):
    """Says what a line of a document has to add to one ledger."""

    amount: int = 0
    returns: list[Return] = []


Goals = dict[tuple[str, str, str], _Wanted]  # like `Lines`


class _Revision(NamedTuple):
    record: Record
    line: PostedLine  # after it
    difference: int
    at: Time  # when the system has made it


class MovementReader(BulkReader):
    _contested: ContestedDocuments  # of the present page

    def __init__(self, config: HubConfig, route: Route, routes: Sequence[Route], spec: Movements) -> None:
        """`routes` are those of its entity."""
        fold_after, self._system = config.hub.retention.movements, config.systems[route.flow.system]
        self._route, self._flow, self._spec, self._fold_after = route, route.flow, spec, fold_after
        self._is_trashed = expressions.predicate(spec.trashed) if spec.trashed else lambda _: False
        self._documents = DocumentReader(spec, route.mapper)
        self._locations = locations = LineLocations(route.flow, spec, [each.flow for each in routes])
        self._records = LineRecords(route, routes, [spec.field, *map(locations.ledger, locations.all)])
        own = (each for each in routes if each.flow.system == route.flow.system)
        self._accounts = [(each, Accounts(each)) for each in own if each.offers and each.flow.inbound]
        self._booking = Booking(route, spec, self._documents, locations, self._records, fold_after)
        self._receipts = Receipts(route, routes, spec.field, fold_after) if spec.receipts else None

    def begin(self, work: Work, readings: Sequence[Reading]) -> NewDocuments:
        only_loads = self._flow.dry_run or self._spec.receipts
        only_loads = only_loads or any(accounts.are_kept for _, accounts in self._accounts)
        if not (only_loads or self._spec.at):
            only_loads = any(undated_since(work, each) is not None for each in readings)
        self._contested = ContestedDocuments(work, self._route, self._system, self._locations)
        only_loads = only_loads or bool(self._contested.standbys)
        return NewDocuments(work, self._booking, readings, after=math.inf if only_loads else self._contested.until)

    def take(self, work: Work, reading: Reading) -> Finding:
        """Post what has changed.  Raises Invalid."""
        flow, arrival, event = self._flow, reading.arrival, reading.arrival.event
        is_gone = event.deleted and (flow.deletes or not self._is_trashed(event.data))
        if event.erase or (is_gone and not flow.deletes):
            return reading.finding("ignored")
        filtered = not is_gone and not self._route.mapper.matches(event.data)
        try:
            document = self._documents.read(event.data, time_of_document(work, reading), empty=is_gone or filtered)
        except Invalid:
            if filtered:
                return reading.finding("filtered")
            raise
        row_key = document_key(flow, self._spec, document.id)
        posted = None if (row := work.cached(row_key)) is None else Posted.of(row)
        if filtered and posted is None:
            return reading.finding("filtered")
        if is_gone and self._receipts and self._receipts.is_archived(work, posted):
            return reading.finding("ignored")
        if flow.dry_run:
            named = (line for line in document.lines if line.key or line.aliases)
            amounts = ", ".join(f"{line.amount} of {line.key} (line {line.id})" for line in named)
            log.info("%s (dry run) would post %s", flow.name, amounts or "nothing")
            return reading.finding("dry_run")
        if posted is not None and posted.version == HELD and not posted.lines:  # with lines, `_date_receipts` holds it
            posted = None
            if not arrival.origin.attempts:
                self._hold_if_counted(work, row_key, document, 0)
        elif posted is None and not self._spec.at and (since := undated_since(work, reading)) is not None:
            self._hold_if_counted(work, row_key, document, since)
        if posted is not None and (arrival.version, event.current) < (posted.version, posted.current):
            if arrival.version == posted.version:
                self._read_again_if_different(work, document, posted, arrival)
            return reading.finding("unchanged")
        if posted is not None and self._route.exact and not (is_gone or filtered or arrival.origin.attempts):
            self._refuse_reused_id(work, document, posted, arrival)
        if posted is None and self._spec.location and not (flow.backfill or arrival.origin.baseline):
            self._note_unknown_order(work, document)
        records = self._post(work, row_key, document, posted, arrival)
        return reading.finding("applied" if records else "unchanged", records)

    def _hold_if_counted(self, work: Work, row_key: str, document: Document, since: float) -> None:
        """A document from any time after `since` may be part of a count, or not.  Raises Invalid."""
        for line in (each for each in document.lines if each.key and each.amount):
            record = work.record(self._flow.entity, line.key or "")
            for ledger in self._locations.ledgers(self._locations.named(line.location) or ""):
                if record.merged.time_of(ledger) > since and not _has_first_count(work, record, ledger):
                    work.late[row_key] = Posted(HELD, False, math.inf, []).row()
                    raise Invalid(
                        f"The log of {self._flow.system} lacks this document, so the hub cannot tell whether the last "
                        f"count of {record.name} includes it. If it does, drop this letter, and otherwise replay it. "
                        "With `movements.at`, the hub would not have to ask."
                    )

    def _refuse_reused_id(self, work: Work, document: Document, posted: Posted, arrival: Arrival) -> None:
        """A restore sets sequences back, so a new document would pass for the correction of one that it has lost."""
        went_back, booked = (
            work.cached(state.WENT_BACK + self._flow.name),
            [each for each in posted.lines if each.amount],
        )
        if not (went_back and booked) or max(each.time for each in booked) >= went_back:
            return
        is_other = self._differs(work, document, posted, arrival)
        is_later = bool(self._spec.at or arrival.origin.kind == "stream") and document.time > booked[-1].time + 1
        if (is_other or is_later) and (arrival.event.type == "insert" or arrival.origin.kind == "scan"):
            raise Invalid(
                f"{self._flow.system} was restored, and the hub has booked another document with this id. If this one "
                "is new, enter it again and drop this letter. If it corrects the earlier one, replay this letter."
            )

    def _differs(self, work: Work, document: Document, posted: Posted, arrival: Arrival) -> bool:
        wanted = self._wanted(work, document, lines := self._lines_of(work, posted), arrival.time)
        return any(wanted.get(place, _Wanted()).amount != lines[place].amount for place in lines)

    def _read_again_if_different(self, work: Work, document: Document, posted: Posted, arrival: Arrival) -> None:
        """A webhook with the version that a poll has read may be older, or show an edit that has kept the version."""
        flow, ref = self._flow, arrival.event.ref
        if self._differs(work, document, posted, arrival) and ref is not None:
            row_key = f"{state.REREADS}{flow.system}/{state.digest(flow.name, ref)}"
            work.late[row_key] = [flow.name, ref, work.clock.unique_id()]

    def _post(self, work: Work, row_key: str, document: Document, posted: Posted | None, arrival: Arrival) -> list[str]:
        """Returns the names of the records whose lines have changed."""
        if posted is not None and arrival.version == posted.version and _may_keep_date(document, posted, arrival.time):
            # An edit that has kept the document's version has kept its time too, though it may follow a count.
            arrival = replace(arrival, time=max(arrival.time, arrival.origin.received))
        lines = self._lines_of(work, posted)
        wanted = self._wanted(work, document, lines, arrival.time if posted else document.time)
        self._date_receipts(work, row_key, lines, wanted, posted, arrival)
        earlier, revisions = dict(lines), list[_Revision]()
        for place, line in list(lines.items()):
            goal = wanted.get(place, _Wanted())
            if goal.returns and not line.was_posted:
                if posted is not None:  # it has taken effect since the hub last read it
                    line = replace(line, time=max(line.time, document.time))
                found = self._with_returns(work, line, goal, arrival.time)
            else:
                if posted is not None and goal.amount and not (line.was_posted or self._receipts):
                    line = replace(line, time=arrival.time)  # it takes effect only now
                found = self._with_earlier_returns(work, line, goal, arrival.time)
            lines[place] = found[-1].line if found else line
            revisions += found
            if posted is not None and line.was_posted and not found:
                self._review_tie(work, line, posted, arrival)
            if not (found or line.amount) and (posted is None or arrival.version != posted.version):
                self._note_empty_line(work, line, arrival.time)
        # Only now, since any line may be refused.
        is_corrected = self._contested.review(row_key, document.time, earlier, arrival, partial(self._lines_of, work))
        for revision in revisions:
            if not is_deleted(revision.record):
                self._book(work, row_key, revision, arrival, is_new=posted is None)
        version, current = arrival.version, arrival.event.current
        if posted is None or revisions or is_corrected or (version, current) != (posted.version, posted.current):
            # Without `at`, only this row shows that a document is an old one, so it is kept for ever.
            changed_at = work.clock.time() if self._spec.at else math.inf
            if posted is not None and not revisions and version == posted.version:
                changed_at = posted.changed_at
            work.late[row_key] = Posted(version, current, changed_at, list(lines.values())).row()
            self._contested.note_lines(row_key, changed_at, lines.values())
        return list(dict.fromkeys(revision.record.name for revision in revisions))

    def _date_receipts(
        self, work: Work, row_key: str, lines: Lines, wanted: Goals, posted: Posted | None, arrival: Arrival
    ) -> None:
        """Date the `lines` that are about to be booked for the first time.  Raises Invalid."""
        if self._receipts is None:
            return
        entered = min((line.time for line in lines.values()), default=arrival.time)
        if posted is None:  # if it is refused, a correction still has to know when it was entered
            work.late[row_key] = Posted(arrival.version, False, math.inf, list(lines.values())).row()
        is_confirmed = posted is not None and posted.version == HELD and arrival.origin.attempts > 0
        undated = list(lines.values())
        try:
            for place in (place for place, goal in wanted.items() if goal.amount and not lines[place].was_posted):
                record = work.record(self._flow.entity, place[0])
                time = self._receipts.time_for(work, record, entered, is_confirmed=is_confirmed)
                lines[place] = replace(lines[place], time=time)
        except MayBeIncluded:
            work.late[row_key] = Posted(HELD, False, math.inf, undated).row()
            raise

    def _note_unknown_order(self, work: Work, document: Document) -> None:
        for accounts in (each for _, each in self._accounts if each.are_kept):
            for line in document.lines:
                if key := self._records.holder(work, line) or line.key:
                    accounts.note_unknown_order(work, work.record(self._flow.entity, key), document.time)

    def _review_tie(self, work: Work, line: PostedLine, posted: Posted, arrival: Arrival) -> None:
        """A failure between a post and the merge loses the question about a movement in the second of a count."""
        record, ledger = work.record(self._flow.entity, line.key), self._locations.ledger(line.location)
        counted = record.merged.time_of(ledger)
        is_tied = counted // 1 == line.time // 1 and may_be_tied(line.time, counted)
        if is_tied and counted < posted.changed_at < math.inf and not is_deleted(record):
            record.touch(())
            record.caused_by(arrival, self._flow.system)
            record.note_movement(ledger, 0, line.time)

    def _note_empty_line(self, work: Work, line: PostedLine, at: Time) -> None:
        """It may have been sold and cancelled since the hub last looked."""
        for _, accounts in self._accounts:
            if accounts.are_kept:
                accounts.note_empty_line(work, work.record(self._flow.entity, line.key), at)

    def _book(self, work: Work, row_key: str, revision: _Revision, arrival: Arrival, *, is_new: bool) -> None:
        """`is_new`: the document is, so its movements have their own times.  A revision may be of any age."""
        record, line, difference, made_at = revision
        id, ledger = movement_id(row_key, line.id, line.revision), self._locations.ledger(line.location)
        post = Post(record.name, ledger, id, line.amount - line.amount_before, line.time)
        if self._accounts:
            since, at = (line.time, line.time) if is_new else (-math.inf, made_at)
            post.book = partial(self._book_in_accounts, work, record, ledger, difference, since, at)
        work.posts.setdefault(row_key, []).append(post)
        record.touch(())
        record.caused_by(arrival, self._flow.system)
        record.note_movement(ledger, difference, line.time)

    def _book_in_accounts(
        self, work: Work, record: Record, ledger: str, amount: int, since: Time, at: Time
    ) -> dict[str, Any]:
        """The system has moved its own level by this, so it must not be written there."""
        rows: dict[str, Any] = {}
        for route, accounts in self._accounts:
            for name, offer in route.offers.items():
                if ledger in offer.ledgers and accounts.are_kept:
                    rows |= accounts.book(work, record, name, amount, since, at)
        return rows

    # -- from the document's lines to ledgers

    def _lines_of(self, work: Work, posted: Posted | None) -> Lines:
        lines, first = Lines(), self._locations.first
        for stored in posted.lines if posted else ():
            line = self._followed(work, stored)
            lines[line.key, line.id, line.location or first] = line
        return lines

    def _followed(self, work: Work, line: PostedLine) -> PostedLine:
        """A line under the key that its record has now."""
        key = present_key(work, self._flow.entity, line.key, line.since)
        if key == line.key:
            return line
        return replace(line, key=key, since=last_departure(work, self._flow.entity, key), named=line.named or line.key)

    def _wanted(self, work: Work, document: Document, lines: Lines, when: Time) -> Goals:
        """A document's amounts by the keys that their records have now.  New lines are added to `lines`."""
        wanted, unplaced, names = Goals(), Goals(), {}
        first = self._locations.first
        for line, key, named in self._keyed(work, document, lines, when):
            location, names[key, line.id] = self._locations.named(line.location), named
            if location and (old := lines.get((key, line.id, first))) and not old.location:
                # It is from before the ledger had locations, and their counts have its goods.  So it does not move.
                if old.was_posted:
                    location = first
                elif location != first and self._locations.are_mirrored:  # the hub did not follow that one then
                    continue
            goal = (unplaced if location is None else wanted).setdefault((key, line.id, location or ""), _Wanted())
            goal.amount += line.amount
            goal.returns += line.returns
        for (key, id, _), goal in unplaced.items():
            self._place(work.record(self._flow.entity, key), id, goal, lines, wanted)
        for place in wanted:
            key, id, location = place
            if (known := lines.get(place)) is None:
                since = last_departure(work, self._flow.entity, key)
                known = PostedLine(key, id, 0, when, since=since, location=location)
            lines[place] = replace(known, named=names[key, id])
        return wanted

    def _place(self, record: Record, id: str, goal: _Wanted, lines: Lines, wanted: Goals) -> None:
        """Add a line that names no location to `wanted`.  One with returns is not split."""
        places = ((record.key, id, location) for location in self._locations.all)
        booked = {place[2]: lines[place].amount for place in places if place in lines and place not in wanted}
        if goal.returns and not booked:
            sold = goal.amount - sum(each.units for each in goal.returns)
            parts = {next(iter(self._locations.spread(record, sold, {}))): goal.amount}
        else:
            parts = self._locations.spread(record, goal.amount, booked)
        for location, amount in parts.items():
            part = wanted.setdefault((record.key, id, location), _Wanted())
            part.amount += amount
            part.returns += [] if booked else goal.returns

    def _keyed(self, work: Work, document: Document, lines: Lines, when: Time) -> Iterator[tuple[Line, str, str]]:
        """The lines that move stock, each with its record's key, and with its own if a rename has replaced that."""
        earlier = {(line.named or line.key, line.id): line.key for line in lines.values()}
        booked = _booked_keys(document, lines) if self._spec.record and lines else {}
        for line in document.lines:
            if self._locations.is_ignored(line.location):
                continue
            if key := self._booked_key(work, line, booked, lines, when) or self._records.holder(work, line):
                yield line, key, ""
            elif line.key is not None:  # a line without a product, such as a fee, moves no stock
                key = earlier.get((line.key, line.id)) or self._records.named(work, line.key, when)
                yield line, key, "" if key == line.key else line.key

    def _booked_key(self, work: Work, line: Line, booked: dict[str, str], lines: Lines, when: Time) -> str | None:
        """The record of a line that has been booked, whichever key the document gives it now."""
        key = booked.get(line.id)
        if key is None or (key != line.key and self._records.has_other_product(work, line, key)):
            return None
        if not is_deleted(work.record(self._flow.entity, key)):
            return key
        # As after a change of key that could be no rename.
        successor = self._records.holder(work, line) or (line.key and self._records.named(work, line.key, when))
        if not successor or any(place[:2] == (successor, line.id) for place in lines):
            return key
        since, booked[line.id] = last_departure(work, self._flow.entity, successor), successor
        for place in [place for place in lines if place[:2] == (key, line.id)]:
            lines[successor, line.id, place[2]] = replace(lines.pop(place), key=successor, since=since)
        return successor

    # -- from amounts to movements

    def _revisions(self, work: Work, line: PostedLine, goal: _Wanted, when: float) -> list[_Revision]:
        """Return None if the line has that amount already.

        A change is a movement of its own if a count lies before it or in its second.  So is a line's first return,
        since that count may be read later.  Other changes revise the movement, which two nodes cannot double.
        """
        if (amount := goal.amount) == line.amount:
            return []
        record = work.record(self._flow.entity, line.key)
        is_first_return = not line.revision and line.time <= when and (not amount or bool(goal.returns))
        is_later_event = line.was_posted and not self._receipts  # as opposed to the correction of a mistake
        if is_later_event and (is_first_return or self._follows_count(work, record, line, when)):
            return [_Revision(record, _next_revision(line, amount, when), amount - line.amount, when)]
        if self._may_be_folded(work, record, line.location, line.time):
            raise Invalid(
                f"The movement of {record.name} is older than retention.movements, so it may have been counted "
                "already. Check the stock, correct it with a count, and drop this dead letter."
            )
        return [_Revision(record, replace(line, amount=amount), amount - line.amount, when)]

    def _with_returns(self, work: Work, line: PostedLine, goal: _Wanted, when: float) -> list[_Revision]:
        """A new line's sale has its time and each return its own, since a count may lie between them."""
        record = work.record(self._flow.entity, line.key)
        returns = [
            each
            for each in sorted(goal.returns)
            if each.units and each.time >= line.time and not self._may_be_folded(work, record, line.location, each.time)
        ]
        if not returns:
            return self._revisions(work, line, goal, when)
        line = replace(line, amount=goal.amount - sum(each.units for each in returns))
        revisions = [_Revision(record, line, line.amount, line.time)]
        for each in returns:
            line = _next_revision(line, line.amount + each.units, each.time)
            revisions.append(_Revision(record, line, each.units, each.time))
        return revisions

    def _with_earlier_returns(self, work: Work, line: PostedLine, goal: _Wanted, when: float) -> list[_Revision]:
        """Book each new return at its own time, since a count may lie between it and the document's last change."""
        unbooked = [each for each in sorted(goal.returns) if not line.revision or each.time // 1 > line.time // 1]
        if sum(each.units for each in unbooked) > goal.amount - line.amount:  # some are part of the amount already
            unbooked = []
        revisions: list[_Revision] = []
        for each in unbooked:
            if each.time // 1 < when // 1:
                revisions += self._revisions(work, line, _Wanted(line.amount + each.units, [each]), each.time)
                line = revisions[-1].line if revisions else line
        return revisions + self._revisions(work, line, goal, when)

    def _follows_count(self, work: Work, record: Record, line: PostedLine, when: float) -> bool:
        counted = counted_at(work, record, self._locations.ledgers(line.location))
        return line.time <= counted and (counted < when or counted // 1 == when)

    def _may_be_folded(self, work: Work, record: Record, location: str, at: Time) -> bool:
        if at >= work.clock.time() - self._fold_after:
            return False
        after, until = folded_times(work, record, self._locations.ledgers(location))
        return after < at <= until


def _has_first_count(work: Work, record: Record, ledger: str) -> bool:
    """Whether the ledger's count is still the level from which it has started."""
    links = work.entity(record.entity).layout.links
    counter = record.merged.winners[ledger].system
    edits = (work.link(record, prefix).edits.get(ledger) for prefix, link in links.items() if link.system == counter)
    return found_at(record, [ledger]) > 0 or any(edit and edit.time == INITIAL for edit in edits)


def _may_keep_date(document: Document, posted: Posted, date: Time) -> bool:
    """False for a payment, a cancellation and a return.  Each gives an order a new date, if in the same second."""
    before, after = ([line.amount for line in lines] for lines in (posted.lines, document.lines))
    returned = sum(each.units for line in document.lines for each in line.returns if each.time >= date)
    return any(before) and any(after) and not (returned and returned == sum(after) - sum(before))


def _next_revision(line: PostedLine, amount: int, when: float) -> PostedLine:
    return replace(line, amount=amount, time=when, revision=line.revision + 1, amount_before=line.amount)


def _booked_keys(document: Document, lines: Lines) -> dict[str, str]:
    """Return, by the id of a line, the key on which it is booked.  An id of several products is left out."""
    booked: dict[str, set[str]] = {}
    named: dict[str, set[str | None]] = {}
    for line in lines.values():
        if line.id and line.amount:
            booked.setdefault(line.id, set()).add(line.key)
    for each in document.lines:
        named.setdefault(each.id, set()).add(each.key)
    return {id: keys.pop() for id, keys in booked.items() if len(keys) == 1 and len(named.get(id, ())) == 1}
