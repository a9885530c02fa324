"""Increments of hot counters by one thread in a closed loop: peak throughput and stalls."""

from __future__ import annotations

import time
from array import array
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.drivers.stalls import StallMeter, units
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="increments per second"),
    **units("turn", "a turn of the increment loop (`rounds` rounds of the adapter)"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`seconds` of increments after `warm_up` untimed seconds. A timed turn is `rounds` rounds of the adapter."""

    seconds: float
    warm_up: float
    rounds: int = 10


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    counted, _ = count_for(system, params.warm_up, params.rounds)
    meter = StallMeter(system)
    done, times = count_for(system, params.seconds, params.rounds)
    stall_figures, packed = meter.figures("turn", done, times)
    figures = {"rate": done / (sum(times) / 1e9), **stall_figures}
    counted += done
    found = system.total()
    checks = [Check("the counters add up", found == counted, f"{found} of {counted}")]
    if system.survives_kill:
        return Sample(figures, checks, {"turn": packed}, expected={"total": counted})
    system.close()
    return Sample(figures, checks, {"turn": packed})


def count_for(system: Any, seconds: float, rounds: int) -> tuple[int, array[int]]:
    """Increment for `seconds`. Return the number of increments and the duration of each turn in ns."""
    counted, times, clock = 0, array("Q"), time.perf_counter_ns
    begun = clock()
    end = begun + int(seconds * 1e9)
    while begun < end:
        counted += system.run_increments(rounds)
        done = clock()
        times.append(done - begun)
        begun = done
    return counted, times


def verify(task: Task, params: Params) -> list[Check]:
    """Check that the counters still add up after kill -9."""
    system = open_adapter(task.system, task.place)
    found, wanted = system.total(), (task.expected or {})["total"]
    system.close()
    return [Check("nothing is lost with kill -9", found == wanted, f"{found} of {wanted}")]
