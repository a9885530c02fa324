"""The rules that every stored record keeps.  Under test, `stages/commit/checks.py` applies them to each commit."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from typing import Any

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.merged import Merged, is_parking_key
from crdtsync.hub.records.settled import Creation, Settled
from crdtsync.hub.records.shared_links import FIRST_STATE, STATES_MAX, SharedLink
from crdtsync.hub.store.links.edit import EXISTS, NEVER, UNKNOWN, total
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import unpacked_time
from crdtsync.hub.store.logs.change_log import Change


def broken_by_record(key: str, merged: Merged, special: Container[str], *, is_derived: bool) -> Iterator[str]:
    """Yield the rules that a merged state breaks.  The `special` fields merge neither by `lww` nor by `sum`."""
    if merged.exists and merged.version <= 0:
        yield "a record that exists has a version, but this one has none"
    if merged.values and not merged.exists and not is_parking_key(key):
        yield f"a deleted record has no values, but this one has {list(merged.values)}"
    if merged.erased and (merged.exists or merged.store_edits or merged.decisions):
        yield "an erased record stays deleted and has no edits, but this one does not"
    if merged.exists and not is_derived:  # a query's result has no edits
        plain = [name for name in [EXISTS, *merged.values] if name not in special]
        if unnamed := [name for name in plain if name not in merged.winners]:
            yield f"a winner names the edit of each value, but {unnamed} have none"
        if void := [name for name in plain if NEVER < merged.time_of(name) <= merged.deleted_at]:
            yield f"no edit up to the record's deletion counts, but those of {void} have won"


def broken_by_record_step(before: Merged, merged: Merged) -> Iterator[str]:
    """Yield the rules that are broken if a merged state replaces the stored one of the same record."""
    changed = changed_fields(before.values, merged.values)
    if merged.version < before.version:
        yield f"a record's version never falls, but it goes from {before.version} to {merged.version}"
    elif merged.version == before.version and (changed or before.exists != merged.exists):
        yield f"a record's version grows with every change, but it stays as {changed or 'its existence'} changes"
    if before.erased and not merged.erased:
        yield "an erasure is final, but this one is undone"
    waiting = [name for name in changed if name in before.values and before.held(name)]
    if held := [name for name in waiting if merged.holding(name) == before.holding(name)]:
        yield f"a field that waits for a person keeps its value, but {held} change"


def broken_by_changes(before: Merged | None, merged: Merged, changes: Sequence[Change]) -> Iterator[str]:
    """Yield the rules that a batch's entries of one record in the change log break.  `before` may be unknown."""
    versions = [change.version for change in changes]
    if versions != sorted(versions) or (versions and versions[-1] > merged.version):
        yield f"the change log has a record's versions in order, but it has {versions} for version {merged.version}"
    logged: dict[str, Any] = {}
    for change in changes:
        if change.kind == "delete":
            logged = {}
        logged |= change.new or {}
    if wrong := [name for name, value in logged.items() if not equal(merged.values.get(name, UNKNOWN), value)]:
        yield f"the change log ends with a record's values, but it has others for {wrong}"
    if before is None or any(change.new is None for change in changes):
        return
    new = [name for name in changed_fields(before.values, merged.values) if name in merged.values]
    if before.exists != merged.exists and not changes:
        yield "the change log has every creation and deletion, but it lacks this one"
    elif unlogged := [name for name in new if name not in logged]:
        yield f"the change log has every new value, but it lacks those of {unlogged}"


def broken_by_settled(settled: Settled) -> Iterator[str]:
    """Yield the rules that a settled row breaks."""
    names = [link.name for link in settled.links]
    if not (settled.exists and names and settled.links[0].created is not None) or len(set(names)) < len(names):
        yield f"a settled record exists, and has its creator's link first and no link twice, but it has {names}"
        return
    if any(mark.kind for mark in settled.conflicts.values()):
        yield "a settled record has no open conflict, but this one has"
    for link in settled.links:
        if unseen := sorted(link.pending.keys() - link.seen.keys()):
            yield f"a pending value has a note of its write, but {unseen} have none in {link.name}"
        if original := sorted(link.edits.keys() & settled.values.keys() - settled.winners.keys()):
            yield f"an original field has no edit, but {original} have one in {link.name}"
    for name, index in settled.winners.items():
        if index >= len(names) or name not in settled.links[index].edits or name not in settled.values:
            yield f"a winner names the edit of each value, but that of {name!r} does not exist"


def broken_by_winners(before: Merged, settled: Settled, unordered: Container[str]) -> Iterator[str]:
    """Yield the rules that are broken by the fields which a merge has changed, but for the `unordered` ones.

    Another field may have a later edit, since a parked record's edits are merged only after its move.
    """
    for name in changed_fields(before.values, settled.values):
        if name in settled.winners and name not in unordered:
            times = [unpacked_time(link.edits[name].time) for link in settled.links if name in link.edits]
            if max(times) > unpacked_time(settled.time_of(name)):
                yield f"the last edit of a field wins, but {name!r} has an earlier one's value"


def broken_by_counters(
    before: Merged, merged: Merged, links: Collection[Link], counters: Container[str]
) -> Iterator[str]:
    """Yield the rules that are broken by the counters which a merge of these links has changed.

    Deletions, questions and decisions void some edits, so it passes over a record that has had one.
    """
    if merged.deleted_at > NEVER or merged.conflicts or merged.decisions:
        return
    editors = [merged.store_edits, *(link.edits for link in links)]
    for name in changed_fields(before.values, merged.values):
        if name in counters and name in merged.values:
            shares = [edits[name].share for edits in editors if name in edits]
            if total(shares) != merged.values[name]:
                yield f"a counter is the total of its edits, but {name!r} is {merged.values[name]} with {shares}"


def broken_by_shared_link(shared: SharedLink) -> Iterator[str]:
    """Yield the rules that a link breaks which the records of a page share."""
    if len(shared.states) > STATES_MAX or max(shared.choices, default=0) >= FIRST_STATE + len(shared.states):
        yield f"each record chooses one of at most {STATES_MAX} shared states, but this row has others"
    if any(state.creation in (Creation.NONE, Creation.ELSEWHERE) for state in shared.states):
        yield "only the hub's creations share a link, but this one has another state"


def changed_fields(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the fields that were added, removed or changed.  A NaN that stays is no change."""
    pairs = ((name, before.get(name, UNKNOWN), after.get(name, UNKNOWN)) for name in {**before, **after})
    return [name for name, old, new in pairs if not equal(old, new) and repr(old) != repr(new)]
