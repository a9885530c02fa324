"""Sustained writes of products, one call each: all are created, and then all are replaced.

With indexes, the time includes a query that has seen the last write. In any case it ends when the store is closed.
"""

from __future__ import annotations

import random
from contextlib import closing

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.products import PREFIX, products
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {"writes": Unit("1/s", higher=True, what="records written per second, until the store is closed", synced=True)}
PATIENCE = 3600.0  # s for a query; the sample's timeout comes first


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`records` are each written twice."""

    records: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    rng = random.Random(task.seed)
    first, last = products(rng, params.records), products(rng, params.records)
    writes = [(PREFIX + key, record) for records in (first, last) for key, record in records.items()]
    system = open_adapter(task.system, task.place)
    for field in system.indexed_fields:
        system.index(field)

    def write_and_close() -> None:
        for key, record in writes:
            system.node.map(key).update(record)
        if system.indexed_fields:
            system.node.sql("select _key from product limit 1", timeout=PATIENCE)
        system.close()

    _, seconds = timed(write_and_close)
    with closing(open_adapter(task.system, task.place)) as system:
        rows = system.node.sql("select * from product order by _key", timeout=PATIENCE)
    expected = [{"_key": key, **record} for key, record in sorted(last.items())]
    return Sample({"writes": len(writes) / seconds}, [same("a query finds the last writes", rows, expected)])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
