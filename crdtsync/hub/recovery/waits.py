"""Says which steps of the other tasks a gap holds up.  Those ask for a reason to wait, and try again later."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.flow_conflicts import open_conflicts_of
from crdtsync.hub.recovery.cascades import has_unread_cascade
from crdtsync.hub.recovery.held_rows import UNDECIDED
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.verifications import load_report
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import CHILD_ROWS, GAP, Reason

Step = Literal["rely on records", "compute", "delete parent", "end move", "disown rows", "follow drop", "drop key"]


def reason_to_wait(store: State, step: Step, flows: Iterable[Flow]) -> Reason | None:
    """Return None if a step that rests on the records of these flows may be taken now."""
    return next((GAP.about(flow.name) for flow in flows if _holds_up(store, step, flow)), None)


def reason_to_hold_moves(store: State, readers: Iterable[Route]) -> Reason | None:
    """Return None if a change of key may now cascade to the rows of these tables, which have no key.

    The cascade makes a new record of each row, which is an edit that no question covers.  So it would bring back a row
    whose deletion a gap hides, and keep a row that an answer is to remove.  A row is in doubt until its gap has closed.
    """
    for route in readers:
        name = route.flow.name
        if store.rows.get(UNDECIDED + route.flow.entity):
            return CHILD_ROWS.about(name)
        if (gap := open_gap(store, name)) is None:
            continue
        report = load_report(store, name, route.fingerprint)
        conflict = report.question.conflict if report and report.question else ""
        if conflict and store.rows.get(state.OPEN_CONFLICTS + conflict):
            return CHILD_ROWS.about(name)
        if gap.hides_edits or conflict:
            return GAP.about(name)
    return None


def _holds_up(store: State, step: Step, flow: Flow) -> bool:
    if step == "compute" and open_conflicts_of(store, flow.name, "gap"):
        return True  # the flow cannot be verified, so a person has to take note of the loss
    if step == "delete parent" and store.rows.get(UNDECIDED + flow.entity):
        return True  # its cascade would change held rows
    if (gap := open_gap(store, flow.name)) is None:
        return False
    match step:
        case "rely on records":  # some may be missing or outdated, and one row may pass for two
            return True
        case "compute":
            return "lost" in gap.kinds
        case "delete parent":  # the children may have moved to another one
            return gap.hides_edits
        case "end move":  # the row that it has not found may have another key
            return gap.lost_at > 0
        case "disown rows":  # a copy's own cascade may just have made them
            return has_unread_cascade(store, [flow])
        case "follow drop":  # an older dump may merely lack the column or the table
            return gap.may_have_older_schema
        case "drop key":  # a dump adds the keys last
            return "restored" in gap.kinds
