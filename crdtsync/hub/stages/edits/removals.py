"""Tells the removal of a row that has left a system's subset from a deletion, which would reach all other systems.

A deletion that the log shows as the application's is an edit as anywhere, even if the row was about to leave.  Any
other is a removal if it can be one.  At worst the hub then writes a row again that somebody has deleted.

A log shows a cascade as the application's, so the gate lets no removal have one.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Invalid
from crdtsync.hub.records.generated_keys import keys_can_clash
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links import assumptions, gaps, observation
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import verifications


def _is_elsewhere(record: Record, link: Link) -> bool:
    return link.is_removed and not link.known.get(EXISTS) and record.merged.exists


def _is_backfill(arrival: Arrival) -> bool:
    """Unlike verification, a backfill can be ahead of the log."""
    return arrival.origin.baseline and arrival.event.correlation != verifications.CORRELATION


class Removals:
    """Serves a flow that reads a table which the hub writes under a subset."""

    def __init__(self, route: Route) -> None:
        self._route, self._flow = route, route.flow

    def take(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        """Give the link a snapshot that is part of a removal, and so has no edit.  Returns whether it is one."""
        route, link = self._route, work.link(record, self._route.link_prefix)
        if arrival.version < link.version:
            return False
        if snapshot[EXISTS] and not (arrival.event.own and link.is_removed):
            if _is_elsewhere(record, link):
                assumptions.pass_over(link, self._counted(record, snapshot, arrival))
            return False
        members = Members(work.state, self._flow.system)
        if not snapshot[EXISTS]:
            if not (members.is_divided(record.entity) and self._is_removal(work, link, arrival)):
                return False
            observation.take_removal(link, arrival.version)
        elif members.outside(record.entity, [record.key]):  # a reference was cleared, so that a cycle of rows can go
            observation.observe(link, route.rules, snapshot, arrival.version, arrival.time, own=True)
        else:
            return False
        record.dirty[route.link_prefix] = route.rules
        observation.note_event(link, arrival.origin.received)
        return True

    def _counted(self, record: Record, row: Snapshot, arrival: Arrival) -> Snapshot:
        """Return how much of the counters the record has already, in a removed row that somebody has put back.

        The application's insert sets them, as after its own deletion.  Any other row may be an old copy.
        """
        is_entered = arrival.is_logged_edit and arrival.event.type == "insert" and not arrival.origin.attempts
        values = row | record.merged.values if is_entered else row
        return {name: values[name] for name in row if self._route.rules.policies.get(name) == "sum"}

    def _is_removal(self, work: Work, link: Link, arrival: Arrival) -> bool:
        if link.is_removed:  # the application may also finish a removal that was refused or withheld
            return not arrival.is_logged_edit or link.refused.get(EXISTS) is False or not link.known.get(EXISTS)
        if arrival.is_logged_edit or link.was_deleted_by_hub:
            return False
        return arrival.may_be_unknown_write or self._may_have_forgotten_writes(work)

    def explains_absence(self, work: Work, link: Link) -> bool:
        """Return whether a row that verification does not find counts as removed, so that nothing is deleted."""
        may_be_removed = link.is_removed or (not link.was_deleted_by_hub and self._may_have_forgotten_writes(work))
        return may_be_removed and Members(work.state, self._flow.system).is_divided(self._flow.entity)

    def _may_have_forgotten_writes(self, work: Work) -> bool:
        gap = verifications.open_gap(work.state, self._flow.name)
        return gap is not None and (gap.at_takeover or gap.state_time > 0)

    def note_forgotten_return(self, work: Work, record: Record, row: Snapshot, arrival: Arrival) -> None:
        """Note an unanswered insert if the hub has put a removed row back, and lost both its note and the echo.

        `recovery.py` then compares the row with its record.  A key that the application chooses may have been used
        again, so such a row has to have the record's values.
        """
        link, merged, event = work.link(record, self._route.link_prefix), record.merged, arrival.event
        is_logged_insert = event.type == "insert" and arrival.origin.kind != "scan"
        if event.own or is_logged_insert or arrival.version < link.version or not _is_elsewhere(record, link):
            return
        values = {name: value for name, value in fields_of(row).items() if name in merged.values}
        if self._may_have_forgotten_writes(work) and (
            self._flow.has_local_ids or values.items() <= merged.values.items()
        ):
            gaps.assume_return(link, values, merged.time_of(EXISTS))

    def take_back_return(self, work: Work, record: Record, arrival: Arrival) -> None:
        """Mark a row as removed again if the application's change comes before the echo of the hub's insert.

        Otherwise the application's row would pass for a new one, and add its counters a second time.
        """
        link = work.link(record, self._route.link_prefix)
        if not link.is_returning or arrival.event.own or _is_backfill(arrival) or arrival.version < link.version:
            return
        gap = verifications.open_gap(work.state, self._flow.name)
        if gap is None or not gap.has_unknown_writes or link.has_refused_creation:
            observation.take_removal(link, link.version)
            record.dirty[self._route.link_prefix] = self._route.rules

    def check_key(self, work: Work, record: Record, row: Snapshot, arrival: Arrival) -> None:
        """Raise Invalid if the application has used a key again, whose row it had entered and cannot see any more."""
        route, link, values = self._route, work.link(record, self._route.link_prefix), record.merged.values
        if arrival.event.own or arrival.origin.attempts or not _is_elsewhere(record, link) or EXISTS not in link.edits:
            return
        if arrival.origin.baseline and (_is_backfill(arrival) or verifications.open_gap(work.state, self._flow.name)):
            return  # it may be from before its removal, as in a restored database
        if keys_can_clash(work.state, route):
            lost = [name for name in row if route.rules.policies.get(name) == "sum" and row[name] != values.get(name)]
            warning = f" That replaces its {', '.join(lost)} with the record's total, so then repeat its changes."
            raise Invalid(
                f"{record.name} has left the subset of {self._flow.system}, which now has a new row with its key. "
                "Delete that row and enter it under another key. If it is the same one, replay this event."
                + (warning if lost else "")
            )
