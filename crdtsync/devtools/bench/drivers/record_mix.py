"""Throughput of YCSB A, B and C on records with fields: a read returns all ten, an update writes one."""

from __future__ import annotations

import random
from collections.abc import Sequence
from contextlib import closing

import msgspec

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.records import Operation
from crdtsync.devtools.bench.datasets import Record
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import CHECKED_READS, same, timed

UNITS = {
    "rate": Unit("1/s", higher=True, what="operations per second, one caller; with updates, until the store is closed"),
    "call_rate": Unit("1/s", higher=True, what="operations per second, until the last call returns"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`operations` are timed after `warm_up` that are not; `update` is the share of updates, the rest are reads."""

    records: int
    operations: int
    warm_up: int
    update: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    rng = random.Random(task.seed)
    records = datasets.records(rng, params.records)
    operations = draw(rng, list(records), params)
    with closing(open_adapter(task.system, task.place)) as system:
        system.load(records)
        system.mixer(operations[: params.warm_up])()
        last, seconds = timed(system.mixer(operations[params.warm_up :]))
        closing_seconds = system.reopen() if params.update else 0.0
        stored = system.stored(records)
    replay(records, operations[: params.warm_up])
    expected = replay(records, operations[params.warm_up :])[-CHECKED_READS:]
    checks = [
        same("reads return the latest record", [record and dict(record) for record in last], expected),
        same("every update is stored", stored, list(records.values())),
    ]
    figures = {"rate": params.operations / (seconds + closing_seconds), "call_rate": params.operations / seconds}
    return Sample(figures, checks)


def draw(rng: random.Random, keys: Sequence[str], params: Params) -> list[Operation]:
    """Draw all operations of a sample, on zipfian keys."""
    chosen = rng.choices(keys, cum_weights=datasets.zipfian(len(keys)), k=params.warm_up + params.operations)
    return [
        (key, rng.choice(datasets.FIELDS), datasets.value(rng)) if rng.random() < params.update else (key, None, "")
        for key in chosen
    ]


def replay(records: dict[str, Record], operations: Sequence[Operation]) -> list[Record]:
    """Apply the operations to a plain dict, and return what each read should have returned."""
    reads = []
    for key, field, value in operations:
        if field is None:
            reads.append(records[key])
        else:
            records[key] = {**records[key], field: value}
    return reads


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
