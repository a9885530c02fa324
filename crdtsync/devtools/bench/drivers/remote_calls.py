"""Peak throughput of one remote caller in a closed loop, for single calls and for streams."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="single calls per second"),
    "stream_rate": Unit("1/s", higher=True, what="operations per second in streams"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`seconds` per figure after `warm_up` untimed seconds. Each stream has `operations` writes."""

    seconds: float
    warm_up: float
    operations: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        warmed, _ = repeat(system.call, params.warm_up)
        calls, took = repeat(system.call, params.seconds)
        figures, made = {"rate": calls / took}, warmed + calls
        if hasattr(system, "stream"):
            streams, took = repeat(lambda: system.stream(params.operations), params.seconds)
            figures["stream_rate"] = streams * params.operations / took
            made += streams * params.operations
        found = system.total()
    finally:
        system.close()
    return Sample(figures, [Check("every acknowledged call was applied once", found == made, f"{found} of {made}")])


def repeat(call: Callable[[], Any], seconds: float) -> tuple[int, float]:
    """Call repeatedly for `seconds`, at least once. Return (calls, elapsed seconds)."""
    count, begin = 0, time.perf_counter()
    while True:
        call()
        count += 1
        if (now := time.perf_counter()) >= begin + seconds:
            return count, now - begin


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
