"""A merge of another replica's entire state, timed from its bytes until it is visible and until it is synced."""

from __future__ import annotations

import time

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("rows/s", higher=True, what="rows merged per second, until the call returns"),
    "durable_rate": Unit("rows/s", higher=True, what="rows merged per second, until they are synced"),
}
VALUE = "a value of twenty ch."


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` registers, or entries of a map, that the receiver lacks."""

    rows: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    sides = []
    for name in ("sender", "receiver"):
        place = task.place / name
        place.mkdir()
        sides.append(open_adapter(task.system, place))
    sender, receiver = sides
    try:
        sender.put_all([f"object:{number:09}" for number in range(params.rows)], VALUE)
        update = sender.update()
        receiver.fingerprint()  # triggers any lazy opening before the timing
        begin = time.perf_counter()
        receiver.merge(update)
        figures = {"rate": params.rows / (time.perf_counter() - begin)}
        if receiver.make_durable():
            figures["durable_rate"] = params.rows / (time.perf_counter() - begin)
        check = Check("the receiver holds what the sender holds", sender.fingerprint() == receiver.fingerprint())
    finally:
        for side in sides:
            side.close()
    return Sample(figures, [check])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
