"""A burst of new records into an empty store, one call and one transaction for each, until the store is closed."""

from __future__ import annotations

import random
from contextlib import closing

import msgspec

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {
    "writes": Unit("1/s", higher=True, what="new records written per second, until the store is closed"),
    "call_rate": Unit("1/s", higher=True, what="new records written per second, until the last call returns"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The number of `records` in the burst."""

    records: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    records = datasets.records(random.Random(task.seed), params.records)
    system = open_adapter(task.system, task.place)
    _, seconds = timed(system.writer(records))
    closing_seconds = system.reopen()
    figures = {"writes": len(records) / (seconds + closing_seconds), "call_rate": len(records) / seconds}
    checks = [same("every record is stored", system.stored(records), list(records.values()))]
    if system.survives_kill:
        system.writer(_before_kill(task, params))()
        return Sample(figures, checks, expected={})
    system.close()
    return Sample(figures, checks)


def _before_kill(task: Task, params: Params) -> dict[str, datasets.Record]:
    """Return a second burst, with other values. It is not timed: the process is killed without closing the store."""
    return datasets.records(random.Random(task.seed + 1), params.records)


def verify(task: Task, params: Params) -> list[Check]:
    """Check that every record survived kill -9."""
    records = _before_kill(task, params)
    with closing(open_adapter(task.system, task.place)) as system:
        return [same("nothing is lost with kill -9", system.stored(records), list(records.values()))]
