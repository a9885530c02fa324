"""Finds out what other nodes have read into a record's links since its last merge.

A link shows only the last edit of each field.  For a branch's link, `Merged.taken` tells what lies in between.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.merged import TakenEdit
from crdtsync.hub.records.record import Record, Step
from crdtsync.hub.records.unmerged import as_taken, new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import (
    ACCUMULATING,
    EXISTS,
    NEVER,
    Edit,
    Time,
    is_dated,
    is_reinsertion,
    moved,
    number_in,
)
from crdtsync.hub.store.links.link import Written
from crdtsync.hub.store.links.marks import Basis


@dataclass
class RemoteEdits:
    are_found: bool = False
    lack_steps: bool = False  # `Cause.steps` does not say by how much they have changed the numbers
    deleted_at: Time = NEVER  # a branch deleted the row then, and has inserted it again since
    newcomers: set[str] = field(default_factory=set)  # the prefixes of the links that no merge has had yet
    # The branches' deletions that stand, each with the shares of the counters that the record had taken before it.
    deletions: list[tuple[Edit, dict[str, TakenEdit]]] = field(default_factory=list)


def take_remote_edits(work: Work, record: Record, routes: Sequence[Route]) -> RemoteEdits:
    """Have all fields merged if another node has edited one of the routes' links, which have to be loaded."""
    merged, branches, found = record.merged, work.entity(record.entity).layout.branches, RemoteEdits()
    before, taken, found.lack_steps = merged.taken, {}, bool(record.cause.forked)
    for route in routes:
        link, name = record.links[route.link_prefix], route.flow.link
        is_news = link.unmerged not in ("", merged.inputs.get(name))
        if is_news and name not in merged.inputs and name not in (before or ()):
            found.newcomers.add(route.link_prefix)
        if is_news:
            merged.inputs[name] = link.unmerged
            record.cause.traces = [*link.traces, *record.cause.traces]
        if route.link_prefix in branches and link.edits:
            taken[name] = as_taken(link.edits)
            if _has_new_insert(work, record, route, (before or {}).get(name, {})):
                record.inserted.add(name)
        if route.link_prefix in branches and before is not None and (is_news or route.link_prefix not in record.dirty):
            if taken.get(name) != before.get(name):
                _note_missed_events(record, route, before.get(name, {}), found)
                is_news = True
        else:
            found.lack_steps |= is_news
        if is_news:
            found.are_found, record.merged_changed, record.edited = True, True, None
            record.cause.correlation = record.cause.correlation or link.correlation
            record.cause.transactions[route.flow.system, ""] = None  # a counter's change may name another system
            work.remote_systems.add(route.flow.system)
    merged.taken = taken if branches else None
    record.merged_changed |= bool(taken) and taken != before
    return found


def _has_new_insert(work: Work, record: Record, route: Route, taken: Mapping[str, TakenEdit]) -> bool:
    """Return whether a branch has inserted a row that no merge has had, even if it has deleted that row again.

    Another site's row under that key is then a different one, which `creations.py` keeps from either deletion.
    """
    link = record.links[route.link_prefix]
    if (edit := link.edits.get(EXISTS)) is None or is_reinsertion(edit):
        return False
    inserted_at = edit.time if edit.value else edit.after
    earlier = max(taken.get(EXISTS, TakenEdit(NEVER, None)).time, link.written.get(EXISTS, Written()).time)
    if inserted_at <= earlier or earlier > record.merged.deleted_at:
        return False
    # During a backfill, an update can be the first that the hub sees of an old row.
    backfill = work.cached(state.BACKFILLS + route.flow.name) or {}
    return inserted_at > (backfill.get("finished") or math.inf) and link.basis(EXISTS, inserted_at) is Basis.REPORTED


def _note_missed_events(record: Record, route: Route, taken: Mapping[str, TakenEdit], found: RemoteEdits) -> None:
    link, merged = record.links[route.link_prefix], record.merged
    for name, edit in new_edits(link, taken).items():
        earlier = taken.get(name, TakenEdit(NEVER, None))
        if name == EXISTS:
            has_returned = edit.value and edit.old is False and route.flow.reads_deletes
            if has_returned and edit.after > max(earlier.time, merged.deleted_at, merged.time_of(EXISTS)):
                found.deleted_at = max(found.deleted_at, edit.after)
            elif not edit.value:
                lost = (each for each in taken.keys() - link.edits.keys() if route.rules.policies.get(each) == "sum")
                found.deletions.append((edit, {each: taken[each] for each in lost}))
        elif merged.exists:
            seen = max(earlier.time, link.written.get(name, Written()).seen)
            competes = route.rules.policies.get(name) not in ACCUMULATING
            if competes and is_dated(rival := merged.time_of(name)) and seen < rival < edit.after:
                # It stands for the branch's earlier edits too, which had not seen the rival.
                corrections.date_edit(link, name, edit.time, after=seen)
            is_certain = is_dated(edit.time) and link.basis(name, edit.time) is Basis.REPORTED
            old, new = _net_change(edit, earlier, merged.values.get(name) if merged.time_of(name) <= seen else None)
            others = [step for step in record.cause.steps.get(name, ()) if step.link != route.flow.link]
            record.cause.steps[name] = [*others, Step(route.flow.link, old, new, is_certain)]


def _net_change(edit: Edit, earlier: TakenEdit, start: Any) -> tuple[Any, Any]:
    """Return two numbers that differ by all of a branch's changes since `earlier`, which began at `start` if known.

    A share that is a float has been rounded, and the error would pass for a lost update.  So it is the last resort.
    """
    if (old := number_in(edit.old)) is None:
        return None, None
    if float in (type(edit.share), type(earlier.share)):
        new = number_in(edit.in_form(of_counter=False).value)
        if start is not None:
            return number_in(start), new
        if moved(earlier.share, old, new) == edit.share:
            return old, new
    return old, moved(old, earlier.share, edit.share)
