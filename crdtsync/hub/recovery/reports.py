"""Tells operators about a recovery.  The status and `reconcile` take their sentences from here."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

ROWS = (state.GAPS, OUTDATED)  # the prefixes of the rows that these functions read


def cause(store: State, flow: str) -> str | None:
    """Return why a flow is being recovered, or None if it is not."""
    gap = open_gap(store, flow)
    return None if gap is None else gap.reason


def is_outdated(store: State, flow: str) -> bool:
    """Return whether a restored hub has yet to read a flow again."""
    return store.rows.get(OUTDATED + flow) is not None


def about_hub(store: State, flows: Iterable[str]) -> list[Alert]:
    """Return an alert if a restored hub has yet to read any of these flows again."""
    names = [name for name in flows if is_outdated(store, name)]
    text = f"The hub's state is from an earlier copy. Writes wait until these flows are read again: {', '.join(names)}."
    return [alerts.RESTORE.alert(text)] if names else []


def about_flow(system: str, cause: str) -> Alert:
    return alerts.UNVERIFIED.alert(f"A gap is not verified yet. {cause}", system)


def why_not_repaired(store: State, flow: Flow) -> str:
    """Return why only the recovery may take the rows of a flow's table, or ""."""
    gap = open_gap(store, flow.name)
    if gap is None or not (gap.may_have_gone_back and flow.inbound):
        return ""
    what = "was restored" if "restored" in gap.kinds else "has emptied or replaced the table"
    return f"Nothing was repaired, because {flow.system} {what}."


def judges_missing_rows(store: State, flow: str) -> bool:
    """Return whether the recovery has yet to decide if the rows that a flow's table lacks are deleted."""
    gap = open_gap(store, flow)
    return gap is not None and (gap.is_reload or "held" in gap.kinds)
