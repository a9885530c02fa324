"""The rows that say how far a flow can be trusted: its open gap, and the report of its last verification.

Both are stored as dicts, by the name of the flow.  Of the two flows of a two-way link, the one that reads has them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit.gate_policy import Cause
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

CORRELATION = "verification"  # of the edits that a pass has found

# See `Gap`.  `held`: the hub has held deletions back.
GapKind = Literal["lost", "failover", "emptied", "cascaded", "restored", "held"]
HIDING_EDITS = frozenset(("lost", "failover", "restored"))  # the kinds after which any value may differ
# Whether a load has undone the table's latest changes.  `exact`: it has set rows back, and has hardly anything new.
Rollback = Literal["", "partial", "exact"]


class OpenGap(Struct):
    """All gaps since the flow was last verified."""

    id: str  # changes with every further gap
    kinds: list[GapKind]
    reason: str
    since: float
    at_takeover: bool = False  # it may hide writes of another node, of which this one has no record
    is_reload: bool = False  # the table was emptied or replaced, and rows that it lacks may still come
    state_time: float = 0  # if the hub was restored: when its state was last current
    transaction: str = ""  # that has emptied and refilled the table, and so has deleted the rows that it lacks
    is_log_whole: bool = False  # none of them has swallowed a write; see `Gap.is_log_whole`
    loaded_at: float = 0  # when the hub last heard that the table was emptied or replaced, if it was
    is_replaced: bool = False  # by another table
    has_logged_rows: bool = False  # the log has shown loaded rows that differ from their records
    is_only_of_table: bool = False  # as after a migration: the system has kept its log, and the hub its state
    lost_at: float = 0  # when the hub last heard that the log has lost changes

    @property
    def may_have_gone_back(self) -> bool:
        """Whether rows may show an earlier state.  A table that is loaded again may be getting an older dump."""
        return "restored" in self.kinds or self.loaded_at > 0

    @property
    def may_lack_deliveries(self) -> bool:
        """Whether the system may have lost writes that it had answered."""
        return "restored" in self.kinds or "failover" in self.kinds

    @property
    def may_have_older_schema(self) -> bool:
        return "restored" in self.kinds or self.is_replaced

    @property
    def has_unknown_writes(self) -> bool:
        """Whether the log may have lost writes, or a restore has made the hub forget some that the log still has."""
        return self.state_time > 0 or not self.is_log_whole

    @property
    def is_migration(self) -> bool:
        """Whether only the table has changed without a trace in the log, and was neither emptied nor restored."""
        return self.is_only_of_table and self.kinds == ["lost"]

    @property
    def hides_edits(self) -> bool:
        return not HIDING_EDITS.isdisjoint(self.kinds)


class Question(Struct):
    """A conflict in which a verification has asked a person, or a wait for the rest of a reload."""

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


def open_gap(store: State, flow: str) -> OpenGap | None:
    row = store.rows.get(state.GAPS + flow)
    return None if row is None else msgspec.convert(row, OpenGap)


def has_unread_cascade(store: State, flows: Iterable[Flow]) -> bool:
    """Return whether any of the flows reads a table without a key whose rows a foreign key has changed unseen.

    A copy's foreign key does the same, so the hub's own rows there can have values, and thus keys, that no record has.
    """
    gaps = (open_gap(store, flow.name) for flow in flows if flow.inbound and flow.is_keyless)
    return any(gap is not None and "cascaded" in gap.kinds for gap in gaps)


def note_gap(
    store: State,
    flow: str,
    kind: GapKind,
    reason: str,
    *,
    at_takeover: bool = False,
    is_replaced: bool = False,
    is_log_whole: bool = False,
    is_only_of_table: bool = False,
    state_time: float = 0,
) -> None:
    """In a running hub, hold the pipeline's lock.  The reason of a restore is kept, since a person has to know it."""
    earlier = open_gap(store, flow) or OpenGap("", [], "", store.clock.time(), is_log_whole=True)
    if "restored" in earlier.kinds and kind != "restored":
        reason = earlier.reason
    kinds = sorted({*earlier.kinds, kind})
    gap = OpenGap(store.clock.unique_id(), kinds, reason[:1000], earlier.since, earlier.at_takeover or at_takeover)
    is_load = is_replaced or kind == "emptied"
    gap.is_reload, gap.is_replaced = earlier.is_reload or is_load, earlier.is_replaced or is_replaced
    gap.loaded_at = store.clock.time() if is_load else earlier.loaded_at
    gap.has_logged_rows = earlier.has_logged_rows
    gap.is_log_whole = earlier.is_log_whole and (is_log_whole or kind not in HIDING_EDITS)
    gap.is_only_of_table = is_only_of_table and (earlier.is_only_of_table or not earlier.kinds)
    gap.lost_at = earlier.lost_at if is_log_whole or kind not in HIDING_EDITS else store.clock.time()
    gap.state_time = earlier.state_time or state_time
    store.rows.put(state.GAPS + flow, msgspec.to_builtins(gap))


def note_refill(store: State, flow: str, transaction: str) -> None:
    """The transaction that has emptied the flow's table has also loaded it.  Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        gap.is_reload, gap.transaction = False, transaction
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(gap))


def note_logged_rows(store: State, flow: str) -> None:
    """The log shows rows that are loaded into the flow's table.  Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(replace(gap, has_logged_rows=True)))


def ensure_pass(store: State, flow: Flow) -> None:
    """Request a pass over a source that has no regular ones."""
    if flow.inbound and flow.verify and flow.verify_every is not None and not flow.verify_every:
        store.rows.put(state.VERIFY_REQUESTS + flow.name, store.clock.unique_id())


def load_report(store: State, flow: str, fingerprint: str) -> Report | None:
    row = store.logs.get(state.VERIFIED + flow)
    return msgspec.convert(row, Report) if row is not None and row["fingerprint"] == fingerprint else None


def was_replaced_since(store: State, flow: str, moment: float) -> bool:
    """Whether the flow's table was restored or replaced, and its verification had not ended by that time."""
    if (gap := open_gap(store, flow)) is not None and gap.may_have_older_schema:
        return True
    row = store.logs.get(state.VERIFIED + flow)  # which is stored before the gap is closed
    return row is not None and msgspec.convert(row, Report).replaced > moment


def is_compared(store: State, flow: str, fingerprint: str, gap: OpenGap) -> bool:
    """Whether a pass has read all rows since the gap, which then stays open only because a person has to decide."""
    report = load_report(store, flow, fingerprint)
    return report is not None and report.question is not None and report.question.gap == gap.id


def begin_report(store: State, flow: str, fingerprint: str) -> Report:
    """The flow's report.  A flow that is new or has changed gets an empty one."""
    if (report := load_report(store, flow, fingerprint)) is None:
        report = Report(fingerprint, store.clock.time())
        if (earlier := store.logs.get(state.VERIFIED + flow)) is not None:
            report.former = earlier.get("former", "") if earlier["has_changed"] else earlier["fingerprint"]
            report.has_changed = report.former != fingerprint  # otherwise a mistake was corrected
        store_report(store, flow, report)
    return report


def store_report(store: State, flow: str, report: Report) -> None:
    store.logs.put(state.VERIFIED + flow, msgspec.to_builtins(report))
