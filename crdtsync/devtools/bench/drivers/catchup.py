"""Coming back after an absence, and coming new: time, and bytes against the difference."""

from __future__ import annotations

import time

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import Joined
from crdtsync.devtools.bench.peer_process import VALUE_BYTES, key_of
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "catch_up_rate": Unit("rows/s", higher=True, what="missed rows a second, from opening until all are there"),
    "catch_up_seconds": Unit("s", what="time from opening until all that was missed is there"),
    "bytes_ratio": Unit("", what="bytes sent to who was away, to keys and values of what it missed: random digits"),
    "random_bytes_ratio": Unit("", what="the same, of values that are random bytes, which nothing makes shorter"),
    "join_rate": Unit("rows/s", higher=True, what="rows a second of a new node, from opening until all are there"),
    "join_seconds": Unit("s", what="time from opening a new node until all is there"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """Of `rows` registers, `missed` are changed while one of two nodes is away, to random digits, then to random bytes.

    A value takes 20 bytes, and no two are alike.
    """

    rows: int
    missed: int


def measure(task: Task, params: Params) -> Sample:
    """One sample."""
    system: Joined = open_adapter(task.system, task.place)
    try:
        with system.replica("away") as replica:
            system.fill(params.rows, "digits", task.seed)
            system.wait_for(replica)
        sent, seconds, check = missed(system, params.missed, "digits", task.seed + 1)
        incompressible, _, again = missed(system, params.missed, "bytes", task.seed + 1)
        joined, whole = arrive(system, "new")
    finally:
        system.close()
    content = sum(len(key_of(number)) + VALUE_BYTES for number in range(params.missed))
    figures = {
        "catch_up_rate": params.missed / seconds, "catch_up_seconds": seconds,
        "bytes_ratio": sent / content, "random_bytes_ratio": incompressible / content,
        "join_rate": params.rows / joined, "join_seconds": joined,
    }  # fmt: skip
    return Sample(figures, [check, again, whole])


def missed(system: Joined, rows: int, kind: str, seed: int) -> tuple[int, float, Check]:
    """(bytes sent to who was away while values of one kind were written, seconds, whether it holds everything)."""
    system.fill(rows, kind, seed)
    before = system.sent()
    seconds, check = arrive(system, "away")
    return system.sent() - before, seconds, check


def arrive(system: Joined, name: str) -> tuple[float, Check]:
    """(seconds until a replica holds everything, whether it does)."""
    begin = time.perf_counter()
    with system.replica(name) as replica:
        system.wait_for(replica)
        seconds = time.perf_counter() - begin
        return seconds, Check(f"both hold the same ({name})", system.equal(replica))


def verify(task: Task, params: Params) -> list[Check]:
    """All were closed."""
    return []
