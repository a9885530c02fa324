"""Keeps the hub's own writes from passing on what a restore has reverted, while that waits for a person.

The echo of a write shows the whole row.  Its other fields would count as edits, as if a trigger had changed them.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import EXISTS, UNKNOWN, Snapshot
from crdtsync.hub.links.link import Link
from crdtsync.hub.logs import verifications
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work


def is_undecided(work: Work, route: Route) -> bool:
    """Whether the system of a two-way flow was restored, and has not been brought in line since."""
    gap = verifications.open_gap(work.state, route.flow.name) if route.two_way else None
    return gap is not None and "restored" in gap.kinds


def without_reverted(echo: Snapshot, link: Link, record: Record) -> Snapshot:
    """The part of an echo that the hub expects.  Verification finds the rest."""

    def is_expected(name: str) -> bool:
        written = link.written[name].stored if name in link.written else UNKNOWN
        known = (values.get(name, UNKNOWN) for values in (link.known, link.pending, record.merged.values))
        return name == EXISTS or name not in link.known or echo[name] in (written, *known)

    return {name: value for name, value in echo.items() if is_expected(name)}
