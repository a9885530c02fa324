"""Keeps everything out of a database's share of a counter but the application's changes of the present row.

A link's edit of a counter is the total of those changes, and each is the difference between two states in the log.
A mistake in that total stays for good, whereas the next delivery corrects any other.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records import held_deletions, returning
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.differences import booked_fields
from crdtsync.hub.store.links import corrections, counters, observation, pending_writes
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, TICK, Snapshot, moved
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


class Counters:
    """Looks after the counters that one flow reads.  `readers` are all routes that read its entity."""

    def __init__(self, route: Route, readers: Sequence[Route]) -> None:
        self._route = route
        self._others = [each for each in readers if each.exact and each is not route and not each.flow.movements]
        self._names = {name for name, policy in route.rules.policies.items() if policy == "sum"}
        self._amounts = self._names | booked_fields(route)  # whose changes count, and not their values

    def prepare(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> None:
        """Call it before the link takes a snapshot."""
        link = work.link(record, self._route.link_prefix)
        is_held = record.merged.deleted_at > NEVER and held_deletions.is_held(work, record, link)
        if is_held and not snapshot[EXISTS]:
            held_deletions.save_last_edits(record, self._route.link_prefix, link)
        if link.skipped and arrival.version >= link.version and not arrival.origin.attempts:
            counters.end_skipping(link)
        if not (self._names and self._route.exact):
            return
        if snapshot[EXISTS] and record.merged.deleted_at > NEVER and not (is_held or record.merged.is_vacated):
            self._forget_deleted_rows(work, record, link)
        if snapshot[EXISTS] and link.known and (arrival.event.type == "insert" or not link.known.get(EXISTS)):
            self._take_kept_row(work, record, link, snapshot, arrival)
        is_new_key = arrival.event.type == "insert" or arrival.event.previous
        if is_new_key and record.merged.exists and not (link.known or arrival.event.own):
            self._discount_copied(work, record, link, snapshot)

    def mark_copied(self, link: Link, edited: Sequence[str]) -> None:
        """Note the totals in the echo of a forgotten insert.  They count, since the original may never be read."""
        for name in self._names.intersection(edited) if EXISTS in edited and link.exists else ():
            corrections.mark(link, name, Basis.ECHOED, share=link.known[name])

    def _discount_copied(self, work: Work, record: Record, link: Link, row: Snapshot) -> None:
        """Let a logged insert or change of key add only what the echo of the row's copy has not added already."""
        copies = [work.link(record, other.link_prefix) for other in self._others]
        for name in self._names & row.keys():
            marks = (copy.marks[name] for copy in copies if name in copy.marks and name in copy.edits)
            if totals := [mark.share for mark in marks if mark.is_copied_total]:
                counters.deduct_copied_total(link, name, max(totals))  # see `merge/copied_totals.py`

    def follow_skipped(self, work: Work, records: Sequence[Record], arrival: Arrival) -> None:
        """Take the hub's increments from an event that is quarantined or filtered, or they would count as edits later.

        The application's changes count once an event of the row is taken.
        """
        route = self._route
        is_logged = arrival.origin.kind == "stream" and not arrival.origin.attempts
        for record in records if self._amounts and route.exact and route.two_way and is_logged else ():
            link = work.link(record, route.link_prefix)
            shown = self._values_in(arrival.event, self._amounts & link.known.keys())
            if not shown or arrival.version <= link.version:
                continue
            if arrival.event.own:
                known = {name: link.known[name] for name in shown}
                values = {name: moved(had, link.skipped.get(name, had), shown[name]) for name, had in known.items()}
                with pending_writes.still_awaiting(link, values):
                    observation.observe(
                        link, route.rules, values | {EXISTS: True}, arrival.version, arrival.time, own=True
                    )
            counters.skip_event(link, shown)
            record.dirty[route.link_prefix] = route.rules

    def _values_in(self, event: Event, names: set[str]) -> Snapshot:
        """Return those of the counters that an event has, whatever is wrong with its other columns."""
        flow, values = self._route.flow, {}
        for name in () if flow.transform else names:
            if name in flow.map:
                value = expressions.getter(flow.map[name])(event.data)
            else:
                value = event.data.get(flow.column_for(name), expressions.MISSING)
            with suppress(ValueError):
                if value is not expressions.MISSING:
                    values[name] = self._route.mapper.fields.converters[name](value)
        return values

    def _take_kept_row(self, work: Work, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival) -> None:
        """A row that an undo has put back adds nothing to a total that the record has got back already."""
        kept = returning.take_note(work, self._route, record) if arrival.version >= link.version else {}
        for name, value in kept.items():
            if snapshot.get(name) == value and record.merged.values.get(name) is not None:
                pending_writes.take_echo(link, name, value)

    def _forget_deleted_rows(self, work: Work, record: Record, link: Link) -> None:
        """A record that is created again starts from nothing, also in a database that never got the deletion.

        One that has left for another key has taken its amounts along.  Those under its old key are another record's,
        which a node may not see while two nodes merge.
        """
        merged = record.merged
        void = (name for name in self._names & link.edits.keys() if link.edits[name].time <= merged.deleted_at)
        corrections.drop_edits(link, void)
        writes_all_links = work.entity(record.entity).layout.renames
        for other in self._others if writes_all_links and not (merged.exists or self._route.flow.dry_run) else ():
            old_row = work.link(record, other.link_prefix)
            if old_row.created_at <= merged.deleted_at and not self._names.isdisjoint(old_row.edits):
                corrections.drop_edits(old_row, self._names)
                record.dirty[other.link_prefix] = other.rules

    def date_edits(self, record: Record, link: Link, edited: list[str]) -> None:
        """Date a change after the counter's earlier ones, so that the new total is attributed to its system."""
        merged = record.merged
        for name in () if self._route.rules.history else self._names.intersection(edited):
            if max(INITIAL, merged.deleted_at) < link.edits[name].time <= merged.time_of(name):
                corrections.date_edit(link, name, merged.time_of(name) + TICK)
