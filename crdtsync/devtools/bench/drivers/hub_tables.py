"""A backlog of changes on its way from one PostgreSQL server to another: inserts, then updates of the same rows.

As in `hub_changes`, the reader is suspended while a backlog is written, and no change in a backlog makes another
one unnecessary.
"""

from __future__ import annotations

import time
from contextlib import closing

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.orders import NEW, PAID
from crdtsync.devtools.bench.adapters.table_copies import TableCopy
from crdtsync.devtools.bench.drivers import hub_changes
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": hub_changes.UNITS["rate"],
    "reader_cpu": Unit("µs", what="CPU time of the hub or of PostgreSQL's apply worker, per change, until it is idle"),
    **hub_changes.UNITS,
}
Params = hub_changes.Params


class Backlogs:
    """Writes backlogs to the source and times their way to the target. It notices other writes to the source."""

    def __init__(self, system: TableCopy, at_once: int) -> None:
        import psutil  # not at the top: without it, the runner says what to install

        self._system, self._at_once = system, at_once
        self._reader = psutil.Process(system.reader_pid)
        self._versions = system.source.versions()
        self._foreign_writes = False

    def copy(self, ids: range, status: str) -> float:
        """Insert the rows (status NEW) or update them (PAID). Return the seconds until the target has them all."""
        source = self._system.source
        write = source.insert if status == NEW else source.update
        self._reader.suspend()
        try:
            self._foreign_writes = not self.source_untouched()
            write(ids, self._at_once)
            self._versions = source.versions()
            begin = time.perf_counter()
        finally:
            self._reader.resume()
        return self._system.target.arrival(ids, status, self._system.wait_for) - begin

    def source_untouched(self) -> bool:
        """Return whether only `copy` has written to the source."""
        return not self._foreign_writes and self._system.source.versions() == self._versions

    def reader_cpu_seconds(self) -> float:
        """Return the CPU time that the reader and its child processes have used."""
        processes = [self._reader, *self._reader.children(recursive=True)]
        return float(sum(times.user + times.system for times in (each.cpu_times() for each in processes)))


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    warm, ids = range(params.warm_up), range(params.warm_up, params.warm_up + params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        system.start()
        backlogs = Backlogs(system, params.at_once)
        if warm:
            backlogs.copy(warm, NEW)
            backlogs.copy(warm, PAID)
        cpu_before = backlogs.reader_cpu_seconds()
        inserting, updating = backlogs.copy(ids, NEW), backlogs.copy(ids, PAID)
        system.settle()
        cpu_seconds = backlogs.reader_cpu_seconds() - cpu_before
        checks = [
            Check("both tables are equal", system.source.contents() == system.target.contents()),
            Check("nothing is written back to the source", backlogs.source_untouched()),
            *system.checks(),
        ]
    figures = {
        "rate": 2 * len(ids) / (inserting + updating),
        "reader_cpu": cpu_seconds / (2 * len(ids)) * 1e6,
        "inserts": len(ids) / inserting,
        "updates": len(ids) / updating,
    }
    return Sample(figures, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
