"""Tells operators about a recovery.  The status and `reconcile` take their sentences from here."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.doubted_counts import HELD_LEVELS
from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.phases import Phase

ROWS = (state.GAPS, OUTDATED, held_rows.UNDECIDED)  # the prefixes of the rows that these functions read
STATE = "gap"
UNDECIDED = "Some rows wait until all their databases are compared, or an answer is carried out."
RESTORE_SECONDS = 300.0  # for which a restore is still news after the hub has recovered


def state_of(store: State, flow: str, entity: str) -> tuple[str, str] | None:
    """Return the `state` and the `detail` of a flow's verification in the status, or None if it has no gap."""
    if (gap := open_gap(store, flow)) is not None:
        return STATE, gap.reason
    if not store.rows.get(held_rows.UNDECIDED + entity):
        return None
    id = store.rows.get(held_rows.QUESTION, "")
    question = store.rows.get(state.OPEN_CONFLICTS + id, {})
    if entity in question.get("held", ()):
        return "decision", f"See: crdtsync hub conflicts show {id}"
    if id and store.is_sites_copy and not store.rows.get(held_rows.ANSWERING):  # it does not get the question
        return STATE, f"{UNDECIDED} A question is open at the office."
    return STATE, UNDECIDED


def state_of_levels(store: State, entity: str, links: str) -> tuple[str, str] | None:
    """Return the same for a flow whose stock levels are held."""
    is_held = store.rows.get(HELD_LEVELS + links) or any(store.bucket.keys(f"{HELD_LEVELS}{entity}:"))
    return (STATE, "Stock levels differ, and are not written until they are explained.") if is_held else None


def holds_rows(store: State) -> bool:
    """Return whether any row waits for its comparison or for an answer, even if no question is asked yet."""
    return any(store.bucket.keys(held_rows.UNDECIDED))


def phase_of(store: State, flow: str, verification: str) -> Phase | None:
    """Return the phase that a recovery gives a flow whose verification has this `state`."""
    return Phase.RECOVERING if verification == STATE or store.rows.get(OUTDATED + flow) is not None else None


def about_hub(store: State, flows: Iterable[str]) -> list[Alert]:
    """Return an alert if a restored hub has yet to read any of these flows again."""
    names = [name for name in flows if store.rows.get(OUTDATED + name) is not None]
    text = f"The hub's state is from an earlier copy. Writes wait until these flows are read again: {', '.join(names)}."
    return [alerts.RESTORE.alert(text)] if names else []


def about_past_restore(store: State, present: list[Alert]) -> list[Alert]:
    """Return an alert about a recent restore, which may be over before the first look, unless one is present."""
    is_recent = is_before_recovery(store.rows, store.clock.time() - RESTORE_SECONDS)
    is_news = is_recent and not any(alert.kind is alerts.RESTORE for alert in present)
    return [alerts.RESTORE.alert("The hub has been restored, and has read its sources again.")] if is_news else []


def about_flow(system: str, verification: str, detail: str) -> list[Alert]:
    """Return an alert if a flow's verification has the `state` of a recovery."""
    return [alerts.UNVERIFIED.alert(f"A gap is not verified yet. {detail}", system)] if verification == STATE else []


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
