"""The driver times the recovery of a restored hub whose databases agree, and their first copy before it."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.shop_restores import RENAMED, RestoredHub
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.bench.usage import cpu_seconds

UNITS = {
    "recovery": Unit("s", what="from the restored hub's launch until changes flow both ways and no flow is recovering"),
    "recovery_hub_cpu": Unit("s", what="CPU time of the hub in that time"),
    "recovery_server_cpu": Unit("s", what="CPU time of both database servers in that time"),
    "copy": Unit("s", what="from the first launch until the target has all rows and indexes, and a later change"),
    "copy_hub_cpu": Unit("s", what="CPU time of the hub in that time"),
    "copy_server_cpu": Unit("s", what="CPU time of both database servers in that time"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The database has so many `rows`, and each side runs so many `checkouts` between the backup and the restore."""

    rows: Annotated[int, msgspec.Meta(ge=100)]
    checkouts: Annotated[int, msgspec.Meta(ge=1)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.rows)
        figures = _timed("copy", system.copy, system)
        system.back_up()
        system.trade(params.checkouts)
        system.restore()
        shops = system.source, system.target
        agreed = same("the databases agreed before the recovery", system.target.digests(), system.source.digests())
        sizes, marks = [shop.sizes() for shop in shops], [shop.transaction_id() for shop in shops]
        figures |= _timed("recovery", system.recover, system)
        system.settle()
        written = [row for shop, mark in zip(shops, marks, strict=True) for row in shop.written_since(mark)]
        untouched = [
            same("the recovery wrote no row", written, [("products", id) for id in RENAMED] * 2),
            same("the recovery deleted no row", [shop.sizes() for shop in shops], sizes),
        ]
        return Sample(figures, [agreed, *system.checks(), *untouched])


def _timed(name: str, launch: Callable[[], None], system: RestoredHub) -> dict[str, float]:
    """Return the figures of a step that launches the hub, so that all of the hub's CPU time belongs to it."""
    servers_before, begin = cpu_seconds(system.server_pids), time.perf_counter()
    launch()
    return {
        name: time.perf_counter() - begin,
        f"{name}_hub_cpu": cpu_seconds([system.reader_pid]),
        f"{name}_server_cpu": cpu_seconds(system.server_pids) - servers_before,
    }


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
