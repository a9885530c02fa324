"""What an addition costs in small sets and in a large one: what a set holds already should not matter."""

from __future__ import annotations

import time

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import Elements, Sets
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "ratio": Unit("", what="time of an addition to the large set, to that of one to a small set"),
    "small": Unit("us", what="time of an addition to a small set"),
    "large": Unit("us", what="time of an addition to the large set"),
}
BATCH = 5000  # elements of a batch while sets are filled


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """Sets of `small` elements and one of `large`; `adds` timed additions to each size, so many `in_a_row`."""

    small: int
    large: int
    adds: int
    in_a_row: int


def measure(task: Task, params: Params) -> Sample:
    """One sample."""
    system = open_adapter(task.system, task.place)
    try:
        return timed(system, params)
    finally:
        system.close()


def timed(system: Sets, params: Params) -> Sample:
    """Fill, then add in turns: some additions to one of many small sets, as many to the large one."""
    large = system.set_of("large")
    for first in range(0, params.large, BATCH):
        large.update([f"element {at:09}" for at in range(first, min(first + BATCH, params.large))])
    in_a_row = params.in_a_row
    smalls = [system.set_of(f"small:{at:06}") for at in range(params.adds // in_a_row)]
    for small in smalls:
        small.update([f"element {at:09}" for at in range(params.small)])
    system.make_durable()
    spent = {"small": 0.0, "large": 0.0}
    for turn, small in enumerate(smalls):
        news = [f"element {params.large + at:09}" for at in range(turn * in_a_row, (turn + 1) * in_a_row)]
        spent["small"] += add_all(small, news)
        spent["large"] += add_all(large, news)
    added = len(smalls) * in_a_row
    sizes = {len(small) for small in smalls}
    checks = [
        Check("the large set has grown by all additions", len(large) == params.large + added),
        Check("each small set has grown, too", sizes == {params.small + in_a_row}, f"sizes {sorted(sizes)}"),
    ]
    figures = {name: 1e6 * seconds / added for name, seconds in spent.items()}
    return Sample({"ratio": spent["large"] / spent["small"], **figures}, checks)


def add_all(set_: Elements, elements: list[str]) -> float:
    """Seconds for adding each, one by one."""
    begin = time.perf_counter()
    for element in elements:
        set_.add(element)
    return time.perf_counter() - begin


def verify(task: Task, params: Params) -> list[Check]:
    """It was closed."""
    return []
