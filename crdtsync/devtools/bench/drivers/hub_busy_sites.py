"""pgbench at two sites at once. Every transaction at either site updates the same branch."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.bank_sites import Bank, Transfers
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same

UNITS = {
    "failed": Unit("transactions", what="that pgbench reports as failed, at both sites together"),
    "latency": Unit("ms", what="the mean of pgbench's transactions, from their scheduled start"),
    **{f"visible_{at}": Unit("ms", what=f"from a commit until the other site's, {at}") for at in histograms.POINTS},
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """Each site runs `rate` transactions a second for `seconds`."""

    accounts: Annotated[int, msgspec.Meta(ge=1)]
    rate: Annotated[int, msgspec.Meta(ge=1)]
    seconds: Annotated[int, msgspec.Meta(ge=1)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""

    def transfer(site: Bank, seed: int) -> Transfers:
        return site.transfer(params.accounts, params.rate, params.seconds, seed)

    with closing(open_adapter(task.system, task.place)) as system, ThreadPoolExecutor(2) as pool:
        system.fill(params.accounts)
        system.copy()
        system.settle()
        runs = list(pool.map(transfer, system.sites, (2 * task.seed, 2 * task.seed + 1)))
        system.settle()
        done = sum(run.done for run in runs)
        expected = [done if system.is_synced else run.done for run in runs]
        histories = [site.query("SELECT count(*) FROM pgbench_history")[0][0] for site in system.sites]
        checks = [
            same("the history has each transfer once", histories, expected),
            same("each balance equals its history", [site.wrong_balances() for site in system.sites], [0, 0]),
            *system.checks(),
        ]
        east, west = (site.commit_times() for site in system.sites)
    figures = {"failed": sum(run.failed for run in runs), "latency": sum(run.mean_ms * run.done for run in runs) / done}
    if not system.is_synced:
        return Sample(figures, checks)
    delays = histograms.of(int(abs(east[row] - west[row]) * 1e9) for row in east.keys() & west.keys())
    return Sample(figures | histograms.percentiles(delays, "visible"), checks, {"visible": histograms.packed(delays)})


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
