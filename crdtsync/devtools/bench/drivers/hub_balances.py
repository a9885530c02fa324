"""A table of accounts: its first copy, and then a backlog that changes only balances."""

from __future__ import annotations

import time
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.bench.usage import cpu_seconds, suspended

UNITS = {
    "copy_rate": Unit("rows/s", True, what="from the hub's launch until the target has all accounts"),
    "rate": Unit("changes/s", True, what="from the hub's resumption until the target has the whole backlog"),
    "hub_cpu": Unit("µs", what="CPU time of the hub per copied row, from its start until it is idle"),
    "reader_cpu": Unit("µs", what="CPU time of the hub per change, until it is idle"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The number of `accounts`, and how many of them the backlog `changes` at most."""

    accounts: Annotated[int, msgspec.Meta(ge=1)]
    changes: Annotated[int, msgspec.Meta(ge=1)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    changes = min(params.changes, params.accounts)
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.accounts)
        begin = time.perf_counter()
        system.copy()
        figures = {"copy_rate": params.accounts / (time.perf_counter() - begin)}
        system.settle()
        with suspended(pid := system.hub.process.pid):
            system.east.deposit(changes)
            written, copy_cpu = system.east.digests(), cpu_seconds([pid])
            begin = time.perf_counter()
        system.await_accounts(changes)
        figures["rate"] = changes / (time.perf_counter() - begin)
        system.settle()
        figures["hub_cpu"] = copy_cpu / params.accounts * 1e6
        figures["reader_cpu"] = (cpu_seconds([pid]) - copy_cpu) / changes * 1e6
        return Sample(figures, [*system.checks(), same("the source is unchanged", system.east.digests(), written)])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
