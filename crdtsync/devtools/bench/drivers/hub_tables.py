"""A backlog of changes on its way from one PostgreSQL server to another: inserts, then updates of the same rows.

As in `hub_changes`, the reader is suspended while a backlog is written, and no change in a backlog makes another
one unnecessary. With pgbench's transactions, two thirds of as many changes are of the same eleven rows.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import psutil

from crdtsync.devtools.bench import usage
from crdtsync.devtools.bench.adapters import bank, open_adapter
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
        self._system, self._at_once = system, at_once
        self._reader = psutil.Process(system.reader_pid)
        self._versions = system.written.versions()
        self._foreign_writes = False

    def copy(self, ids: range, status: str) -> float:
        """Insert the rows (status NEW) or update them (PAID). Return the seconds until the target has them all."""
        source = self._system.written
        write = source.insert if status == NEW else source.update
        with self.suspended():
            self._foreign_writes = not self.source_untouched()
            write(ids, self._at_once)
            self._versions = source.versions()
            begin = time.perf_counter()
        return self._system.arrival(ids, status) - begin

    @contextmanager
    def suspended(self) -> Iterator[None]:
        self._reader.suspend()
        try:
            yield
        finally:
            self._reader.resume()

    def source_untouched(self) -> bool:
        """Return whether only `copy` has written to the source."""
        return not self._foreign_writes and self._system.written.versions() == self._versions

    def reader_cpu_seconds(self) -> float:
        """Return the CPU time that the reader and its child processes have used."""
        return usage.cpu_seconds([self._reader.pid])


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    warm, ids = range(params.warm_up), range(params.warm_up, params.warm_up + params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        if isinstance(system, bank.HubBank):
            return _measure_transactions(system, params)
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
            Check("both tables are equal", system.is_equal()),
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


def _measure_transactions(system: bank.HubBank, params: Params) -> Sample:
    system.fill(params.records * 10 // 3)  # pgbench's 100,000 accounts at the full size
    system.start()
    backlogs, count = Backlogs(system, params.at_once), 2 * params.records // bank.CHANGES
    reads: list[tuple[int, int]] = []

    def copy(transactions: int) -> float:
        with backlogs.suspended():
            balance = system.transact(transactions)
            begin = time.perf_counter()

        def has_arrived() -> bool:
            reads.append(system.balances(system.target.server))
            return reads[-1][0] == balance

        system.wait_for(has_arrived)
        return time.perf_counter() - begin

    copy(params.warm_up)
    cpu_before = backlogs.reader_cpu_seconds()
    seconds = copy(count // 2) + copy(count - count // 2)
    system.settle()
    changes, cpu_seconds = count * bank.CHANGES, backlogs.reader_cpu_seconds() - cpu_before
    checks = [
        Check("the tables are equal", system.is_equal()),
        Check("every read finds whole transactions", all(branch == tellers for branch, tellers in reads)),
    ]
    return Sample({"rate": changes / seconds, "reader_cpu": cpu_seconds / changes * 1e6}, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
