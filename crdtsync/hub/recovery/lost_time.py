"""Says which flows a restored hub has yet to read again, and dates the documents that their scans find."""

from __future__ import annotations

from crdtsync.hub.connector import Connector
from crdtsync.hub.mapping.pages import Reading
from crdtsync.hub.records.ledger_reads import LONG_AGO
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import Rows, State

RESTORED = state.ROOT + "restored"  # when the hub last noticed its restore, or last finished reading a flow again
OUTDATED = RESTORED + "/"  # + inbound flow: when the restore was noticed
LOST_SINCE = state.ROOT + "lost-since/"  # + such a flow: when the restored state was last current
FORGETFUL = state.ROOT + "forgetful/"  # + outbound flow, which has had writes that a restore has lost


def lost_since(rows: Rows, flow: str) -> float:
    """Return when a restored hub's state was last current, or 0 once it has read this flow again."""
    return 0 if rows.get(OUTDATED + flow) is None else float(rows.get(LOST_SINCE + flow, 0))


def doubt_notes(connector: Connector, store: State) -> None:
    """Tell a connector which of its notes a restored hub may lack.

    It reads a table in place of its notes of a flow's writes until that flow is read again.  Only a flow that passes
    deletions on takes the edits again that this hides.
    """
    rows = store.rows

    def may_have_created(flow: Flow, key: str) -> bool:
        if rows.get(FORGETFUL + flow.name) is None:
            return False
        return Work(store).record(flow.entity, key).merged.time_of(EXISTS) <= float(rows.get(RESTORED))

    connector.has_outdated_notes = lambda flow: bool(flow.deletes) and rows.get(OUTDATED + flow.name) is not None
    connector.may_have_created = may_have_created


def undated_since(work: Work, reading: Reading) -> float | None:
    """Return the earliest possible time of a document that a later backfill has read without a time, or else None."""
    origin, flow = reading.arrival.origin, reading.flow.name
    is_undated = origin.baseline and reading.arrival.event.time is None and flow not in origin.filling
    return lost_since(work.state.rows, flow) if is_undated else None


def time_of_document(work: Work, reading: Reading) -> float:
    """Return the time of a document that has none of its own.

    One that a first backfill finds is part of every count.  One that a later backfill finds is from a gap, and so is
    older than all that the log still has.
    """
    origin, flow = reading.arrival.origin, reading.flow.name
    if not origin.baseline or reading.arrival.event.time is not None:
        return reading.arrival.time
    if flow in origin.filling:
        return LONG_AGO
    backfill = work.cached(state.BACKFILLS + flow)
    is_running = backfill is not None and backfill["finished"] is None
    return (lost_since(work.state.rows, flow) or backfill["started"]) if is_running else reading.arrival.time
