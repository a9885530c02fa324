"""Reads of single values by key, uniformly at random, from a store that fits in memory."""

from __future__ import annotations

import random
from contextlib import closing

import msgspec

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import CHECKED_READS, same, timed

UNITS = {
    "rate": Unit("1/s", higher=True, what="reads per second, after each key has been read once"),
    "first_rate": Unit("1/s", higher=True, what="reads per second, each the first of its key"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`reads` among `keys` values of 100 bytes."""

    keys: int
    reads: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    rng = random.Random(task.seed)
    values = {key: datasets.value(rng) for key in datasets.keys(rng, params.keys)}
    passes = {"first_rate": list(values), "rate": rng.choices(list(values), k=params.reads)}
    figures, found, expected = {}, [], []
    with closing(open_adapter(task.system, task.place)) as system:
        system.load(values)
        for figure, keys in passes.items():
            last, seconds = timed(system.reader(keys))
            figures[figure] = len(keys) / seconds
            found += list(last)
            expected += [values[key] for key in keys[-CHECKED_READS:]]
    return Sample(figures, [same("reads return the stored value", found, expected)])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
