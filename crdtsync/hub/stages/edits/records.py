"""Shows a reading's snapshot to the links of its records."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Finding, Invalid, Origin, Outcome, Reading
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import forgotten_increments
from crdtsync.hub.recovery.reverted import Restores
from crdtsync.hub.recovery.rows import Recovery
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.stages.edits import cascades, echoes, reused_keys, slow_reads
from crdtsync.hub.stages.edits.counters import Counters
from crdtsync.hub.stages.edits.defaults import Defaults
from crdtsync.hub.stages.edits.filters import Filter
from crdtsync.hub.stages.edits.key_changes import KeyChanges, Located
from crdtsync.hub.stages.edits.keys import KeyReader
from crdtsync.hub.stages.edits.openings import Openings
from crdtsync.hub.stages.edits.overlaps import Overlaps
from crdtsync.hub.stages.edits.reinsertions import Reinsertions
from crdtsync.hub.stages.edits.removals import Removals
from crdtsync.hub.stages.edits.returning_fields import returning_fields
from crdtsync.hub.stages.edits.settled import SettledEdits
from crdtsync.hub.store.links import assumptions, corrections, pending_writes
from crdtsync.hub.store.links.edit import (
    BLANK,
    EXISTS,
    INITIAL,
    NEVER,
    REPLACING,
    TICK,
    UNKNOWN,
    Rules,
    Snapshot,
    is_dated,
    just_after,
    time_of,
)
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.links.observation import note_event, observe
from crdtsync.hub.store.logs import queues, verifications
from crdtsync.hub.store.logs.lost_time import lost_since
from crdtsync.hub.store.pii import masked

if TYPE_CHECKING:
    from crdtsync.hub._native import SettledReader

log = logging.getLogger("crdtsync.hub")

TIME_VERSION_MIN = 1e9  # a version from here on is likely a time since 1970
SCALE_RATIO = 500  # a version that is so many times lower than such a time is in another unit


class RecordReader:
    """Reads the records of one flow."""

    def __init__(self, route: Route, routes: Sequence[Route], validator: Validator, filter: Filter) -> None:
        """`routes` are those of its entity."""
        self._route, self._flow, self._validator = route, route.flow, validator
        self._fields = route.mapper.fields
        self._filter, self._overlaps, self._restores = filter, Overlaps(route), Restores(route)
        self._key_changes = KeyChanges(route, routes)
        self._keys = KeyReader(route, self._key_changes, self._overlaps)
        self.settled = SettledEdits(route, validator)
        self._openings = Openings(route, routes)
        self._written_counts = _written_fields(route, routes, "ledger")
        self._written_amounts = self._written_counts + _written_fields(route, routes, "sum")
        self._readers = [each for each in routes if each.flow.inbound]
        self._has_coarse_rival = any(each.rules.history for each in self._readers)  # such as a shop
        self._other_links = sorted({each.link_prefix for each in self._readers} - {route.link_prefix})
        self._writer = next((r for r in routes if r.flow.outbound and r.link_prefix == route.link_prefix), None)
        self._removals = Removals(route) if self._writer and self._writer.flow.has_subset else None
        self._defaults = Defaults(route, routes, self._writer)
        self._counters, self._reinsertions = Counters(route, self._readers), Reinsertions(route, self._other_links)
        self._merges_each_event = any(each.flow.deliver == "changes" or each.flow.starts_sagas for each in routes)

    def take(self, work: Work, reading: Reading) -> Finding:
        """Raises Invalid, and has then found no edit, except a rename.  It may commit the unit of work."""
        if self._route.share and reading.key and not self._route.share.has(reading.key):  # a letter that was edited
            raise Invalid(f"The key {reading.key!r} belongs to another partition. Change the row in its system again.")
        if reading.filtered and self._filter.is_stranger(work, reading) and self._keys.is_ordinary(work, reading):
            return reading.finding("filtered")
        if self._merges_each_event and self._follows_unmerged_edit(work, reading):
            work.flush()
        located, event = self._keys.locate(work, reading), reading.arrival.event
        if located.is_placed and event.deleted:
            work.flush()
        finding = self._take(work, reading, located)
        if located.is_placed and event.deleted:
            self._key_changes.finish_deletion(work, reading, located)
        return finding if located.refusal is None else reading.finding("quarantined", [], located.refusal)

    def may_be_overtaken(self, work: Work) -> bool:
        """Whether its events each concern only their own record, so that others' later events may be taken first."""
        if self._validator.needed or self._merges_each_event:
            return False
        return not (Places(work, self._route).any or Spellings(work, self._route).any)

    def shortcut(self, work: Work, origin: Origin) -> SettledReader | None:
        """Return the compiled routine for a page, if it can take the page's events."""
        return None if not origin.baseline and self._openings.needs_changes(work) else self.settled.reader(work)

    def _follows_unmerged_edit(self, work: Work, reading: Reading) -> bool:
        """One merge for both would log nothing of a value that changes back, or of a record that comes and goes.

        A transaction that deletes a row and inserts it again still only updates the record; see `reinsertions.py`.
        """
        record = work.entity(self._flow.entity).expanded.get(reading.key or "")
        if record is None or not record.to_merge:
            return False
        transaction = reading.arrival.event.transaction
        is_deleted = self._route.link_prefix + record.key in work.before_deletion
        return not (is_deleted and transaction and transaction == record.cause.transaction)

    def _take(self, work: Work, reading: Reading, located: Located) -> Finding:
        arrival, event, entity = reading.arrival, reading.arrival.event, self._flow.entity
        records = [record for key in located.keys if not (record := work.record(entity, key)).merged.erased]
        if event.erase and not self._flow.dry_run:
            _request_erasure(work, records, arrival)
            return reading.finding("applied", [record.name for record in records])
        gone = event.deleted or event.erase
        if gone:
            records = [record for record in records if not self._was_never_taken(work, record, arrival)]
        elif self._route.never_reuses_refs and self._precedes_deletion(work, records, arrival, located):
            return reading.finding("unchanged", [record.name for record in records])
        if not records:
            return reading.finding("ignored" if gone or reading.values or reading.values_error else "filtered")
        if reading.values is None and not gone:
            self._counters.follow_skipped(work, records, arrival)
        if reading.values_error is not None:
            raise reading.values_error
        left = [work.record(entity, key) for key in located.replaced]
        if reading.values is None and not gone:
            withdrawn = [record.name for record in records + left if self._filter.leave(work, record, reading)]
            return reading.finding(self._outcome(True) if withdrawn else "filtered", withdrawn)
        try:
            snapshots = [(record, found) for record in records if (found := self._snapshot(work, record, reading))]
        except Invalid:
            self._counters.follow_skipped(work, records, arrival)
            raise
        for record, _ in snapshots if event.own and not gone else ():
            self._take_skipped_changes(work, record, arrival)
        if gone:
            snapshots, left = [], records + left
        elif not event.aliases and (left or reading.is_new_row):
            self._overlaps.arrive(work, records[0], reading)
        snapshots += [(record, rest) for record in left if (rest := self._overlaps.leave(work, record, reading))]
        if located.rest is not None:
            snapshots.append((work.record(entity, located.rest[0]), located.rest[1]))
        edited = [self._observe(work, record, snapshot, arrival) for record, snapshot in snapshots]
        edited += [self._filter.enter(work, record, arrival) for record, _ in snapshots]
        if reading.old_key and not gone:
            self._key_changes.note_arrival(work, records[0].key, arrival)
        return reading.finding(self._outcome(any(edited) or located.is_renamed), [each.name for each, _ in snapshots])

    def _take_skipped_changes(self, work: Work, record: Record, echo: Arrival) -> None:
        """The hub's write has made the row valid again.  Its echo must not hide what the application has added."""
        link = work.link(record, self._route.link_prefix)
        if link.skipped and echo.version > link.version:
            earlier = replace(echo, event=dataclasses.replace(echo.event, own=False), version=link.version)
            self._observe(work, record, link.skipped | {EXISTS: True}, earlier)

    def _outcome(self, edited: bool) -> Outcome:
        if not edited:
            return "unchanged"
        return "dry_run" if self._flow.dry_run else "applied"

    def _was_never_taken(self, work: Work, record: Record, arrival: Arrival) -> bool:
        """Deleting a row that the flow has always skipped is no edit.  It is noted, so a late event cannot undo it."""
        flow, route = self._flow, self._route
        if route.rules.history or flow.name in arrival.origin.filling:
            return False
        link = work.link(record, route.link_prefix)
        if link.known or not (flow.where or flow.transform or link.has_refused_creation):
            return False
        observe(link, route.rules, {EXISTS: False}, arrival.version, arrival.time, own=True)
        record.dirty[route.link_prefix] = route.rules
        return True

    def _precedes_deletion(self, work: Work, records: list[Record], arrival: Arrival, located: Located) -> bool:
        """Whether the event was read before the deletion of its row, although it has the deletion's version."""
        if arrival.event.ref is None or located.is_renamed or located.replaced:  # the row may return to an earlier key
            return False
        links = (work.link(record, self._route.link_prefix) for record in records)
        return any(
            link.known.get(EXISTS) is False and link.ref == arrival.event.ref and link.version == arrival.version
            for link in links
        )

    def _snapshot(self, work: Work, record: Record, reading: Reading) -> Snapshot | None:
        """None if it is left for verification.  Raises Invalid if it is refused, as by the entity's validation."""
        if self._removals is not None:
            self._removals.take_back_return(work, record, reading.arrival)
        if reading.values is None:
            return {EXISTS: False}
        link, arrival = work.link(record, self._route.link_prefix), reading.arrival
        snapshot = {**self._fields.seal(record.key, reading.values, link.known, record.merged.values), EXISTS: True}
        if self._removals is not None:
            self._removals.note_forgotten_return(work, record, snapshot, arrival)
            self._removals.check_key(work, record, snapshot, arrival)
        if not (arrival.event.own or arrival.origin.attempts or arrival.origin.baseline):
            self._check_scale(link, arrival)
            self._check_revival(record, link, arrival)
        if self._validator.needed:
            self._validate(work, record, reading.values, snapshot, arrival.event.own)
        if arrival.event.own or not (self._route.exact or arrival.event.type == "insert"):
            return snapshot
        return self._restores.screen(work, record, snapshot, arrival)

    def _check_scale(self, link: Link, arrival: Arrival) -> None:
        """A counter or seconds would lose to milliseconds for ever, and pass for late events."""
        if self._route.exact or link.version < TIME_VERSION_MIN or not 0 < arrival.version * SCALE_RATIO < link.version:
            return
        if arrival.time > max((edit.time for edit in link.edits.values()), default=NEVER):
            raise Invalid(
                f"The event has the version {arrival.version}, and an earlier one of its record had {link.version}. "
                "Have all producers use one scale of version, and send it again with a higher one."
            )

    def _check_revival(self, record: Record, link: Link, arrival: Arrival) -> None:
        """Without a backfill, the first event of an old row looks like a creation."""
        if self._flow.backfill or not self._filter.lists_records or arrival.event.type == "insert":
            return
        if not (record.merged.exists or link.known or link.written) and record.merged.deleted_at > NEVER:
            raise Invalid(
                f"{record.name} was deleted, and {self._flow.system} has changed a row that it may have had since "
                "before then. Replay this event to create the record again, or delete the row and drop the event."
            )

    def _validate(self, work: Work, record: Record, values: dict[str, Any], snapshot: Snapshot, own: bool) -> None:
        link = work.link(record, self._route.link_prefix)
        differing = {name for name in values if link.known.get(name, UNKNOWN) != snapshot[name]}
        if own and differing <= link.written.keys():
            return
        try:
            present = self._fields.unseal({**link.known, **record.merged.values})
        except ValueError as error:
            raise Invalid(str(error)) from None
        present.pop(EXISTS, None)
        try:
            self._validator.check(present | values, values, work.exists)
        except Invalid:
            if not own and not self._route.rules.history:
                # The echo of the hub's next write will show these values, and must not pass them off as its own.
                for name in (differing - self._fields.ledgers) & link.written.keys():
                    assumptions.assume_written(link, name, None)
                    record.dirty[self._route.link_prefix] = self._route.rules
            raise

    def _observe(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        """Returns whether the snapshot has edits.

        First the link gets all that is no edit, such as echoes and first values.  Then `observe` finds the edits
        as the remaining differences, and last they are dated and marked.
        """
        if self._removals is not None and self._removals.take(work, record, snapshot, arrival):
            return False
        route, event = self._route, arrival.event
        is_reinserted = self._reinsertions.take_back_deletion(work, record, snapshot, arrival)
        link = work.link(record, route.link_prefix)
        if arrival.origin.replaced and (replaced := arrival.origin.replaced.get(route.link_prefix + record.key)):
            if (rest := slow_reads.after_writes(snapshot, replaced, link.known)) is None:
                return False
            snapshot = rest
        gap, echoed = verifications.open_gap(work.state, self._flow.name) if route.exact else None, False
        self._counters.prepare(work, record, snapshot, arrival)
        if event.own and self._written_amounts:
            echoes.claim_amounts(snapshot, link, record, self._written_amounts)
        has_rivals = route.two_way or self._other_links or self._fields.ledgers or record.merged.store_edits
        recovery = Recovery(work, route, self._writer, record, arrival, gap) if gap and has_rivals else None
        if recovery is not None:
            snapshot = recovery.prepare(snapshot)
            self._defaults.assume_in_returned_columns(work, record, link, snapshot)
        is_forgotten = gap and gap.state_time and event.own and route.two_way and arrival.version >= link.version
        forgotten = self._take_forgotten_writes(work, record, snapshot, arrival) if is_forgotten else []
        baseline = self._is_baseline(record, link, arrival)
        has_returned = baseline and link.exists and NEVER < record.merged.deleted_at < link.created_at
        if baseline:
            self._assume_before_baseline(work, record, link, snapshot, arrival)
        first_values = snapshot if recovery is None else recovery.without_found_counters(snapshot)
        self._openings.take(work, record, link, first_values, arrival)
        filled = self._defaults.filled_before_echo(record, link, snapshot) if event.own else set()
        if event.own:
            with pending_writes.still_awaiting(link, snapshot) if gap else nullcontext():
                echoed = self._observe_echo(work, record, snapshot, arrival, filled)
        if arrival.reused_keys:
            echoes.take_false_cascades(route, record, snapshot, arrival)
        time = arrival.time
        rules = route.rules if gap or route.plain_rules is None else self._rules_for(work, record, link, arrival)
        before = dict(link.edits) if event.own and not gap and work.entity(record.entity).layout.copies else None
        edited = observe(link, rules, snapshot, arrival.version, time, current=bool(event.current), baseline=baseline)
        if edited and (event.own or arrival.follows_move):
            echoes.backdate(route, link, self._unknown_writes(work, record, link, arrival, edited))
        self._counters.date_edits(record, link, edited or [])
        self._counters.mark_copied(link, edited if edited and self._may_be_forgotten_copy(work, arrival) else [])
        self._reinsertions.keep_totals(work, record, snapshot)
        if edited and before is not None:
            echoes.note_echoed_edits(record, route.link_prefix, before)
        if edited and filled:
            self._defaults.date_as_found(work, record, link, arrival, filled.intersection(edited))
        if edited:
            self._defaults.backdate(work, record, link, arrival, edited, is_baseline=baseline)
        if edited and has_returned:
            self._date_after_deletion(record, link, edited)
        if edited and EXISTS in edited and route.exact and not event.own:
            self._date_nulls_of_new_row(record, link, edited)
        if forgotten:
            edited = list({*(edited or ()), *forgotten})
        is_new_row = EXISTS in (edited or ()) and event.type == "insert" and not event.own
        is_repeated = is_reinserted or (not edited and self._reinsertions.was_counted_early(work, link, arrival))
        if is_repeated and not (gap and gap.may_have_gone_back):
            edited = self._reinsertions.repeat_edits(link, rules, snapshot, edited or [], time)
        if edited is None and not echoed:
            return False
        record.dirty[route.link_prefix] = route.rules
        note_event(link, arrival.origin.received, arrival.version, event.ref)
        if edited and recovery is not None:
            recovery.mark(edited)
        if edited and has_rivals and route.exact and event.correlation == verifications.CORRELATION:
            self._mark_missed(link, [] if gap and gap.may_have_gone_back else edited)
        cascades.mark_cascades(work, route, link, arrival, edited or ())
        is_certain = arrival.is_logged_edit and not (gap and (gap.has_unknown_writes or gap.may_have_gone_back))
        record.note_steps(self._flow.link, link.edits, edited or [], is_certain=is_certain)
        self._hand_to_merge(record, snapshot, arrival, edited or [], is_new_row=is_new_row)
        return bool(edited)

    def _may_be_forgotten_copy(self, work: Work, arrival: Arrival) -> bool:
        """Return whether an event may be the echo of a write from before a takeover or the hub's restore."""
        if not (arrival.event.own and self._route.two_way):
            return False
        return arrival.origin.follows_failure or lost_since(work.state.rows, self._flow.name) > 0

    def _take_forgotten_writes(self, work: Work, record: Record, echo: Snapshot, arrival: Arrival) -> list[str]:
        forgotten_increments.note(work, self._route, self._readers, record, echo)
        return echoes.take_forgotten_writes(self._route, record, echo, arrival.version)

    def _hand_to_merge(
        self, record: Record, snapshot: Snapshot, arrival: Arrival, edited: list[str], *, is_new_row: bool
    ) -> None:
        if self._flow.dry_run:
            self._log_dry_run(record, snapshot, edited)
        elif edited:
            record.touch(edited)
            record.caused_by(arrival, self._flow.system)
            corrections.attribute_edits(record.links[self._route.link_prefix], arrival.correlation)
            if is_new_row:
                record.inserted.add(self._flow.link)
        elif not self._fields.ledgers <= record.merged.values.keys():
            record.touch(())  # the snapshot may have a ledger's opening level
        if arrival.event.own and record.merged.conflicts:
            # A write that was under way when a question opened has changed this system's side of it.
            asked = [name for name in snapshot if record.merged.open_conflict(name) == "manual"]
            if asked := self._plain_fields(asked):
                record.touch(asked)

    def _plain_fields(self, names: list[str]) -> list[str]:
        """Return those in which the last edit wins."""
        return [name for name in names if name != EXISTS and self._route.rules.policies.get(name, "lww") == "lww"]

    def _mark_missed(self, link: Link, edited: list[str]) -> None:
        """Even without a gap, an edit that only verification has found can be older than its rivals."""
        for name in self._plain_fields(edited):
            if is_dated(time := link.edits[name].time) and link.basis(name, time) is Basis.REPORTED:
                corrections.mark(link, name, Basis.FOUND)

    def _unknown_writes(self, work: Work, record: Record, link: Link, arrival: Arrival, edited: list[str]) -> list[str]:
        """Return those of an echo's edits that may be the hub's own writes.  The others are a trigger's."""
        route, merged = self._route, record.merged
        if arrival.may_be_unknown_write and (merged.exists or not self._written_counts):
            return edited
        if not (EXISTS in edited and link.exists and route.two_way and route.exact):
            return []
        # A shop dates a deletion in whole seconds.  After an earlier one, the insert has created the record again.
        may_be_later = self._has_coarse_rival and merged.deleted_at >= arrival.time // 1
        # Without a key, the original insert reads as a deletion if the row has gone since, as by an unlogged cascade.
        may_be_later |= self._flow.is_keyless and self._may_be_forgotten_copy(work, arrival)
        if merged.deleted_at > NEVER and not may_be_later:
            return []
        return [EXISTS, *self._plain_fields(edited)]

    def _rules_for(self, work: Work, record: Record, link: Link, arrival: Arrival) -> Rules:
        """In a restricted system, a deletion or a blank is an edit only if it is certainly no removal of the hub's."""
        route, merged = self._route, record.merged
        is_foreign = route.exact and arrival.origin.kind == "stream" and not arrival.event.own
        if not is_foreign or route.plain_rules is None or link.was_deleted_by_hub:
            return route.rules
        screen = Screen.of(work.state, self._writer)
        is_withheld = screen is not None and merged.exists and screen.verdict(record.key, merged.values).level
        return route.rules if is_withheld else route.plain_rules

    def _is_baseline(self, record: Record, link: Link, arrival: Arrival) -> bool:
        """Whether a field that is new to the link may be an old value of the system, as until a backfill is through."""
        if arrival.origin.baseline:
            return True
        return self._flow.name in arrival.origin.filling and (link.exists or record.merged.deleted_at > NEVER)

    def _date_after_deletion(self, record: Record, link: Link, names: list[str]) -> None:
        """The record's deletion does not void a new column's values in a row that was created after it."""
        for name in (link.edits.keys() & names) - self._fields.ledgers:
            if link.edits[name].time == INITIAL:
                corrections.date_edit(link, name, record.merged.deleted_at + TICK)

    def _date_nulls_of_new_row(self, record: Record, link: Link, names: list[str]) -> None:
        """Keep an earlier deletion under the row's key from voiding its nulls, so that no default replaces them.

        They have no time if the link has not seen that deletion, as when the former record has moved to another key.
        """
        deleted_at, policies = record.merged.deleted_at, self._route.rules.policies
        if link.exists and NEVER < deleted_at < time_of(link.edits.get(EXISTS)):
            for name in link.edits.keys() & names:
                if link.edits[name].time == BLANK and policies.get(name, "lww") in REPLACING:
                    corrections.date_edit(link, name, just_after(deleted_at))

    def _assume_before_baseline(
        self, work: Work, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival
    ) -> None:
        """Give the link what the system must have had, so that the snapshot's first values are judged against that."""
        if snapshot[EXISTS]:
            reused_keys.note_free_key(work, self._route, record, arrival)
        self._openings.assume_totals(record, link, snapshot)
        self._assume_forms(record, link, snapshot)

    def _assume_forms(self, record: Record, link: Link, snapshot: Snapshot) -> None:
        """A database's first value may be the record's in another type, as a time is text in SQLite."""
        if link.known or link.written or not (self._route.exact and self._route.two_way):
            return
        for name, value in record.merged.values.items():
            own = snapshot.get(name, value)
            if own != value and None not in (own, value) and name not in self._written_amounts and same(own, value):
                assumptions.assume_form(link, name, value, own, record.merged.time_of(name))

    def _observe_echo(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival, filled: set[str]) -> bool:
        """Take the part of a snapshot that the hub has written.  Returns whether it is new to the link.

        The system may have computed more, as with a trigger, which is its own edit.  But an update that met a deleted
        row has inserted all of it, with values from before the deletion, also if only a failed node knew of that write.
        And the default of a column that is so new that the hub has left it out must not replace the record's value.
        """
        link = work.link(record, self._route.link_prefix)
        if not (link.written or (arrival.may_be_unknown_write and link.deleted_since_creation)):
            return False
        if not link.deleted_since_creation:
            ours = {*link.written, EXISTS}
            if self._flow.table_like:  # the model's value may still be on its way
                ours |= snapshot.keys() - link.known.keys() - set(self._flow.read_only)
            elif self._flow.all_columns:
                ours |= record.merged.values.keys() - link.known.keys() - filled
            if self._flow.name in arrival.origin.filling:
                ours -= returning_fields(work, self._route, link)
            snapshot = {name: value for name, value in snapshot.items() if name in ours}
        edited = observe(link, self._route.rules, snapshot, arrival.version, arrival.time, own=True)
        return edited is not None

    def _log_dry_run(self, record: Record, snapshot: Snapshot, edited: list[str]) -> None:
        if edited:
            values = {name: snapshot.get(name) for name in edited if name != EXISTS}
            shown = masked(values) if snapshot[EXISTS] else "deleted"
            log.info("%s (dry run) would set %s: %s", self._flow.name, record.name, shown)


def _written_fields(route: Route, routes: Sequence[Route], policy: str) -> list[str]:
    """The fields with a policy that the hub both reads from a flow's system and writes to it."""
    linked = [each for each in routes if each.two_way and each.link_prefix == route.link_prefix]
    writers = [each.mapper for each in linked if each.flow.outbound and not each.flow.dry_run]
    names = [name for name, found in route.rules.policies.items() if found == policy]
    return [name for name in names if any(writer.sends(name) for writer in writers)]


def _request_erasure(work: Work, records: list[Record], arrival: Arrival) -> None:
    for record in records:
        request = {"erase": record.key, "entity": record.entity}
        queues.put(work.state, queues.MERGE, request | {"trace": arrival.trace} if arrival.trace else request)
