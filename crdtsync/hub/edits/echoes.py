"""Reads the echoes of the hub's own writes with care while a system's log has a gap that is not verified yet.

An echo shows the whole row, and so also what has happened in the gap.  A missed edit of a field that the hub has once
written would pass for the hub's own, and be undone.  A value that a restore has reverted would pass for a trigger's
edit, and reach every system although the decision waits for a person.  Both are left for verification to find.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import EXISTS, UNKNOWN, Snapshot
from crdtsync.hub.links.link import Link
from crdtsync.hub.logs import verifications
from crdtsync.hub.logs.verifications import OpenGap
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work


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
