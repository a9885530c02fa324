"""A backlog of checkouts on its way from a shop's database to its copy. The reader is suspended while it is written."""

from __future__ import annotations

import time
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter, shop
from crdtsync.devtools.bench.adapters.shop_copies import ShopCopy
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.bench.usage import PeakMemory, cpu_seconds, suspended

UNITS = {
    "rate": Unit("changes/s", True, what="from the reader's resumption until the target has the whole backlog"),
    "reader_cpu": Unit("µs", what="CPU time of the busiest hub or of the peer's reader, per change, until it is idle"),
    "server_cpu": Unit("µs", what="CPU time of both database servers per change"),
    "memory": Unit("MB", what="the peak of the reader's own memory, without mapped files"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The `rows` of the database, the `checkouts` of the backlog, and those of an earlier one that is not timed."""

    rows: Annotated[int, msgspec.Meta(ge=100)]
    checkouts: Annotated[int, msgspec.Meta(ge=1)]
    warm_up: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.rows)
        system.copy()
        system.restart()
        warm = range(params.rows, params.rows + params.warm_up)
        if warm:
            system.source.check_out(warm, system.sizes.products)
            _await_checkouts(system, warm)
        system.settle()
        return _time_backlog(system, range(warm.stop, warm.stop + params.checkouts))


def _time_backlog(system: ShopCopy[shop.PostgresShop, shop.Shop], numbers: range) -> Sample:
    servers, changes = system.server_pids, len(numbers) * shop.CHANGES
    with suspended(system.reader_pid):
        system.source.check_out(numbers, system.sizes.products)
        written = system.source.digests()
        readers_before, servers_before = {pid: cpu_seconds([pid]) for pid in system.reader_pids}, cpu_seconds(servers)
        begin = time.perf_counter()
    with closing(PeakMemory(lambda: system.reader_pid)) as memory:
        _await_checkouts(system, numbers)
        seconds = time.perf_counter() - begin
        system.settle()
    figures = {
        "rate": changes / seconds,
        "reader_cpu": max(cpu_seconds([pid]) - before for pid, before in readers_before.items()) / changes * 1e6,
        "memory": memory.megabytes,
        "server_cpu": (cpu_seconds(servers) - servers_before) / changes * 1e6,
    }
    return Sample(figures, [*system.checks(), same("the source is unchanged", system.source.digests(), written)])


def _await_checkouts(system: ShopCopy[shop.PostgresShop, shop.Shop], numbers: range) -> None:
    """Wait for the last change, which is cheap to ask for, and then for all, in case it has overtaken others."""
    system.await_answer(f"SELECT status FROM orders WHERE number = 'N-{numbers[-1]}'")
    system.await_answer("""SELECT
        (SELECT count(*) FROM orders WHERE status = 'paid'), (SELECT count(*) FROM order_lines),
        (SELECT count(*) FROM customers), (SELECT sum(stock) FROM products)""")


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
