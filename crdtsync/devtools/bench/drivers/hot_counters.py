"""Increments of hot counters, one thread, closed loop: the peak, and for how long a turn of increments is held up."""

from __future__ import annotations

import time
from array import array
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.drivers.stalls import Lasting, units
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="increments a second"),
    **units("turn", "a turn of some hundred increments (one where each waits for an answer)"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`seconds` of counting, after `warm_up` s that do not count; a turn is so many `rounds` of the adapter."""

    seconds: float
    warm_up: float
    rounds: int = 10


def measure(task: Task, params: Params) -> Sample:
    """One sample."""
    system = open_adapter(task.system, task.place)
    counted, _ = count_for(system, params.warm_up, params.rounds)
    lasting = Lasting(system)
    done, times = count_for(system, params.seconds, params.rounds)
    besides, packed = lasting.figures("turn", done, times)
    figures = {"rate": done / (sum(times) / 1e9), **besides}
    counted += done
    found = system.total()
    checks = [Check("the counters add up", found == counted, f"{found} of {counted}")]
    if system.survives_kill:
        return Sample(figures, checks, {"turn": packed}, expected={"total": counted})
    system.close()
    return Sample(figures, checks, {"turn": packed})


def count_for(system: Any, seconds: float, rounds: int) -> tuple[int, array[int]]:
    """(increments, ns that each turn took, one right after the other)."""
    counted, times, clock = 0, array("Q"), time.perf_counter_ns
    begun = clock()
    end = begun + int(seconds * 1e9)
    while begun < end:
        counted += system.count_up(rounds)
        done = clock()
        times.append(done - begun)
        begun = done
    return counted, times


def verify(task: Task, params: Params) -> list[Check]:
    """The counters still add up after kill -9."""
    system = open_adapter(task.system, task.place)
    found, wanted = system.total(), (task.expected or {})["total"]
    system.close()
    return [Check("nothing is lost with kill -9", found == wanted, f"{found} of {wanted}")]
