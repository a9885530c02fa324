"""Stores each flow's open gap.  Of the two flows of a two-way link, the one that reads has it."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.connector import Gap
from crdtsync.hub.kit import codec
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.logs.verifications import load_report
from crdtsync.hub.store.state import State

# See `Gap`.  `held`: the hub has held deletions back.
GapKind = Literal["lost", "failover", "emptied", "cascaded", "restored", "held"]
HIDING_EDITS = frozenset(("lost", "failover", "restored"))  # the kinds after which any value may differ
WITHIN_TRANSACTIONS = frozenset(("emptied", "cascaded"))  # the kinds that stand for a part of a logged transaction
COMPARED = state.ROOT + "compared-gaps/"  # + flow: the last gap after which its rows have gone to `rule.py`
WENT_BACK = "The table has gone back to an earlier state, as when an older dump is loaded."
LACKS_ROWS = "A table without a key has lost rows, and its new rows may be the same ones with other values."


class OpenGap(Struct):
    """Sums up all gaps since the flow was last verified."""

    id: str  # changes with every further gap
    kinds: list[GapKind]
    reason: str
    since: float
    lacks_base: bool = True  # see `rule.py`.  A gap that 0.7.0 has stored may hide unknown writes of the hub
    may_hide_updates: bool = False  # of a two-way table without a key, until it is known whether that lacks rows
    is_reload: bool = False  # the table was emptied or replaced, and rows that it lacks may still come
    state_time: float = 0  # if the hub was restored: when its state was last current
    transaction: str = ""  # that has emptied and refilled the table, and so has deleted the rows that it lacks
    is_log_whole: bool = False  # none of them has swallowed a write; see `Gap.is_log_whole`
    loaded_at: float = 0  # when the hub last heard that the table was emptied or replaced, if it was
    is_replaced: bool = False  # by another table
    has_logged_rows: bool = False  # the log has shown loaded rows that differ from their records
    lacks_updates: bool = False  # logged values were left out before the load was judged, and a pass may be older
    is_only_of_table: bool = False  # as after a migration: the system has kept its log, and the hub its state
    lost_at: float = 0  # when the hub last heard that the log has lost changes
    lacks_mark: bool = False  # the system has come back without any mark, so its backup may precede the first start
    is_older_dump: bool = False  # `rollbacks.py` suspects that the load has been one
    offer: Allowance | None = None  # then what an answer with `always` allows
    former_keys: dict[str, str] = {}  # by the key of a new row that waits for an answer, that of a missing one like it

    @property
    def has_gone_back(self) -> bool:
        return "restored" in self.kinds or self.is_older_dump

    @property
    def may_have_gone_back(self) -> bool:
        """Return whether rows may show an earlier state.  A table that is loaded again may be getting an older dump."""
        return "restored" in self.kinds or self.loaded_at > 0

    @property
    def may_have_older_schema(self) -> bool:
        return "restored" in self.kinds or self.is_replaced

    @property
    def has_unknown_writes(self) -> bool:
        """Return whether the log may have lost writes, or a restored hub has forgotten some that it still has."""
        return self.state_time > 0 or not self.is_log_whole

    @property
    def is_migration(self) -> bool:
        """Return whether only the table has changed without a log entry, and was neither emptied nor restored."""
        return self.is_only_of_table and self.kinds == ["lost"]

    @property
    def hides_edits(self) -> bool:
        return not HIDING_EDITS.isdisjoint(self.kinds)


def open_gap(store: State, flow: str) -> OpenGap | None:
    row = store.rows.get(state.GAPS + flow)
    return None if row is None else msgspec.convert(row, OpenGap)


def note_gap(
    store: State,
    flow: str,
    kind: GapKind,
    reason: str,
    *,
    lacks_base: bool = False,
    may_hide_updates: bool = False,
    is_replaced: bool = False,
    is_log_whole: bool = False,
    is_only_of_table: bool = False,
    lacks_mark: bool = False,
    state_time: float = 0,
) -> None:
    """In a running hub, hold the pipeline's lock.  The reason of a restore is kept, since a person has to know it."""
    earlier = open_gap(store, flow) or OpenGap("", [], "", store.clock.time(), lacks_base=False, is_log_whole=True)
    if "restored" in earlier.kinds and kind != "restored":
        reason = earlier.reason
    kinds = sorted({*earlier.kinds, kind})
    gap = OpenGap(store.clock.unique_id(), kinds, reason[:1000], earlier.since, earlier.lacks_base or lacks_base)
    is_load = is_replaced or kind == "emptied"
    gap.is_reload, gap.is_replaced = earlier.is_reload or is_load, earlier.is_replaced or is_replaced
    gap.loaded_at = store.clock.time() if is_load else earlier.loaded_at
    gap.has_logged_rows, gap.lacks_mark = earlier.has_logged_rows, earlier.lacks_mark or lacks_mark
    gap.is_older_dump, gap.offer, gap.former_keys = earlier.is_older_dump, earlier.offer, earlier.former_keys
    gap.is_log_whole = earlier.is_log_whole and (is_log_whole or kind not in HIDING_EDITS)
    gap.is_only_of_table = is_only_of_table and (earlier.is_only_of_table or not earlier.kinds)
    gap.lost_at = earlier.lost_at if is_log_whole or kind not in HIDING_EDITS else store.clock.time()
    gap.state_time = earlier.state_time or state_time
    gap.may_hide_updates = earlier.may_hide_updates or may_hide_updates
    store.rows.put(state.GAPS + flow, msgspec.to_builtins(gap))


def drop_gap(store: State, flow: str) -> None:
    store.rows.delete(state.GAPS + flow)


def drop_other_gaps(store: State, flows: Container[str]) -> None:
    for prefix in (state.GAPS, COMPARED):
        store.rows.delete_all([prefix + name for name, _ in store.rows.items(prefix) if name not in flows])


def compared_gap(store: State, flow: str) -> OpenGap | None:
    """Return the closed gap that has caused the findings in a flow's links."""
    row = store.rows.get(COMPARED + flow)
    return None if row is None else msgspec.convert(row, OpenGap)


def note_comparison(store: State, flow: str, gap: OpenGap) -> None:
    store.rows.put(COMPARED + flow, msgspec.to_builtins(gap))
    if gap.has_gone_back:
        store.rows.put(state.WENT_BACK + flow, store.rows.get(state.WENT_BACK + flow, 0) or gap.since)


def note_older_dump(store: State, flow: str, offer: Allowance, why: str) -> None:
    """Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        reason = f"{gap.reason} {why} If it is still being loaded, wait for the end before you answer."
        gap = replace(gap, id=store.clock.unique_id(), reason=reason, is_older_dump=True, offer=offer)
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(gap))


def note_lost_rows(store: State, flow: str, gap: OpenGap, *, has_lost_rows: bool) -> None:
    """Settle `may_hide_updates`, unless a further gap has come.  Hold the pipeline's lock."""
    if open_gap(store, flow) == gap:
        gap = replace(gap, lacks_base=True, reason=f"{gap.reason} {LACKS_ROWS}") if has_lost_rows else gap
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(replace(gap, may_hide_updates=False)))


def copy_gap(store: State, former: str, flow: str) -> None:
    """Let a flow keep its gap under a new name."""
    if (row := store.rows.get(state.GAPS + former)) is not None:
        store.rows.put(state.GAPS + flow, row)


def hand_over_gaps(store: State, flows: Iterable[Flow], report: Callable[[list[Gap]], None]) -> None:
    """Report the gaps of these flows to the partitions that verify them, and remove them from the main hub's bucket."""
    for flow in flows:
        if (gap := open_gap(store, flow.name)) is not None:
            report([Gap(gap.reason, resource=flow.resource)])
            drop_gap(store, flow.name)


def note_refill(store: State, flow: str, transaction: str) -> None:
    """The transaction that has emptied the flow's table has also loaded it.  Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        gap.is_reload, gap.transaction = False, transaction
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(gap))


def note_logged_rows(store: State, flow: str) -> None:
    """The log shows rows that are loaded into the flow's table.  Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(replace(gap, has_logged_rows=True)))


def note_lacking_updates(store: State, flow: str, *, are_lacking: bool) -> None:
    """Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None and gap.lacks_updates != are_lacking:
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(replace(gap, lacks_updates=are_lacking)))


def note_former_keys(store: State, flow: str, former_keys: dict[str, str]) -> None:
    """They replace the earlier ones.  Hold the pipeline's lock."""
    if (gap := open_gap(store, flow)) is not None:
        store.rows.put(state.GAPS + flow, msgspec.to_builtins(replace(gap, former_keys=former_keys)))


def shared_form(packed: bytes) -> bytes:
    """Return a stored gap of the office as a site may see it, which is without the keys of rows."""
    gap = msgspec.convert(state.unpack_row(packed), OpenGap)
    return codec.pack(msgspec.to_builtins(replace(gap, former_keys={})))


def is_compared(store: State, flow: str, fingerprint: str, gap: OpenGap) -> bool:
    """Return whether a pass has read all rows since the gap, which then stays open only for a person to decide."""
    report = load_report(store, flow, fingerprint)
    return report is not None and report.question is not None and report.question.gap == gap.id
