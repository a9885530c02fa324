"""The cost of an addition to small sets and to a large one. It should not depend on the set's size."""

from __future__ import annotations

import time

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import Elements, SetSystem
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "ratio": Unit("", what="time of an addition to the large set, relative to a small set"),
    "small": Unit("us", what="time of an addition to a small set"),
    "large": Unit("us", what="time of an addition to the large set"),
}
BATCH = 5000  # elements per batch while filling


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """Sets of `small` elements and one of `large`. Each size gets `adds` timed additions, `in_a_row` at a time."""

    small: int
    large: int
    adds: int
    in_a_row: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        return timed(system, params)
    finally:
        system.close()


def timed(system: SetSystem, params: Params) -> Sample:
    """Fill the sets, then alternate between adding to one of the small sets and to the large one."""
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
        new_elements = [f"element {params.large + at:09}" for at in range(turn * in_a_row, (turn + 1) * in_a_row)]
        spent["small"] += add_all(small, new_elements)
        spent["large"] += add_all(large, new_elements)
    added = len(smalls) * in_a_row
    sizes = {len(small) for small in smalls}
    checks = [
        Check("the large set has grown by all additions", len(large) == params.large + added),
        Check("each small set has grown, too", sizes == {params.small + in_a_row}, f"sizes {sorted(sizes)}"),
    ]
    figures = {name: 1e6 * seconds / added for name, seconds in spent.items()}
    return Sample({"ratio": spent["large"] / spent["small"], **figures}, checks)


def add_all(set_: Elements, elements: list[str]) -> float:
    """Add the elements one by one, and return the seconds that it took."""
    begin = time.perf_counter()
    for element in elements:
        set_.add(element)
    return time.perf_counter() - begin


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
