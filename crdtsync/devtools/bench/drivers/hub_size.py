"""The size of a store whose records a two-way hub has settled, or that were written directly.

Both are measured alike: the row table's file, after tombstones are collected, the table is compacted and the store is
closed. The write-ahead log is left out, since a closed store has one empty segment whatever it holds.
"""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

import crdtsync
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.hubs import CHECKED_IN_STORE, ENTITY
from crdtsync.devtools.bench.adapters.orders import Orders
from crdtsync.devtools.bench.adapters.settled_stores import SettledHub
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same

UNITS = {"size": Unit("B", what="size of the compacted table per record, without the change log")}
LOG_BUCKET, EVENTS = "~hub", "events/"  # where the hub keeps its event log
CHANGE_LOG = "~hub/changes/"
DELETED_AT_ONCE = 500
POLL_SECONDS = 0.5  # several times the intervals below
# Collect tombstones at once, and do not keep their keys for the change feed, as a node does for a day.
CLEANING: dict[str, Any] = {"feed_retention": 0.001, "collect_interval": 0.05, "checkpoint_interval": 0.05}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The number of `records` in the store."""

    records: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    ids, store = range(params.records), task.place / "node"
    checks = []
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(ids)
        if isinstance(system, SettledHub):
            checks.append(Check("both tables are equal", system.source.contents() == system.target.contents()))
        size = compacted_bytes(store) / len(ids)
        checks += _check_records(store, system.source, ids)
    return Sample({"size": size}, checks)


def compacted_bytes(store: Path) -> int:
    """Remove the change log and all deleted rows from a closed store, and return the size of its table."""
    with crdtsync.open(store, **CLEANING) as node:
        keys = list(node.keys(CHANGE_LOG))
        for first in range(0, len(keys), DELETED_AT_ONCE):
            with node.batch():
                for key in keys[first : first + DELETED_AT_ONCE]:
                    node.delete(key)
        _await_collection(node)
        node.compact()
    return (store / "table.mdb").stat().st_size


def _await_collection(node: crdtsync.Node) -> None:
    """Wait until no deleted row is left and checkpoints have ceased: each removes only some of the feed's deletions."""
    checkpoints = None
    while True:
        status = node.status()
        storage = status["storage"]
        left = storage["dirty_bytes"] or storage["dead_rows"] or status["deletion_log_bytes"]
        if not left and storage["checkpoints"] == checkpoints:
            return
        checkpoints = storage["checkpoints"]
        time.sleep(POLL_SECONDS)


def _check_records(store: Path, source: Orders, ids: range) -> list[Check]:
    some = ids[:: len(ids) // CHECKED_IN_STORE + 1]
    with crdtsync.open(store) as node:
        count = sum(1 for _ in node.keys(f"{ENTITY}:"))
        found = [node.get(f"{ENTITY}:{id}") for id in some]
        events = list(node.bucket(LOG_BUCKET).keys(EVENTS))
    return [
        Check("the event log is empty", not events, f"{len(events)} rows"),
        Check("every row is a record", count == len(ids), f"{count} of {len(ids)}"),
        same("the store has the records", found, [source.rows(range(id, id + 1))[0] for id in some]),
    ]


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
