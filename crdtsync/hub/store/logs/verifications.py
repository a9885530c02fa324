"""The report of a flow's last verification says how far the flow can be trusted.

It is stored as a dict, by the name of the flow.  Of the two flows of a two-way link, the one that reads has it.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.gate_policy import Cause
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

CORRELATION = "verification"  # of the edits that a pass has found

# Whether a load has undone the table's latest changes.  `exact`: it has set rows back, and has hardly anything new.
Rollback = Literal["", "partial", "exact"]


class Question(Struct):
    """A verification has asked a person in a conflict, or waits for the rest of a reload."""

    conflict: str  # its id; empty for such a wait
    records: int  # how many it is about
    gap: str  # the id of the gap that was open when they were last counted, if any
    cause: Cause = "repair"
    passes_at: float = 0  # without an answer, if it ever does
    missing: str = ""  # then a digest of the keys of the missing records
    since: float = 0  # after a load: when it last made progress
    lacking: int = 0  # the records that were missing then
    offer: Allowance | None = None  # what an answer with `always` allows
    rollback: Rollback = ""


class Report(Struct):
    fingerprint: str  # of the flow; one that has changed starts again
    since: float  # when the hub began to verify the flow
    has_changed: bool = False  # the flow was another one at its last pass without drift, as with another `key`
    finished: float | None = None  # the last complete pass; the counts are of that pass
    records: int = 0  # that the system has, or should have
    different: int = 0  # of them
    drift: int = 0  # of the different ones, those that are not known to be repaired, and wait for no person
    foreign: int = 0  # records of a target that the hub has never had
    example: str = ""  # of the drift
    repaired: int = 0  # records for which a repair was made, in all passes
    adapted: list[str] = []  # see `Side.adapted`
    question: Question | None = None
    error: str = ""  # why the last pass did not come to its end
    unlisted: str = ""  # why the system cannot list the flow's records, if that has shown only once connected
    request: str | None = None  # the last one of an operator that has been carried out
    epoch: str | None = None  # see `CanWrite.data_epoch`
    former: str = ""  # with `has_changed`, the fingerprint at that pass
    recovered: float = 0  # when a pass last closed a gap that may have hidden edits
    reload_pause: float = 0  # the longest time, in s, after which rows that a load had left out have come back
    replaced: float = 0  # when a pass last ended that followed a restore, or the replacement of the table
    orphans: list[str] = []  # the columns of each foreign key for which some rows have no parent
    refused: int = 0  # of the drift, the records that had a dead letter
    other_example: str = ""  # of the rest of the drift
    dropped: int = 0  # refused deliveries whose dead letters a person has dropped since the pass


def ensure_pass(store: State, flow: Flow) -> None:
    """Request a pass over a source that has no regular ones."""
    if flow.inbound and flow.verify and flow.verify_every is not None and not flow.verify_every:
        store.rows.put(state.VERIFY_REQUESTS + flow.name, store.clock.unique_id())


def load_report(store: State, flow: str, fingerprint: str) -> Report | None:
    row = store.logs.get(state.VERIFIED + flow)
    return msgspec.convert(row, Report) if row is not None and row["fingerprint"] == fingerprint else None


def begin_report(store: State, flow: str, fingerprint: str) -> Report:
    """Return the flow's report.  A flow that is new or has changed gets an empty one."""
    if (report := load_report(store, flow, fingerprint)) is None:
        report = Report(fingerprint, store.clock.time())
        if (earlier := store.logs.get(state.VERIFIED + flow)) is not None:
            report.former = earlier.get("former", "") if earlier["has_changed"] else earlier["fingerprint"]
            report.has_changed = report.former != fingerprint  # otherwise a mistake was corrected
        store_report(store, flow, report)
    return report


def store_report(store: State, flow: str, report: Report) -> None:
    store.logs.put(state.VERIFIED + flow, msgspec.to_builtins(report))
