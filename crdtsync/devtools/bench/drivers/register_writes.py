"""Overwrites of registers in turn, to compare a node that has watchers of other keys with one that has none."""

from __future__ import annotations

import random
from contextlib import closing
from itertools import cycle, islice

import msgspec

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.registers import EmbeddedWatched
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {"rate": Unit("1/s", higher=True, what="register writes per second")}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`writes` of 100 bytes to `keys` registers that already exist."""

    keys: int
    writes: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    rng = random.Random(task.seed)
    keys = datasets.keys(rng, params.keys)
    pairs = [(key, datasets.value(rng)) for key in islice(cycle(keys), params.writes)]
    latest = dict(pairs)
    with closing(open_adapter(task.system, task.place)) as system:
        system.put_all(keys, "")
        _, seconds = timed(system.writer(pairs))
        checks = [same("every register has its last value", list(system.holds(latest).values()), list(latest.values()))]
        if isinstance(system, EmbeddedWatched):
            checks.append(same("each watcher reports only its own prefix", *system.first_changes()))
    return Sample({"rate": len(pairs) / seconds}, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
