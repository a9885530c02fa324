"""Reads a table that has gone back in time, while the hub's own state is whole.

Each row that differs from its link goes to `rule.py`, since nothing says which of its values are the backup's.  Only
what a log has shown since the restore is an edit: a deletion, a new row, and an amount that is added to a counter.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.observer import Observer
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.recovery.rule import ABSENT
from crdtsync.hub.stages.edits.finder import EditFinder
from crdtsync.hub.stages.edits.openings import counters_before
from crdtsync.hub.store import state
from crdtsync.hub.store.links import gaps
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, time_of
from crdtsync.hub.store.links.link import Link

REUSED = state.ROOT + "reused/"  # + digest of link and key: a new row has taken the key of a record that was lost


class RestoredTable:
    """Stands in for the finder of edits until the question about the `gap` is answered.

    Once the table `is_compared`, only an insert can be the restore's, as a dump may still be being loaded.
    """

    def __init__(self, route: Route, ordinary: EditFinder, gap: OpenGap, *, is_compared: bool) -> None:
        self._route, self._ordinary, self._gap, self._is_compared = route, ordinary, gap, is_compared
        self._is_alone = not (route.two_way or ordinary.has_other_links)
        self._observer = Observer(route, has_gone_back=True, knows_base=True)

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        """A restore sets sequences back.  Raises Invalid for a new row whose key an answer may need for a lost one."""
        link, name = work.link(record, self._route.link_prefix), state.digest(self._route.link_prefix, record.key)
        is_reused = work.get(REUSED + name) == self._gap.since
        if is_reused and (arrival.origin.attempts or not snapshot[EXISTS]):
            work.late[REUSED + name] = None
        elif not arrival.origin.attempts and (is_reused or self._reuses_key(record, link, snapshot, arrival)):
            work.late[REUSED + name] = self._gap.since
            if link.exists:
                self._observer.find(work, record, ABSENT, arrival)
            if arrival.origin.kind == "scan":
                return None
            raise held_rows.reused_key(self._route)
        is_edit = self._is_edit(work, record, link, snapshot, arrival)
        return self._ordinary.screen(work, record, snapshot, arrival) if is_edit else snapshot

    def _reuses_key(self, record: Record, link: Link, row: Snapshot, arrival: Arrival) -> bool:
        if not _is_logged_insert(arrival) or self._gap.loaded_at or arrival.version <= link.version:
            return False
        if link.exists:
            return not row.items() <= (link.known | link.pending).items()
        return held_rows.replaces_lost_row(record, link, row)

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        link = work.link(record, self._route.link_prefix)
        if not self._is_edit(work, record, link, snapshot, arrival):
            if snapshot[EXISTS] and record.merged.withdrawn and link.outside is not None and self._is_alone:
                gaps.take_row(link, ABSENT, link.version)  # so it returns to the filter as a deleted row would
            if not (snapshot[EXISTS] and link.exists):
                return self._note(work, record, snapshot, arrival)
            before = snapshot | counters_before(self._route, arrival.event) if arrival.is_logged_edit else snapshot
            # A restore cannot have reverted a field of which the hub has no earlier value.
            known = {name: value for name, value in before.items() if not link.has_never_seen(name)}
            self._note(work, record, known | {EXISTS: True}, arrival)
            if _is_logged_insert(arrival):  # or it would count as entered again
                return False
        return self._ordinary.find(work, record, snapshot, arrival)

    def _is_edit(self, work: Work, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival) -> bool:
        """Return whether no part of a snapshot can come from the backup."""
        is_unknown = not (link.known or link.may_exist or record.merged.version)
        is_new = is_unknown and snapshot[EXISTS] and not self._gap.lacks_mark
        if is_new or arrival.origin.attempts or arrival.version < link.version:
            return True
        if _is_logged_insert(arrival):
            # Only the application inserts a row that it has just deleted, or that the table has never had.
            is_fresh = not link.known or time_of(link.edits.get(EXISTS)) >= self._gap.since // 1
            is_known = link.exists or link.has_missed_row or (record.merged.is_vacated and not link.known)
            is_fresh |= self._route.link_prefix + record.key in work.before_deletion
            return is_fresh and not (self._gap.loaded_at or is_known)
        return self._is_compared or (arrival.origin.kind != "scan" and not snapshot[EXISTS])

    def _note(self, work: Work, record: Record, row: Snapshot, arrival: Arrival) -> bool:
        """A row that is just as the hub has left it has only lost its echoes."""
        link = work.link(record, self._route.link_prefix)
        had = ABSENT | link.known | link.pending
        if link.found or not all(equal(had.get(n), row[n]) for n in row):
            return self._observer.find(work, record, row, arrival)
        if link.pending:
            gaps.take_row(link, row, arrival.version)
            record.dirty[self._route.link_prefix] = self._route.rules
        return False


def _is_logged_insert(arrival: Arrival) -> bool:
    return arrival.event.type == "insert" and arrival.origin.kind != "scan" and not arrival.event.own
