"""Finds the edits in one snapshot of one record, by comparing it with the record's link.

An edit is a difference from the link that nothing else explains.  So the link first gets everything that is no edit:

1. `prepare` corrects the link for a row that has left a subset, was inserted again, or has counters.
2. `take_first_values` gives it what the system had before the hub began to read it.
3. `take_echo` gives it what the hub has written.
4. `compare` takes the remaining differences as edits, and dates them.
5. `finish` hands the edits to the merge.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.merged import WHOLE_RECORD
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.rules.storage_classes import has_other_class
from crdtsync.hub.spec import SUCCESSOR
from crdtsync.hub.stages.edits import cascades, deletions, echoes, reused_keys, slow_reads
from crdtsync.hub.stages.edits.counters import Counters
from crdtsync.hub.stages.edits.defaults import Defaults
from crdtsync.hub.stages.edits.differences import Differences
from crdtsync.hub.stages.edits.openings import Openings
from crdtsync.hub.stages.edits.reinsertions import Reinsertions
from crdtsync.hub.stages.edits.removals import Removals
from crdtsync.hub.stages.edits.returning_fields import returning_fields, take_unread_echoes, take_unread_first_writes
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import (
    BLANK,
    EXISTS,
    INITIAL,
    NEVER,
    REPLACING,
    TICK,
    Rules,
    Snapshot,
    is_dated,
    just_after,
    time_of,
)
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.links.observation import note_event, note_successor, observe
from crdtsync.hub.store.logs.verifications import CORRELATION
from crdtsync.hub.store.pii import masked

log = logging.getLogger("crdtsync.hub")


class Finder(Protocol):
    """Receives the snapshots of a `RecordReader`."""

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        """Return the part of a snapshot that may be taken, or None.  Raises Invalid if the row is refused."""

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        """Give the record the edits that a snapshot has, and return whether it has any."""


@dataclass(slots=True)
class Sighting:
    """Holds one snapshot of a record while it goes through the steps."""

    work: Work
    record: Record
    link: Link
    snapshot: Snapshot
    arrival: Arrival
    is_reinserted: bool  # the application has entered the whole row again, so an unchanged value is an edit too
    is_missed: bool  # only a verification has found it, so nobody knows when it came about
    follows_deletion: bool = False  # of the system's row in this page, so an insert replaces that row and is no new one
    is_next_state: bool = True  # the link has seen every state that the row had before
    are_all_rows_linked: bool = True  # a row without a link is new, once its table has been read
    may_be_filled_in: bool = False  # a migration may have given the row values that no event has shown
    # The steps set these.
    is_baseline: bool = False  # a value that is new to the link may be as old as the table
    has_returned: bool = False  # such a row was created after its record's deletion
    is_new_echo: bool = False
    filled: set[str] = field(default_factory=set)  # see `Defaults.filled_before_echo`
    new_fields: Set[str] = frozenset()  # those that a row shows for the first time, if the hub also writes it
    edited: list[str] | None = None  # None if the snapshot adds nothing to the link


class EditFinder:
    """Finds the edits in the snapshots of one flow."""

    def __init__(self, route: Route, routes: Sequence[Route]) -> None:
        """`routes` are those of the flow's entity."""
        self._route, self._flow, self._fields = route, route.flow, route.mapper.fields
        readers = [each for each in routes if each.flow.inbound]
        self._other_links = other_links = sorted({each.link_prefix for each in readers} - {route.link_prefix})
        self.has_other_links = bool(other_links)
        self.writer = next((r for r in routes if r.flow.outbound and r.link_prefix == route.link_prefix), None)
        self.removals = Removals(route) if self.writer and self.writer.flow.has_subset else None
        self.counters, self.openings = Counters(route, readers), Openings(route, routes)
        self.defaults, self._reinsertions = Defaults(route, routes, self.writer), Reinsertions(route, other_links)
        self._differences = Differences(route)
        self._written_counts = _written_fields(route, routes, "ledger")
        self._written_amounts = self._written_counts + _written_fields(route, routes, "sum")
        self._has_coarse_rival = any(each.rules.history for each in readers)  # such as a shop
        self._has_other_editors = bool(route.two_way or other_links or self._fields.ledgers)

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        if not (self._route.two_way or arrival.origin.attempts):  # no write brings a kept record's row back
            link = work.link(record, self._route.link_prefix)
            if snapshot[EXISTS] and held_rows.replaces_lost_row(record, link, snapshot):
                raise held_rows.reused_key(self._route)
        if self.removals is not None:
            self.removals.take_back_return(work, record, arrival)
            self.removals.check_key(work, record, snapshot, arrival)
        return snapshot

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        if (sighting := self.prepare(work, record, snapshot, arrival)) is None:
            return False
        self.take_first_values(sighting)
        self.take_echo(sighting)
        self.compare(sighting)
        return self.finish(sighting)

    def has_rivals(self, record: Record) -> bool:
        """Return whether anything but this flow's system can change the record."""
        return self._has_other_editors or bool(record.merged.store_edits)

    # -- step 1

    def prepare(
        self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival, *, is_entered: bool = True
    ) -> Sighting | None:
        """Return what is left to compare, or None if the snapshot can have no edit.

        `is_entered`: an insert comes from the application, and not from a load or a restore.
        """
        if self.removals is not None and self.removals.take(work, record, snapshot, arrival):
            return None
        prefix = self._route.link_prefix
        if not self._route.two_way:  # otherwise the next write does it
            held_rows.end_finding(record, self._route, work.link(record, prefix))
        follows_deletion = prefix + record.key in work.before_deletion
        is_reinserted = self._reinsertions.take_back_deletion(work, record, snapshot, arrival, is_entered=is_entered)
        link = work.link(record, prefix)
        if arrival.origin.replaced and (replaced := arrival.origin.replaced.get(prefix + record.key)):
            if (rest := slow_reads.after_writes(snapshot, replaced, link.known)) is None:
                return None
            snapshot = rest
        if not snapshot[EXISTS] and arrival.is_logged_edit and self._route.exact and self._route.two_way:
            others = (work.link(record, each) for each in self._other_links)
            deletions.note_equal_edits(link, self._route.rules, others)
        if arrival.event.own and link.pending_versions and take_unread_echoes(self._route, link, arrival.version):
            record.dirty[prefix] = self._route.rules
        self.counters.prepare(work, record, snapshot, arrival)
        if arrival.event.own and self._written_amounts:
            echoes.claim_amounts(snapshot, link, record, self._written_amounts)
        if arrival.event.own and self._fields.ledgers:
            echoes.claim_first_levels(snapshot, link, self._fields.ledgers)
        is_missed = self._route.exact and arrival.event.correlation == CORRELATION and self.has_rivals(record)
        return Sighting(work, record, link, snapshot, arrival, is_reinserted, is_missed, follows_deletion)

    # -- step 2

    def take_first_values(self, sighting: Sighting) -> None:
        """Give the link what the system must have had at the start."""
        work, record, link, arrival = sighting.work, sighting.record, sighting.link, sighting.arrival
        # A row may be older than its record's deletion.  The deletion of that row is as new as the log says.
        may_be_old = link.exists or (sighting.snapshot[EXISTS] and record.merged.deleted_at > NEVER)
        if arrival.origin.baseline or (may_be_old and self._flow.name in arrival.origin.filling):
            sighting.is_baseline = True
            sighting.has_returned = link.exists and NEVER < record.merged.deleted_at < link.created_at
            if sighting.snapshot[EXISTS] and sighting.are_all_rows_linked:
                reused_keys.note_free_key(work, self._route, record, arrival)
            self.openings.assume_totals(record, link, sighting.snapshot)
            self._assume_forms(work, record, link, sighting.snapshot)
        self.openings.take(work, record, link, sighting.snapshot, arrival)

    def _assume_forms(self, work: Work, record: Record, link: Link, snapshot: Snapshot) -> None:
        """A database's first value may be the record's in another type, as a time is text in SQLite."""
        if link.known or link.written or not (self._route.exact and self._route.two_way):
            return
        for name, value in record.merged.values.items():
            own = snapshot.get(name, value)
            if own == value or None in (own, value) or name in self._written_amounts:
                continue
            if same(own, value) and not has_other_class(work, self._flow, name, own, value):
                assumptions.assume_form(link, name, value, own, record.merged.time_of(name))

    def _has_outlived_row(self, sighting: Sighting) -> bool:
        """Whether the system has deleted its row while the record has stayed, and no write is under way."""
        link, merged = sighting.link, sighting.record.merged
        is_later = sighting.arrival.version >= link.version
        return is_later and merged.exists and link.intent is None and link.stays_deleted(merged.deleted_at)

    # -- step 3

    def take_echo(self, sighting: Sighting) -> None:
        """Give the link the part of a snapshot that the hub has written.

        The system may have computed more, as with a trigger, and that is its own edit.
        """
        record, link, arrival = sighting.record, sighting.link, sighting.arrival
        if arrival.event.own:
            sighting.filled = self.defaults.filled_before_echo(record, link, sighting.snapshot)
            if (echo := self._written_part(sighting)) is not None:
                taken = observe(link, self._route.rules, echo, arrival.version, arrival.time, own=True)
                sighting.is_new_echo = taken is not None
        if arrival.reused_keys:
            echoes.take_false_cascades(self._route, record, sighting.snapshot, arrival)

    def _written_part(self, sighting: Sighting) -> Snapshot | None:
        """Return the values of an echo that are the hub's, or None if the link knows of no write."""
        link, echo, flow = sighting.link, sighting.snapshot, self._flow
        if link.deleted_since_creation:  # an update has met the deleted row, and has inserted all of it
            return echo if link.written or sighting.arrival.may_be_unknown_write else None
        if not link.written:
            return None
        ours = {*link.written, EXISTS}
        # The default of a column that is so new that the hub has left it out must not replace the record's value.
        if flow.table_like:  # the model's value may still be on its way
            ours |= echo.keys() - link.known.keys() - set(flow.read_only)
        elif flow.all_columns:
            ours |= sighting.record.merged.values.keys() - link.known.keys() - sighting.filled
        if flow.name in sighting.arrival.origin.filling:
            ours -= returning_fields(sighting.work, self._route, link)
        return {name: value for name, value in echo.items() if name in ours}

    # -- step 4

    def compare(self, sighting: Sighting) -> None:
        """Take the differences from the link as edits, and give each the time at which it has to count."""
        work, record, link, snapshot = sighting.work, sighting.record, sighting.link, sighting.snapshot
        arrival, event, rules = sighting.arrival, sighting.arrival.event, self._rules_for(sighting)
        before = dict(link.edits) if event.own and work.entity(record.entity).layout.copies else None
        current, baseline = bool(event.current), sighting.is_baseline
        changed = self._differences.changed(record, link, snapshot) if self._differences.names else None
        if changed and arrival.is_logged_edit and sighting.is_next_state and arrival.version >= link.version:
            amounts = {name: snapshot[name] - link.known[name] for name in changed}
            rules = self._differences.book(work, record, amounts, arrival, rules)
        stale = self._flow.local_deletes and snapshot[EXISTS] and self._has_outlived_row(sighting)
        if self.writer is not None:
            sighting.new_fields = snapshot.keys() - link.known.keys()
        edited = observe(
            link, rules, snapshot, arrival.version, arrival.time, current=current, baseline=baseline, stale=stale
        )
        if take_unread_first_writes(self._route, link, arrival.version):
            record.dirty[self._route.link_prefix] = self._route.rules
        if edited:
            self._date_edits(sighting, edited)
        if edited and changed:
            self._differences.doubt(link, set(changed).intersection(edited))
        self._reinsertions.keep_totals(work, record, snapshot)
        if edited and before is not None:
            echoes.note_echoed_edits(record, self._route.link_prefix, before)
        if edited:
            self._date_first_values(sighting, edited)
        is_new_row = event.type == "insert" and not (event.own or sighting.follows_deletion)
        if edited and EXISTS in edited and is_new_row and not self._flow.dry_run:
            record.inserted.add(self._flow.link)
        if sighting.is_reinserted or self._reinsertions.was_counted_early(link, arrival, is_edit=bool(edited)):
            edited = self._reinsertions.repeat_edits(link, rules, snapshot, edited or [], arrival.time)
        sighting.edited = edited

    def _rules_for(self, sighting: Sighting) -> Rules:
        """In a restricted system, a deletion or a blank is an edit only if it is certainly no removal of the hub's."""
        route, key, merged = self._route, sighting.record.key, sighting.record.merged
        is_foreign = route.exact and sighting.arrival.is_logged_edit and sighting.is_next_state
        if route.plain_rules is None or not is_foreign or sighting.link.was_deleted_by_hub:
            return route.rules
        screen = Screen.of(sighting.work.state, self.writer)
        is_withheld = screen is not None and merged.exists and screen.verdict(key, merged.values).level
        return route.rules if is_withheld else route.plain_rules

    def _date_edits(self, sighting: Sighting, edited: list[str]) -> None:
        link, arrival = sighting.link, sighting.arrival
        if arrival.event.own or arrival.follows_move:
            echoes.backdate(self._route, link, self._unknown_writes(sighting, edited))
        self.counters.date_edits(sighting.record, link, edited)
        if self._may_be_forgotten_copy(arrival):
            self.counters.mark_copied(link, edited)

    def _may_be_forgotten_copy(self, arrival: Arrival) -> bool:
        """Return whether an event may be the echo of a write of which the hub has lost its note."""
        return arrival.event.own and self._route.two_way and arrival.origin.follows_failure

    def _unknown_writes(self, sighting: Sighting, edited: list[str]) -> list[str]:
        """Return those of an echo's edits that may be the hub's own writes.  The others are a trigger's."""
        route, merged, arrival = self._route, sighting.record.merged, sighting.arrival
        if arrival.may_be_unknown_write and (merged.exists or not self._written_counts):
            return edited
        if not (EXISTS in edited and sighting.link.exists and route.two_way and route.exact):
            return []
        # A shop dates a deletion in whole seconds.  After an earlier one, the insert has created the record again.
        may_be_later = self._has_coarse_rival and merged.deleted_at >= arrival.time // 1
        # Without a key, the original insert reads as a deletion if the row has gone since, as by an unlogged cascade.
        may_be_later |= self._flow.is_keyless and self._may_be_forgotten_copy(arrival)
        if merged.deleted_at > NEVER and not may_be_later:
            return []
        return [EXISTS, *self._plain_fields(edited)]

    def _date_first_values(self, sighting: Sighting, edited: list[str]) -> None:
        work, record, link, arrival = sighting.work, sighting.record, sighting.link, sighting.arrival
        defaults, new, unlogged = self.defaults, sighting.new_fields, sighting.may_be_filled_in
        if sighting.filled:
            filled = sorted(sighting.filled.intersection(edited))
            defaults.date_as_found(record, link, filled)
            defaults.backdate_filled(work, record, link, arrival, filled, new, may_be_unlogged=unlogged)
        if sighting.is_baseline or arrival.event.own:
            defaults.backdate_inserted(work, record, link, arrival, edited)
        if self.writer is not None and self._route.exact and not (arrival.event.own or EXISTS in edited):
            defaults.backdate_filled(work, record, link, arrival, edited, new, may_be_unlogged=unlogged)
        if sighting.has_returned:
            self._date_after_deletion(record, link, edited)
        if EXISTS in edited and self._route.exact and not arrival.event.own:
            self._date_nulls_of_new_row(record, link, edited)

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

    # -- step 5

    def finish(self, sighting: Sighting) -> bool:
        """Have the link stored and the edits merged.  Return whether there are any."""
        if sighting.edited is None and not sighting.is_new_echo:
            return False
        record, link, arrival, edited = sighting.record, sighting.link, sighting.arrival, sighting.edited or []
        record.dirty[self._route.link_prefix] = self._route.rules
        note_event(link, arrival.origin.received, arrival.version, arrival.event.ref)
        if self._flow.is_keyless and self._route.two_way and EXISTS in edited:
            note_successor(link, self._successor(arrival))
        if sighting.is_missed:
            self._mark_missed(link, edited)
        if arrival.changed_keys:
            cascades.mark_cascades(sighting.work, self._route, link, arrival.changed_keys, edited)
        is_certain = arrival.is_logged_edit and sighting.is_next_state
        record.note_steps(self._flow.link, link.edits, edited, is_certain=is_certain)
        self._hand_to_merge(record, sighting.snapshot, arrival, edited)
        return bool(edited)

    def _successor(self, arrival: Arrival) -> str | None:
        """Return the key of the record that an update has turned a row without a key into."""
        with suppress(Invalid):
            if arrival.event.deleted and (columns := arrival.event.data.get(SUCCESSOR)):
                return self._route.mapper.key(columns)
        return None

    def _mark_missed(self, link: Link, edited: list[str]) -> None:
        """An edit that only verification has found can be older than its rivals."""
        for name in self._plain_fields(edited):
            if is_dated(time := link.edits[name].time) and link.basis(name, time) is Basis.REPORTED:
                corrections.mark(link, name, Basis.FOUND)

    def _hand_to_merge(self, record: Record, snapshot: Snapshot, arrival: Arrival, edited: list[str]) -> None:
        if self._flow.dry_run:
            self._log_dry_run(record, snapshot, edited)
        elif edited:
            record.touch(edited)
            record.caused_by(arrival, self._flow.system)
            corrections.attribute_edits(record.links[self._route.link_prefix], arrival.correlation)
        elif not self._fields.ledgers <= record.merged.values.keys():
            record.touch(())  # the snapshot may have a ledger's opening level
        if arrival.event.own and record.merged.conflicts:
            # A write that was under way when a question opened has changed this system's side of it.
            asked = [name for name in snapshot if record.merged.open_conflict(name) == "manual"]
            has_replaced_row = arrival.event.type == "insert" and record.merged.open_conflict(WHOLE_RECORD)
            if (asked := self._plain_fields(asked)) or has_replaced_row:
                record.touch(asked)

    def _plain_fields(self, names: list[str]) -> list[str]:
        """Return those of the fields in which the last edit wins."""
        return [name for name in names if name != EXISTS and self._route.rules.policies.get(name, "lww") == "lww"]

    def _log_dry_run(self, record: Record, snapshot: Snapshot, edited: list[str]) -> None:
        if edited:
            values = {name: snapshot.get(name) for name in edited if name != EXISTS}
            shown = masked(values) if snapshot[EXISTS] else "deleted"
            log.info("%s (dry run) would set %s: %s", self._flow.name, record.name, shown)


def _written_fields(route: Route, routes: Sequence[Route], policy: str) -> list[str]:
    """Return the fields with a policy that the hub both reads from a flow's system and writes to it."""
    linked = [each for each in routes if each.two_way and each.link_prefix == route.link_prefix]
    writers = [each.mapper for each in linked if each.flow.outbound and not each.flow.dry_run]
    names = [name for name, found in route.rules.policies.items() if found == policy]
    return [name for name in names if any(writer.sends(name) for writer in writers)]
