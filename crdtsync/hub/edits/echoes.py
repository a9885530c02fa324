"""Reads the echoes of the hub's own writes with care while a system's log has a gap that is not verified yet.

An echo shows the whole row, and so also what has happened in the gap.  A missed edit of a field that the hub has once
written would pass for the hub's own, and be undone.  A value that a restore has reverted would pass for a trigger's
edit, and reach every system although the decision waits for a person.  Both are left for verification to find.

The gap may also have swallowed an echo.  The next event then shows the hub's value, which must not pass for an edit: it
would be dated now, and win against the edits that have followed it.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import EXISTS, UNKNOWN, Snapshot
from crdtsync.hub.links.link import Link
from crdtsync.hub.logs import verifications
from crdtsync.hub.logs.change_log import ChangeLog
from crdtsync.hub.logs.verifications import OpenGap
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work

LOOK_BACK = 3600  # s before a gap was noticed, from which the change log is searched for the hub's values


def open_gap(work: Work, route: Route) -> OpenGap | None:
    """None also for a flow that has no echoes."""
    return verifications.open_gap(work.state, route.flow.name) if route.two_way else None


def certain_part(echo: Snapshot, link: Link, record: Record, gap: OpenGap) -> Snapshot:
    """The fields of an echo whose values cannot come from the gap, or are edits in any case."""

    def is_certain(name: str) -> bool:
        written = link.written.get(name)
        if name == EXISTS or name not in link.known or (written is None and "restored" not in gap.kinds):
            return True
        expected = [values.get(name, UNKNOWN) for values in (link.known, link.pending, record.merged.values)]
        return echo[name] in expected or (written is not None and echo[name] == written.stored)

    return {name: value for name, value in echo.items() if is_certain(name)}


def take_lost_echoes(work: Work, route: Route, record: Record, snapshot: Snapshot, gap: OpenGap) -> bool:
    """Note the values of a snapshot that the hub has probably written.  Returns whether there are any."""
    link, merged = work.link(record, route.link_prefix), record.merged.values
    if not snapshot[EXISTS]:
        return _take_lost_creation(link, gap)
    written = link.written.keys() & merged.keys()
    unsure = {
        name: value
        for name, value in snapshot.items()
        if name in written and link.known.get(name, UNKNOWN) not in (value, merged[name])
    }
    ours = {name for name, value in unsure.items() if value in (merged[name], link.pending.get(name, UNKNOWN))}
    if len(ours) < len(unsure):
        # A write that was not confirmed before a crash has left no trace in the link.
        for entry in ChangeLog(work.state).entries(record.entity, since=gap.since - LOOK_BACK, mentioning=[record.key]):
            change = entry.change
            if change.key == record.key and change.system != route.flow.system and change.new:
                ours |= {name for name, value in unsure.items() if change.new.get(name, UNKNOWN) == value}
    for name in ours:
        link.take_echo(name, unsure[name])
    return bool(ours)


def _take_lost_creation(link: Link, gap: OpenGap) -> bool:
    """A row that the hub has created is gone.  It was deleted, unless a failover may have lost the write."""
    if not link.pending.get(EXISTS) or "failover" in gap.kinds:
        return False
    link.take_echo(EXISTS, True)
    link.pending = {}
    return True
