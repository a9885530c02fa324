"""Protects the hub's copy of a system that was restored, while the decision about it waits for a person.

A restore sets sequences back, so a new row can get the key of one that the restore has removed.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.core.pages import Invalid
from crdtsync.hub.links.edit import EXISTS, Snapshot
from crdtsync.hub.logs import verifications
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work


def is_undecided(work: Work, route: Route) -> bool:
    """Whether the system of a flow was restored, and has not been brought in line since."""
    gap = verifications.open_gap(work.state, route.flow.name)
    return gap is not None and "restored" in gap.kinds


def _may_reuse_keys(work: Work, route: Route) -> bool:
    """The inserts into a table that was emptied are a reload, which brings the same records again."""
    gap = verifications.open_gap(work.state, route.flow.name)
    return gap is not None and "restored" in gap.kinds and "emptied" not in gap.kinds


def check_insert(work: Work, route: Route, record: Record, snapshot: Snapshot) -> None:
    """Raises Invalid if a row that the system has just inserted would overwrite another one."""
    known = work.link(record, route.link_prefix).known
    if known.get(EXISTS) and not snapshot.items() <= known.items() and _may_reuse_keys(work, route):
        raise Invalid(
            f"{route.flow.system} was restored, and has given a new row the key of a record that it lost. "
            "Give the row another key there, or replay this event to overwrite the record."
        )
