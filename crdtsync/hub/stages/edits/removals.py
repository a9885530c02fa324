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
from crdtsync.hub.store.links import assumptions, observation
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import verifications


def is_elsewhere(record: Record, link: Link) -> bool:
    """Return whether the hub has removed the row from this system, while its record lives on."""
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
            if is_elsewhere(record, link):
                assumptions.pass_over(link, self._counted(record, snapshot, arrival))
            return False
        members = Members(work.state, self._flow.system)
        if not snapshot[EXISTS]:
            if not (members.is_divided(record.entity) and self._is_removal(link, arrival)):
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

    def _is_removal(self, link: Link, arrival: Arrival) -> bool:
        if link.is_removed:  # the application may also finish a removal that was refused or withheld
            return not arrival.is_logged_edit or link.refused.get(EXISTS) is False or not link.known.get(EXISTS)
        if arrival.is_logged_edit or link.was_deleted_by_hub:
            return False
        return arrival.may_be_unknown_write or arrival.origin.follows_failure

    def take_back_return(self, work: Work, record: Record, arrival: Arrival) -> None:
        """Mark a row as removed again if the application's change comes before the echo of the hub's insert.

        Otherwise the application's row would pass for a new one, and add its counters a second time.
        """
        link = work.link(record, self._route.link_prefix)
        if not link.is_returning or arrival.event.own or _is_backfill(arrival) or arrival.version < link.version:
            return
        observation.take_removal(link, link.version)
        record.dirty[self._route.link_prefix] = self._route.rules

    def check_key(self, work: Work, record: Record, row: Snapshot, arrival: Arrival) -> None:
        """Raise Invalid if the application has used a key again, whose row it had entered and cannot see any more."""
        route, link, values = self._route, work.link(record, self._route.link_prefix), record.merged.values
        if arrival.event.own or arrival.origin.attempts or not is_elsewhere(record, link) or EXISTS not in link.edits:
            return
        if row[EXISTS] and not _is_backfill(arrival) and keys_can_clash(work.state, route):
            lost = [name for name in row if route.rules.policies.get(name) == "sum" and row[name] != values.get(name)]
            warning = f" That replaces its {', '.join(lost)} with the record's total, so then repeat its changes."
            raise Invalid(
                f"{record.name} has left the subset of {self._flow.system}, which now has a new row with its key. "
                "Delete that row and enter it under another key. If it is the same one, replay this event."
                + (warning if lost else "")
            )
