"""What an office pays for a checkout and a join, and what one branch's line carries, as the branches multiply."""

from __future__ import annotations

import itertools
import statistics
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Annotated

import msgspec
import psutil

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.branches import Branches
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.usage import exact_cpu_seconds

UNITS = {
    "line_bytes": Unit("B", what="on a branch's line, in both directions, for its checkout and one changed price"),
    "office_cpu": Unit("ms", what="all CPU time of the office's node during the stream, for each checkout"),
    "join_cpu": Unit("ms", what="the same for the join of the last branch, with its first copy"),
    "idle_cpu": Unit("%", what="of a core, for the office's idle node"),
    "office_memory": Unit("MB", what="its node's own memory at the end"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The branches take turns with the `streamed` checkouts, of which there are `rate` a second, however many they are.

    In each of the `rounds`, the office changes a price and every branch makes one checkout.
    """

    branches: Annotated[int, msgspec.Meta(ge=1)]
    streamed: Annotated[int, msgspec.Meta(ge=1)]
    rate: Annotated[float, msgspec.Meta(gt=0)]
    rounds: Annotated[int, msgspec.Meta(ge=1)]
    round_seconds: Annotated[float, msgspec.Meta(gt=0)]
    idle_seconds: Annotated[float, msgspec.Meta(gt=0)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.start(count := params.branches * system.times)
        system.add_branches(count - 1)
        system.office.wait_until_idle()
        figures = {"join_cpu": _office_seconds(system, lambda: system.add_branches(1)) * 1000}
        system.office.wait_until_idle()
        _rounds(system, 1, params.round_seconds)  # a branch's first checkout also loads code and prepares statements
        figures["office_cpu"] = _office_seconds(system, lambda: _stream(system, params)) / params.streamed * 1000
        figures["line_bytes"] = _rounds(system, params.rounds, params.round_seconds)
        idle = _office_seconds(system, lambda: time.sleep(params.idle_seconds))
        figures["idle_cpu"] = idle / params.idle_seconds * 100
        memory = psutil.Process(system.office.process.pid).memory_info()
        figures["office_memory"] = (memory.rss - memory.shared) / 1e6
        return Sample(figures, system.checks())


def _office_seconds(system: Branches, work: Callable[[], None]) -> float:
    before = exact_cpu_seconds([system.office.process.pid])
    work()
    return exact_cpu_seconds([system.office.process.pid]) - before


def _stream(system: Branches, params: Params) -> None:
    turns = itertools.islice(itertools.cycle(system.branches), params.streamed)
    _evenly((branch.check_out for branch in turns), 1 / params.rate)
    system.await_agreement(system.branches)


def _rounds(system: Branches, count: int, seconds: float) -> float:
    """Return the bytes that a line carries in one round, on average."""
    before = [branch.line.total.bytes for branch in system.branches]
    actions = [system.change_price, *(branch.check_out for branch in system.branches)]
    for _ in range(count):
        _evenly(actions, seconds / len(actions))
        system.await_agreement(system.branches)
    after = (branch.line.total.bytes for branch in system.branches)
    return statistics.mean(end - start for start, end in zip(before, after, strict=True)) / count


def _evenly(actions: Iterable[Callable[[], None]], seconds_each: float) -> None:
    begin = time.monotonic()
    for done, action in enumerate(actions, 1):
        action()
        time.sleep(max(begin + done * seconds_each - time.monotonic(), 0))


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
