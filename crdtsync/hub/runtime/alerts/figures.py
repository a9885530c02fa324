"""Reads the figures for the history from what the hub stores anyway, so that they add no cost to a change.

The main hub also calls these functions in its partitions, so they take and return plain values.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import msgspec

from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import metrics
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.logs.trends import STEP, FlowStep
from crdtsync.hub.store.state import State

CHANGES_SAMPLED = 20  # of one segment of the change log, at each look
SEGMENTS_SAMPLED = 50  # at each look


def counts_of_step(store: State, start: int) -> list[Any]:
    """Return a `FlowStep` with the counts and latencies of each flow that has had work."""
    totals, busy_minutes = Totals(), Counter[str]()
    for minute, of_minute in metrics.minutes(store, start):
        if minute < start + STEP:
            metrics.add(totals, of_minute)
            busy_minutes.update(flow for flow, stage in of_minute.latencies if stage == "apply")
    steps = []
    for row in metrics.by_flow(totals):
        step = FlowStep(row["flow"], row["direction"], row["count"], row["errors"])
        if histogram := totals.latencies.get((step.flow, "apply" if step.direction == "in" else "total")):
            step.latency = histogram.narrow
        if step.direction == "in":  # `apply` is measured once for each change, and not for a backfill
            step.changes, step.busy_minutes = sum(step.latency.values()), busy_minutes[step.flow]
        steps.append(step)
    return list(msgspec.to_builtins(steps))


def sample_fields(store: State, ends: dict[str, int] | None) -> tuple[dict[str, int], list[Any]]:
    """Sample the records that have changed since the previous call, which returned `ends`.  None samples nothing.

    Returns the present end of each segment of the change log, and the samples.  A sample has the entity, the system
    that made the changes, the number of records, and for each field how many of them have a value.
    """
    log = ChangeLog(store)
    present = {f"{entity}/{segment}": end.count for entity, segment, end in log.segments()}
    if ends is None:
        return present, []
    grown = [name for name, count in present.items() if count > ends.get(name, 0)]
    grown.sort(
        key=lambda name: state.digest(name, present[name])
    )  # shuffled, so that every segment is sampled at times
    keys: dict[tuple[str, str], set[str]] = defaultdict(set)
    for name in grown[:SEGMENTS_SAMPLED]:
        entity, _, segment = name.partition("/")
        for change in _first_changes(log, entity, segment, ends.get(name, 0)):
            keys[entity, change.system].add(change.key)
    return present, [[entity, system, *_filled(store, entity, some)] for (entity, system), some in keys.items()]


def _first_changes(log: ChangeLog, entity: str, segment: str, number: int) -> list[Change]:
    found: list[Change] = []
    while len(found) < CHANGES_SAMPLED and (page := log.page(entity, segment, number + len(found))):
        found += page.changes()
    return found[:: len(found) // CHANGES_SAMPLED or 1][:CHANGES_SAMPLED]


def _filled(store: State, entity: str, keys: set[str]) -> tuple[int, dict[str, int]]:
    records = [record for record in load_published(store, entity, sorted(keys)) if record.exists]
    filled: dict[str, int] = defaultdict(int)
    for record in records:
        for name, value in record.values.items():
            filled[name] += not (value is None or value is JSON_NULL or value == "")
    return len(records), dict(filled)
