"""Takes one reading of a flow: finds its records, and makes a snapshot of each.

1. `keys.py` finds the records that the event is about, and renames one whose row has another key.
2. A row that the flow leaves out withdraws its record; see `filters.py`.
3. Any other row becomes a snapshot, which has its values in their stored form.  `refusals.py` checks it.
4. `finder.py` compares the snapshot with the record's link, and hands the edits to the merge.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Finding, Invalid, Origin, Outcome, Reading
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.detail_keys import locate_detail, owner_of
from crdtsync.hub.stages.edits.filters import Filter
from crdtsync.hub.stages.edits.finder import EditFinder, Finder
from crdtsync.hub.stages.edits.key_changes import KeyChanges, Located
from crdtsync.hub.stages.edits.keys import KeyReader
from crdtsync.hub.stages.edits.overlaps import Overlaps
from crdtsync.hub.stages.edits.refusals import Refusals
from crdtsync.hub.stages.edits.returning_fields import formerly_mapped
from crdtsync.hub.stages.edits.settled import SettledEdits
from crdtsync.hub.store import former_keys
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.observation import observe
from crdtsync.hub.store.logs import queues

if TYPE_CHECKING:
    from crdtsync.hub._native import SettledReader

JOINED_BYTES_MAX = 100_000  # of the records that change their keys in one batch of the store


class RecordReader:
    """Reads the records of one flow."""

    def __init__(self, route: Route, routes: Sequence[Route], validator: Validator, filter: Filter) -> None:
        """`routes` are those of the flow's entity."""
        self.route, self._validator, self._filter = route, validator, filter
        self._flow, self._overlaps, self._key_changes = route.flow, Overlaps(route), KeyChanges(route, routes)
        self._keys, self._owner = KeyReader(route, self._key_changes, self._overlaps), owner_of(route, routes)
        self._refusals = Refusals(route, validator, lists_records=filter.lists_records)
        self.finder, self.settled = EditFinder(route, routes), SettledEdits(route, validator)
        self._merges_each_event = any(each.flow.deliver == "changes" or each.flow.starts_sagas for each in routes)

    def take(self, work: Work, reading: Reading, finder: Finder | None = None) -> Finding:
        """Give the reading's records its edits, which `finder` finds if it is given.  It may commit the unit of work.

        Raises Invalid, and has then found no edit, except a rename.
        """
        if self.route.share and reading.key and not self.route.share.has(reading.key):  # a letter that was edited
            raise Invalid(f"The key {reading.key!r} belongs to another partition. Change the row in its system again.")
        if reading.filtered and self._filter.is_stranger(work, reading) and self._keys.is_ordinary(work, reading):
            return reading.finding("filtered")
        if self._merges_each_event and self._follows_unmerged_edit(work, reading):
            work.flush()
        return self._take(work, reading, self._locate(work, reading), finder)

    def take_key_changes(self, work: Work, readings: Sequence[Reading]) -> list[Finding]:
        """`take` some of the first readings, whose changes of keys can be committed together.  There may be none."""
        if len(joined := self._joinable(work, readings)) < 2:
            return []
        self._key_changes.begin_joined(work, [key for each in joined for key in (each.old_key, each.key) if key])
        found: list[Located] = []
        with suppress(Invalid):  # `take` raises it again
            for reading in joined:
                found.append(self._locate(work, reading))
                if not work.is_joining_steps or found[-1].keys != [reading.key] or found[-1].replaced:
                    break
                self._key_changes.note_arrival(work, found[-1].keys[0], reading.arrival)  # or it is stored again
        work.flush()
        work.entity(self._flow.entity).load(key for located in found for key in located.keys)
        findings = []
        for reading, located in zip(joined, found, strict=False):
            try:
                findings.append(self._take(work, reading, located, None))
            except Invalid as error:
                findings.append(reading.finding("quarantined", [], error))
        return findings

    def _joinable(self, work: Work, readings: Sequence[Reading]) -> list[Reading]:
        """Return the first readings, as far as each only moves a row between two keys that no other of them has."""
        records, joined, keys, size = work.entity(self._flow.entity), list[Reading](), set[str](), 0
        is_plain = self.route.exact and self._are_events_independent and not self.route.mapper.fields.ledgers
        if not (is_plain and records.layout.alone) or records.layout.branches or self.route.share:
            return []
        for reading in readings:
            arrival, event, old, new = reading.arrival, reading.arrival.event, reading.old_key, reading.key
            is_unusual = arrival.duplicate or event.error or event.aliases or event.shares_key
            if is_unusual or reading.flow is not self._flow or reading.error or reading.values is None:
                break
            if not (old and new) or old in keys or new in keys or size > JOINED_BYTES_MAX:
                break
            keys |= {old, new}
            size += len(records.row(old) or b"") + len(old) + len(new)
            joined.append(reading)
        return joined

    def _locate(self, work: Work, reading: Reading) -> Located:
        if self._owner is not None and reading.key is not None:
            located = locate_detail(work, self._owner, reading.key, reading.arrival)
        else:
            located = self._keys.locate(work, reading)
        if reading.arrival.event.own:
            self._key_changes.note_echo(work, reading)
        return located

    def _take(self, work: Work, reading: Reading, located: Located, finder: Finder | None) -> Finding:
        ends_place = located.is_placed and reading.arrival.event.deleted
        if ends_place:
            work.flush()
        finding = self._take_located(work, reading, located, finder or self.finder)
        if ends_place:
            self._key_changes.finish_deletion(work, reading, located)
        return finding if located.refusal is None else reading.finding("quarantined", [], located.refusal)

    @property
    def _are_events_independent(self) -> bool:
        return not (self._validator.needed or self._merges_each_event or self._owner is not None)

    def may_be_overtaken(self, work: Work) -> bool:
        """Return whether each event concerns only its own record, so that others' later events may be taken first."""
        if not self._are_events_independent:
            return False
        return not (Places(work, self.route).any or Spellings(work, self.route).any)

    def shortcut(self, work: Work, origin: Origin) -> SettledReader | None:
        """Return the compiled routine for a page, if it can take the page's events."""
        if self._owner is not None:
            return None
        if origin.baseline:
            return self.settled.reader(work)
        # It would take an echo's value of a returning field for the hub's own, if the hub has ever written that field.
        may_hide_edits = self._flow.name in origin.filling and formerly_mapped(work, self.route)
        return None if may_hide_edits or self.finder.openings.needs_changes(work) else self.settled.reader(work)

    def _follows_unmerged_edit(self, work: Work, reading: Reading) -> bool:
        """Return whether the record has an edit that needs a merge, and so an entry in the change log, of its own.

        A transaction that deletes a row and inserts it again still only updates the record; see `reinsertions.py`.
        """
        record = work.entity(self._flow.entity).expanded.get(reading.key or "")
        if record is None or not record.to_merge:
            return False
        transaction = reading.arrival.event.transaction
        is_deleted = self.route.link_prefix + record.key in work.before_deletion
        return not (is_deleted and transaction and transaction == record.cause.transaction)

    def _take_located(self, work: Work, reading: Reading, located: Located, finder: Finder) -> Finding:
        arrival, event, entity = reading.arrival, reading.arrival.event, self._flow.entity
        records = [record for key in located.keys if not (record := work.record(entity, key)).merged.erased]
        if event.erase and not self._flow.dry_run:
            _request_erasure(work, records, arrival)
            return reading.finding("applied", [record.name for record in records])
        is_gone = event.deleted or event.erase
        if is_gone:
            records = [record for record in records if not self._was_never_taken(work, record, arrival)]
        elif self.route.never_reuses_refs and self._precedes_deletion(work, records, arrival, located):
            return reading.finding("unchanged", [record.name for record in records])
        if not records:
            return reading.finding("ignored" if is_gone or reading.values or reading.values_error else "filtered")
        if reading.values is None and not is_gone:
            self.finder.counters.follow_skipped(work, records, arrival)
        if reading.values_error is not None:
            raise reading.values_error
        vacated = [work.record(entity, key) for key in located.replaced]
        for old_key in located.replaced if self._flow.starts_sagas and not self._flow.dry_run else ():
            work.early |= former_keys.row_after_change(work.get, entity, old_key, records[0].key, work.clock.time())
        if reading.values is None and not is_gone:
            withdrawn = [record.name for record in records + vacated if self._filter.leave(work, record, reading)]
            return reading.finding(self._outcome(True) if withdrawn else "filtered", withdrawn)
        snapshots = self._snapshots(work, reading, records, vacated, finder)
        if located.rest is not None:
            snapshots.append((work.record(entity, located.rest[0]), located.rest[1]))
        edited = [finder.find(work, record, snapshot, arrival) for record, snapshot in snapshots]
        edited += [self._filter.enter(work, record, arrival) for record, _ in snapshots]
        if reading.old_key and not is_gone:
            self._key_changes.note_arrival(work, records[0].key, arrival)
        return reading.finding(self._outcome(any(edited) or located.is_renamed), [each.name for each, _ in snapshots])

    def _snapshots(
        self, work: Work, reading: Reading, records: list[Record], vacated: list[Record], finder: Finder
    ) -> list[tuple[Record, Snapshot]]:
        """Return what each record has now.  The `vacated` ones have lost their row to another key."""
        arrival, event = reading.arrival, reading.arrival.event
        try:
            snapshots = [(each, found) for each in records if (found := self._snapshot(work, each, reading, finder))]
        except Invalid:
            self.finder.counters.follow_skipped(work, records, arrival)
            raise
        if event.deleted or event.erase:
            snapshots, vacated = [], records + vacated
        elif not event.aliases and (vacated or reading.is_new_row):
            self._overlaps.arrive(work, records[0], reading)
        for record, _ in snapshots if event.own else ():
            self._take_skipped_changes(work, record, arrival, finder)
        return snapshots + [(each, rest) for each in vacated if (rest := self._overlaps.leave(work, each, reading))]

    def _snapshot(self, work: Work, record: Record, reading: Reading, finder: Finder) -> Snapshot | None:
        """Return the reading's values in their stored form, as far as they may be taken.  Raises Invalid."""
        if reading.values is None:
            return finder.screen(work, record, {EXISTS: False}, reading.arrival)
        known = work.link(record, self.route.link_prefix).known
        values = self.route.mapper.fields.seal(record.key, reading.values, known, record.merged.values)
        snapshot = {**values, EXISTS: True}
        self._refusals.check(work, record, reading.values, snapshot, reading.arrival)
        return finder.screen(work, record, snapshot, reading.arrival)

    def _take_skipped_changes(self, work: Work, record: Record, echo: Arrival, finder: Finder) -> None:
        """Take what the application has added to an invalid row, before the echo that makes it valid hides that."""
        link = work.link(record, self.route.link_prefix)
        if link.skipped and echo.version > link.version:
            earlier = replace(echo, event=dataclasses.replace(echo.event, own=False), version=link.version)
            finder.find(work, record, link.skipped | {EXISTS: True}, earlier)

    def _outcome(self, edited: bool) -> Outcome:
        if not edited:
            return "unchanged"
        return "dry_run" if self._flow.dry_run else "applied"

    def _was_never_taken(self, work: Work, record: Record, arrival: Arrival) -> bool:
        """Deleting a row that the flow has always skipped is no edit.  It is noted, so a late event cannot undo it."""
        flow, route = self._flow, self.route
        if route.rules.history or flow.name in arrival.origin.filling:
            return False
        link = work.link(record, route.link_prefix)
        if link.known or not (flow.where or flow.transform or link.has_refused_creation):
            return False
        # A new filter may be a mistake.  If it has hidden the echo of the hub's insert, the row would come back.
        if link.may_exist and self._filter.is_unconfirmed(work):
            return False
        observe(link, route.rules, {EXISTS: False}, arrival.version, arrival.time, own=True)
        record.dirty[route.link_prefix] = route.rules
        return True

    def _precedes_deletion(self, work: Work, records: list[Record], arrival: Arrival, located: Located) -> bool:
        """Return whether the event was read before the deletion of its row, although it has the deletion's version."""
        if arrival.event.ref is None or located.is_renamed or located.replaced:  # the row may return to an earlier key
            return False
        links = (work.link(record, self.route.link_prefix) for record in records)
        return any(
            link.known.get(EXISTS) is False and link.ref == arrival.event.ref and link.version == arrival.version
            for link in links
        )


def _request_erasure(work: Work, records: list[Record], arrival: Arrival) -> None:
    for record in records:
        request = {"erase": record.key, "entity": record.entity}
        queues.put(work.state, queues.MERGE, request | {"trace": arrival.trace} if arrival.trace else request)
