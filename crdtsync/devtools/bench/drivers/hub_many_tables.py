"""What a hub's tables cost, apart from their rows: CPU time for the first copy, and threads and load when idle."""

from __future__ import annotations

import time
from contextlib import closing

import msgspec
import psutil

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same

UNITS = {
    "copy_cpu": Unit("s", what="CPU time of the hub's process, from its start until every row has arrived"),
    "threads": Unit("threads", what="of the idle hub's process"),
    "idle_load": Unit("%", what="share of one core while nothing changes, with verification"),
}
POLL_SECONDS = 0.1


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The number of `tables`, and for how long to watch the idle hub."""

    tables: int
    idle_seconds: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.tables)
        system.start()
        process = psutil.Process(system.process.pid)

        def has_arrived() -> bool:
            time.sleep(POLL_SECONDS)
            return len(system.copied()) >= len(system.names)

        system.hub.wait_for(has_arrived)
        figures = {"copy_cpu": _cpu_seconds(process)}
        time.sleep(params.idle_seconds)  # for the echoes and the first verification
        began, before = time.monotonic(), _cpu_seconds(process)
        time.sleep(params.idle_seconds)
        figures["idle_load"] = 100 * (_cpu_seconds(process) - before) / (time.monotonic() - began)
        figures["threads"] = process.num_threads()
        copied = same("every table has its row", sorted(system.copied()), sorted(system.names))
        status = system.hub.status()
        return Sample(figures, [copied, Check("the hub is healthy", status["state"] == "healthy", status["state"])])


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
