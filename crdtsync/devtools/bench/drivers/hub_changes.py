"""A backlog of PostgreSQL changes, read as fast as possible: inserts, then updates of one column of the same rows.

The reader is suspended while a backlog is written, so that writing is not timed. Each change in a backlog is about
another row, so none can be skipped in favour of a later one.
"""

from __future__ import annotations

import signal
import time
from contextlib import closing
from functools import partial
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.postgres_server import record
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="changes per second, half inserts and half updates"),
    "inserts": Unit("1/s", higher=True, what="inserted rows per second"),
    "updates": Unit("1/s", higher=True, what="updated rows per second"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`records` are inserted and updated, `at_once` in a transaction, after `warm_up` records that are not timed."""

    records: int
    warm_up: int
    at_once: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    warm, ids = range(params.warm_up), range(params.warm_up, params.warm_up + params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        system.start()
        if warm:
            _both_backlogs(system, warm, params.at_once)
        inserting, updating = _both_backlogs(system, ids, params.at_once)
        checks = system.checks(2 * ids.stop, ids, partial(record, updated=True))
    rates = {"inserts": len(ids) / inserting, "updates": len(ids) / updating}
    return Sample({"rate": 2 * len(ids) / (inserting + updating), **rates}, checks)


def _both_backlogs(system: Any, ids: range, at_once: int) -> list[float]:
    """Return the seconds for the inserts and for the updates."""
    seconds, total = [], 2 * ids.start
    for write, updated in ((system.source.insert, False), (system.source.update, True)):
        system.process.send_signal(signal.SIGSTOP)
        write(ids, at_once)
        total += len(ids)
        begin = time.perf_counter()
        system.process.send_signal(signal.SIGCONT)
        system.await_changes(total, ids[-1], record(ids[-1], updated=updated))
        seconds.append(time.perf_counter() - begin)
    return seconds


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
