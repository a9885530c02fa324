"""Backlogs of mixed changes to three PostgreSQL tables, on their way to Redis: through a join, or through plain flows.

As in `hub_changes`, the hub is suspended while a backlog is written, and no change makes another one unnecessary.
"""

from __future__ import annotations

import random
import signal
import time
from contextlib import closing

import msgspec
import psutil

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.catalogue import Documents, PlainCatalogue
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="changes of the three tables per second"),
    "reader_cpu": Unit("µs", what="CPU time of the hub per change, until it is idle"),
    "documents": Unit("", what="documents in Redis that a change alters, on average"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The tables have `records` in all. They get `backlogs` of `changes` each, `at_once` in a transaction."""

    records: int
    backlogs: int
    changes: int
    at_once: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    seconds, cpu_seconds, altered = 0.0, 0.0, 0
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.records, random.Random(task.seed))
        system.start()
        hub, expected = psutil.Process(system.process.pid), system.expected()
        for _ in range(params.backlogs):
            system.process.send_signal(signal.SIGSTOP)
            system.change(params.changes, params.at_once)
            before, expected = expected, system.expected()
            wanted = _differences(before, expected)
            cpu_before = sum(hub.cpu_times()[:2])
            seconds += _deliver(system, wanted)
            cpu_seconds += sum(hub.cpu_times()[:2]) - cpu_before
            altered += len(wanted)
        checks = [Check("Redis has what PostgreSQL computes, and nothing else", system.contents() == expected)]
    changes = params.backlogs * params.changes
    figures = {"rate": changes / seconds, "reader_cpu": cpu_seconds / changes * 1e6, "documents": altered / changes}
    return Sample(figures, checks)


def _differences(before: Documents, after: Documents) -> Documents:
    return {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}


def _deliver(system: PlainCatalogue, wanted: Documents) -> float:
    """Resume the hub, and return the seconds until Redis has the documents."""
    begin = time.perf_counter()
    system.process.send_signal(signal.SIGCONT)
    seconds = system.arrival(wanted) - begin
    system.hub.wait_until_idle()
    return seconds


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
