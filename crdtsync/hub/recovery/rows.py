"""Reads the rows of a table that has kept its base, where its log cannot tell who has changed them, or when.

That is so after a lost log, a migration, and a time in which the hub file has left the table out.  The hub knows the
outcome of each delivery, or the table would have no trusted base.  A field is *hidden* from the gap until its row has
shown it once.  After that, the log is believed.

- A delivery that was answered is in the row, even if its echo is lost.  So a return to the earlier value is an edit.
- A hidden value that agrees with the record is no edit.
- Any other hidden difference is an edit.  A counter's is added, and the others get the mark FOUND for `undated.py`.
- An echo shows the whole row, so its hidden differences are left for the next update or for verification.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.generated_keys import keys_can_clash
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import OpenGap, is_compared, open_gap
from crdtsync.hub.store.links import assumptions, corrections, gaps, observation, pending_writes
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, UNKNOWN, Snapshot, Version, is_dated, time_of
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.state import State


def unechoed_updates(store: State, route: Route, link: Link, version: Version) -> Snapshot:
    """Return the values that a row had got by a version, and whose echoes an open gap has swallowed."""
    gap = open_gap(store, route.flow.name) if link.pending_versions else None
    if gap is None or not (gap.has_gone_back or _has_lost_only_log(gap)):
        return {}
    if is_compared(store, route.flow.name, route.fingerprint, gap):
        return {}
    is_unseen = link.synced <= max(gap.since, gap.lost_at)
    return {
        name: value
        for name, value in link.pending.items()
        if name in link.pending_versions and not link.is_written_after(name, version)
        if is_unseen or (name in link.versions and route.rules.policies.get(name) == "sum")
    }


def _has_lost_only_log(gap: OpenGap) -> bool:
    return not (gap.is_log_whole or gap.may_have_gone_back)


def _awaits_other_row(route: Route, record: Record, link: Link) -> bool:
    """Return whether another system has inserted the row again, with values that this one has yet to get."""
    merged, policies = record.merged, route.rules.policies
    names = (name for name in merged.values.keys() & link.known.keys() if policies.get(name) not in ACCUMULATING)
    is_reinserted = merged.time_of(EXISTS) > max(link.last_seen(EXISTS), time_of(link.edits.get(EXISTS)))
    return is_reinserted and not all(link.has(name, merged.values[name]) for name in names)


class Recovery:
    """Takes one event of one row during a gap.  Make it and call `prepare` before the link observes the event."""

    def __init__(
        self, work: Work, route: Route, writer: Route | None, record: Record, arrival: Arrival, gap: OpenGap
    ) -> None:
        """`writer` is the route that writes the same table."""
        self._work, self._route, self._writer, self._record = work, route, writer, record
        self._arrival, self._event, self._gap = arrival, arrival.event, gap
        link = self._link = work.link(record, route.link_prefix)
        self._is_compared = is_compared(work.state, route.flow.name, route.fingerprint, gap)
        self._is_answer = self._is_compared and arrival.origin.kind == "scan"  # a person has chosen this row
        is_unread = not (gap.is_log_whole or self._is_compared)
        self._is_unseen = is_unread and link.synced <= max(gap.since, gap.lost_at)
        self._is_unseen |= gap.lacks_base and arrival.origin.kind == "scan"
        self._is_new_row = not link.known.get(EXISTS)
        self._unechoed = unechoed_updates(work.state, route, link, arrival.version)
        self._is_replaced = _awaits_other_row(route, record, link)
        self._hidden: set[str] = set()

    def prepare(self, snapshot: Snapshot, *, replaces_row: bool) -> Snapshot:
        """Give the link all that is no edit.  Returns the part of the snapshot that it is to observe.

        An insert that `replaces_row` is compared with that row; see `stages/edits/reinsertions.py`.
        """
        link, version = self._link, self._arrival.version
        may_lack_echoes = self._gap.has_unknown_writes and not self._event.own and version >= link.version
        if not snapshot[EXISTS]:
            if may_lack_echoes and link.pending.get(EXISTS):
                gaps.take_hidden_creation(link)
                self._record.dirty[self._route.link_prefix] = self._route.rules
            is_undated = self._gap.has_unknown_writes and not (self._gap.may_have_gone_back or self._is_compared)
            self._hidden = {EXISTS} if is_undated and self._arrival.origin.kind == "scan" else set()
            return snapshot
        self._take_unechoed_deletion()
        if self._event.type == "insert" and self._arrival.origin.kind != "scan":
            if may_lack_echoes and replaces_row and link.exists:
                self._take({name: value for name, value in link.pending.items() if self._is_delivered(name)})
            return snapshot
        names = [name for name in snapshot if version >= link.versions.get(name, link.version)]
        self._hidden = {name for name in names if self._is_unseen or name in link.versions}
        if self._is_new_row and link.may_exist and self._gap.has_unknown_writes and EXISTS in names:
            self._hidden = set(names)
            self._take_creation(snapshot)
        if self._event.own:
            certain = {name: value for name, value in snapshot.items() if self._is_certain_in_echo(name, value)}
            for name in (snapshot.keys() - certain.keys()) & link.written.keys():
                if self._policy(name) == "sum":  # the gap explains the total in the answer
                    pending_writes.deny_rounding(link, name)
            return certain
        for name in (name for name in names if name != EXISTS):
            if self._policy(name) == "sum":
                if self._is_delivered(name) and (self._gap.has_unknown_writes or self._is_answer):
                    self._take({name: link.pending[name]})
            elif self._gap.has_unknown_writes or name in self._hidden:
                self._prepare_value(name, snapshot[name])
        return snapshot

    def _take_unechoed_deletion(self) -> None:
        """Make a row new that follows an answered deletion."""
        link, arrival, merged = self._link, self._arrival, self._record.merged
        is_deleted = link.pending.get(EXISTS) is False and not (merged.exists or link.is_removed)
        is_later = arrival.version >= link.version and (arrival.origin.kind == "scan" or self._event.type == "insert")
        if is_deleted and is_later and self._is_unseen and _has_lost_only_log(self._gap) and not self._event.own:
            observation.observe(link, self._route.rules, {EXISTS: False}, link.version, arrival.time, own=True)
            self._record.dirty[self._route.link_prefix] = self._route.rules
            self._is_new_row = True

    def _policy(self, name: str) -> str:
        return self._route.rules.policies.get(name, "lww")

    def _is_written(self, name: str) -> bool:
        return self._writer is not None and self._writer.mapper.sends(name)

    def _take(self, values: Snapshot) -> None:
        for name, value in values.items():
            pending_writes.take_echo(self._link, name, value)
        self._record.dirty[self._route.link_prefix] = self._route.rules

    def _take_creation(self, row: Snapshot) -> None:
        """The hub has set out to insert this row.  Without an answer or an echo, it can be the application's own."""
        link, merged = self._link, self._record.merged
        is_ours = self._route.flow.has_local_ids or link.pending.get(EXISTS) or self._event.own
        if not (is_ours or (merged.exists and not keys_can_clash(self._work.state, self._route))):
            return
        sent = {name: value for name, value in (merged.values | link.pending).items() if name in link.written}
        sent = {name: value for name, value in sent.items() if name in row and name != EXISTS}
        self._is_new_row = False
        self._take({EXISTS: True} | (sent if merged.exists else row))
        for name in sent if merged.exists else ():
            # The record may have been created again since this insert, which then lacks the edits of that creation.
            if (time := merged.time_of(name)) <= min(link.created_at, merged.time_of(EXISTS)):
                assumptions.assume_written(link, name, Written(sent[name], sent[name], time, time))

    def _is_certain_in_echo(self, name: str, value: object) -> bool:
        """Return whether a value cannot come from the gap."""
        link, gap = self._link, self._gap
        is_counter = self._policy(name) == "sum"
        if name == EXISTS or name not in link.known or value == link.present(name):
            return True
        if equal(value, link.known[name]) and not (is_counter and name in self._unechoed):
            return True
        if name in self._hidden and is_counter:
            return False
        is_delivered = link.is_written_after(name, self._arrival.version)
        if name in link.written and (is_delivered or equal(value, self._record.merged.values.get(name, UNKNOWN))):
            return True
        if name in self._hidden or gap.may_have_gone_back:
            return False
        # Beside a whole log, a cascade or a migration can change the row at any time.
        return gap.has_unknown_writes or is_counter or name not in link.written or self._may_lack_answer(name)

    def _may_lack_answer(self, name: str) -> bool:
        """Return whether the field has been due, and no stored answer explains this echo, as after a kill.

        The record may have changed again since that write, so its present value is no guide.
        """
        return not self._link.pending and self._record.merged.time_of(name) > self._link.last_certain(name)

    def _is_delivered(self, name: str) -> bool:
        """Return whether the hub has written a field before this event, and has had an answer but no echo."""
        return name in self._link.pending and not self._link.is_written_after(name, self._arrival.version)

    def _prepare_value(self, name: str, value: object) -> None:
        link, merged = self._link, self._record.merged
        is_unchanged = equal(value, link.known.get(name, UNKNOWN)) and name not in self._unechoed
        if is_unchanged or (self._is_new_row and not merged.exists):
            return
        if self._is_delivered(name):
            self._take({name: link.pending[name]})
        is_side = self._policy(name) == "ledger"
        is_merged = time_of(link.edits.get(name)) <= merged.time_of(name)
        agrees = is_merged and equal(value, merged.values.get(name, UNKNOWN))
        if agrees and name in self._hidden and self._is_written(name) and not is_side:
            assumptions.assume_form(link, name, value, value, merged.time_of(name))
            self._take({name: value})

    def mark(self, edited: Sequence[str]) -> None:
        """Mark those of the edits that the link has just found which were hidden.

        If the record still has the value that such an edit has replaced, only this side has left the base.  The edit
        then follows all others, even one that has set the value again.
        """
        link, merged = self._link, self._record.merged
        for name in () if self._is_answer else self._hidden.intersection(edited, link.edits):
            edit = link.edits[name]
            if name == EXISTS:
                if not edit.value or (is_dated(edit.time) and not (self._event.own or self._event.previous)):
                    corrections.mark(link, name, Basis.FOUND)
            elif self._policy(name) == "ledger":
                time = None if edit.value is None else max(edit.time, self._arrival.time)
                corrections.mark(link, name, Basis.FOUND, time)
            elif self._is_compared or self._policy(name) in (*ACCUMULATING, "fww"):
                continue
            elif is_dated(edit.time) and link.basis(name, edit.time) is not Basis.DEFAULT:
                if equal(edit.old, merged.values.get(name)) and not self._is_replaced:
                    corrections.date_edit(link, name, edit.time, after=max(edit.after, merged.time_of(name)))
                corrections.mark(link, name, Basis.FOUND)
