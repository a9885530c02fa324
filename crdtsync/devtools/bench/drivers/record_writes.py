"""A burst of new records into an empty store, one call and one transaction for each."""

from __future__ import annotations

import random
from contextlib import closing

import msgspec

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {"writes": Unit("1/s", higher=True, what="new records written per second")}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The number of `records` in the burst."""

    records: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    records = datasets.records(random.Random(task.seed), params.records)
    system = open_adapter(task.system, task.place)
    _, seconds = timed(system.writer(records))
    figures = {"writes": len(records) / seconds}
    checks = [same("every record is stored", system.stored(records), list(records.values()))]
    if system.survives_kill:
        return Sample(figures, checks, expected={})  # `verify` generates the records again from the seed
    system.close()
    return Sample(figures, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Check that every record survived kill -9."""
    records = datasets.records(random.Random(task.seed), params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        return [same("nothing is lost with kill -9", system.stored(records), list(records.values()))]
