"""Marks the edits whose time is unknown, because a database's log has a gap and its rows have not been compared yet.

An event shows the whole row, and so also the edits that the gap has hidden.  With the event's time, such an edit would
win against a later one in another system.  `merge/undated.py` asks a person instead.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links.edit import EXISTS, INITIAL
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import verifications


def may_be_hidden(work: Work, route: Route) -> bool:
    """Whether the flow's rows may have edits that neither its log nor a verification has shown.

    A restored hub doubts the order of all edits; see `merge/undated.py`.
    """
    gap = verifications.open_gap(work.state, route.flow.name) if route.exact else None
    if gap is None or gap.state_time or not gap.hides_edits:
        return False
    return not verifications.is_compared(work.state, route.flow.name, route.fingerprint, gap)


def doubt_times(work: Work, route: Route, link: Link, names: list[str]) -> None:
    """Call it with the fields that an update in the log has edited.  A hub of format 1 refuses a link with the mark."""
    if work.entity(route.flow.entity).layout.format < 2 or not may_be_hidden(work, route):
        return
    for name in (link.edits.keys() & names) - {EXISTS}:
        if route.rules.policies.get(name, "lww") == "lww" and link.edits[name].time > INITIAL:
            link.doubted[name] = link.edits[name].time
