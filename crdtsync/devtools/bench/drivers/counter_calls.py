"""Counters through kept handles: increments of many in turn, then reads of one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import repeat
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same, timed

UNITS = {
    "increments": Unit("1/s", higher=True, what="increments per second, each of the next counter"),
    "reads": Unit("1/s", higher=True, what="reads per second of one counter"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rounds` over all `counters`, after one round that creates them; then `reads` of the first."""

    counters: int
    rounds: int
    reads: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    counters = system.counters(keys(params))
    increment(counters, 1, system.end_round)
    _, incrementing = timed(lambda: increment(counters, params.rounds, system.end_round))
    last, reading = timed(lambda: read(counters[0], params.reads))
    figures = {"increments": params.counters * params.rounds / incrementing, "reads": params.reads / reading}
    checks = [
        complete("every counter has every increment", counters, params),
        same("reads return the count", [last], [params.rounds + 1]),
    ]
    if system.survives_kill:
        return Sample(figures, checks, expected={})
    system.close()
    return Sample(figures, checks)


def keys(params: Params) -> list[str]:
    """Return the keys of the counters."""
    return [f"counter:{number:06}" for number in range(params.counters)]


def increment(counters: Sequence[Any], rounds: int, end_round: Callable[[], None]) -> None:
    """Increment each counter once in every round."""
    for _ in range(rounds):
        for counter in counters:
            counter.increment(1)
        end_round()


def read(counter: Any, reads: int) -> object:
    """Read a counter repeatedly, and return the last value."""
    value = None
    for _ in repeat(None, reads):
        value = counter.value
    return value


def complete(what: str, counters: Sequence[Any], params: Params) -> Check:
    """Return a check that each counter has counted every round."""
    return same(what, [counter.value for counter in counters], [params.rounds + 1] * params.counters)


def verify(task: Task, params: Params) -> list[Check]:
    """Check that every increment survived kill -9."""
    with closing(open_adapter(task.system, task.place)) as system:
        return [complete("nothing is lost with kill -9", system.counters(keys(params)), params)]
