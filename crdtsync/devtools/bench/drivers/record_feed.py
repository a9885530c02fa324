"""A consumer's backlog of new records, read as complete records.

SQLite has no feed. It reports how fast it writes the same records: a feed should keep ahead of such a writer.
"""

from __future__ import annotations

import random
from contextlib import closing

from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters import adapter, open_adapter
from crdtsync.devtools.bench.adapters.records import EmbeddedRecords
from crdtsync.devtools.bench.drivers import record_writes
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {
    "backlog": Unit("1/s", higher=True, what="records read from the backlog per second, until the store is closed"),
    "writes": record_writes.UNITS["writes"],
    "call_rate": Unit("1/s", higher=True, what="records read or written per second, until the last call returns"),
}
Params = record_writes.Params


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    if not issubclass(adapter(task.system), EmbeddedRecords):
        return record_writes.measure(task, params)
    records = datasets.records(random.Random(task.seed), params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        changes, seconds = timed(system.backlog_reader(records))
        closing_seconds = system.reopen()  # the consumer's commits are writes
    found = sorted(((change.key, change.value) for change in changes), key=lambda pair: pair[0])
    check = same("every record arrives once and complete", found, sorted(records.items()))
    return Sample({"backlog": len(records) / (seconds + closing_seconds), "call_rate": len(records) / seconds}, [check])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
