"""Computes the subset of a system in a plan's copy of the state, and says what it has of each table."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.records.stored import is_shown
from crdtsync.hub.rules.subsets.selection import Selection
from crdtsync.hub.rules.subsets.shape import Tables
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


def select(config: HubConfig, store: State, system: str, tables: Tables) -> Iterator[str]:
    """Store the members, and yield the plan's notes.  Raises Unusable."""
    selection, whole = Selection(config, store, system), []
    shape = selection.shape_of(tables)
    for _ in selection.build(shape, lambda entity, moves: None):
        pass
    for flow in (each for each in config.flows_of(system) if each.outbound):
        if not shape.rules[flow.entity].is_divided:
            whole.append(flow.resource)
            continue
        rows = sum(is_shown(item.value) for item in store.bucket.items(state.merged_prefix(flow.entity)))
        members = sum(1 for _ in selection.members.keys(flow.entity))
        yield f"Its subset has {members:,} of {rows:,} rows of {flow.resource}: {shape.describe(flow.entity)}."
    if whole:
        yield f"These tables go whole: {', '.join(whole)}."
    yield from selection.notes
