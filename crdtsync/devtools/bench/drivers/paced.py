"""Latency of remote calls at a fixed mean rate, in an open loop."""

from __future__ import annotations

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.histograms import POINTS
from crdtsync.devtools.bench.open_loop import OpenLoop
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "behind": Unit("s", what="how late the last call began"),
    **{f"response_{at}": Unit("ms", what=f"time from when a call was due, {at}") for at in POINTS},
    **{f"service_{at}": Unit("ms", what=f"time from when a call began, {at}") for at in POINTS},
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """A Poisson process of `rate` calls per second, for `seconds` after `warm_up` seconds."""

    rate: float
    seconds: float
    warm_up: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        warming = OpenLoop(params.rate, params.warm_up, task.seed + 1)
        warming.run(system.call)
        paced = OpenLoop(params.rate, params.seconds, task.seed)
        paced.run(system.call)
        found, made = system.total(), warming.done + paced.done
    finally:
        system.close()
    checks = [Check("every acknowledged call was applied once", found == made, f"{found} of {made}")]
    return Sample(paced.figures(), checks, paced.histograms(), paced.faults())


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
