"""The backfill of a small and of a large PostgreSQL table into an empty store: time per record, and memory."""

from __future__ import annotations

import time
from contextlib import closing
from typing import NamedTuple

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.postgres_server import record
from crdtsync.devtools.bench.drivers.footprint import anonymous
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "time_growth": Unit("", what="time per record of the large table, over that of the small one"),
    "memory_growth": Unit("", what="peak memory with the large table, over that with the small one"),
    "peak_mb": Unit("MB", what="peak anonymous memory of the hub's process"),
    "small_rate": Unit("1/s", higher=True, what="records of the small table per second"),
    "large_rate": Unit("1/s", higher=True, what="records of the large table per second"),
    "small_mb": Unit("MB", what="peak anonymous memory with the small table"),
}
SAMPLE_SECONDS = 0.1


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The rows of the two tables."""

    small: int
    large: int


class Backfill(NamedTuple):
    rate: float
    peak_mb: float
    checks: list[Check]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    small, large = _backfill(task, "small", params.small), _backfill(task, "large", params.large)
    figures = {
        "time_growth": small.rate / large.rate,
        "memory_growth": large.peak_mb / small.peak_mb,
        "peak_mb": max(small.peak_mb, large.peak_mb),
        "small_rate": small.rate,
        "large_rate": large.rate,
        "small_mb": small.peak_mb,
    }
    return Sample(figures, small.checks + large.checks)


def _backfill(task: Task, name: str, rows: int) -> Backfill:
    (task.place / name).mkdir()
    peak = 0
    with closing(open_adapter(task.system, task.place / name)) as system:

        def done() -> bool:
            nonlocal peak
            time.sleep(SAMPLE_SECONDS)
            peak = max(peak, anonymous(system.process.pid))
            return bool(system.backfill().get("state") == "done")

        system.source.insert(range(rows), 10_000)
        system.start()
        system.hub.wait_for(done)
        progress, found = system.backfill(), system.hub.count()
        complete = Check("every row is a record", found == rows, f"{found} of {rows}")
        checks = [complete, system.hub.check_store(range(rows), record)]
    return Backfill(rows / (progress["finished"] - progress["started"]), peak / 1e6, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
