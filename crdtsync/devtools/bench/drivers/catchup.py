"""Catch-up after an absence, and a new node's join: the time taken, and bytes sent relative to the missed data."""

from __future__ import annotations

import time

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import ReplicatedSystem
from crdtsync.devtools.bench.peer_process import VALUE_BYTES, key_of
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "catch_up_rate": Unit("rows/s", higher=True, what="missed rows per second, from opening until caught up"),
    "catch_up_seconds": Unit("s", what="time from opening until caught up"),
    "bytes_ratio": Unit("", what="bytes sent per byte of missed keys and values (random digits)"),
    "random_bytes_ratio": Unit("", what="the same with incompressible values (random bytes)"),
    "join_rate": Unit("rows/s", higher=True, what="rows per second from opening a new node until caught up"),
    "join_seconds": Unit("s", what="time from opening a new node until caught up"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """While one of two nodes is away, `missed` of the `rows` registers change.

    They change first to random digits, then to bytes.  Values are 20 bytes long and all distinct.
    """

    rows: int
    missed: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system: ReplicatedSystem = open_adapter(task.system, task.place)
    try:
        with system.replica("away") as replica:
            system.fill(params.rows, "digits", task.seed)
            system.wait_for(replica)
        sent, seconds, check = missed(system, params.missed, "digits", task.seed + 1)
        incompressible, _, bytes_check = missed(system, params.missed, "bytes", task.seed + 1)
        joined, join_check = catch_up(system, "new")
    finally:
        system.close()
    content = sum(len(key_of(number)) + VALUE_BYTES for number in range(params.missed))
    figures = {
        "catch_up_rate": params.missed / seconds, "catch_up_seconds": seconds,
        "bytes_ratio": sent / content, "random_bytes_ratio": incompressible / content,
        "join_rate": params.rows / joined, "join_seconds": joined,
    }  # fmt: skip
    return Sample(figures, [check, bytes_check, join_check])


def missed(system: ReplicatedSystem, rows: int, kind: str, seed: int) -> tuple[int, float, Check]:
    """Write while the replica is away, then let it catch up. Return (bytes sent, seconds, equality check)."""
    system.fill(rows, kind, seed)
    before = system.sent()
    seconds, check = catch_up(system, "away")
    return system.sent() - before, seconds, check


def catch_up(system: ReplicatedSystem, name: str) -> tuple[float, Check]:
    """Start a replica and wait for it to catch up. Return (seconds, equality check)."""
    begin = time.perf_counter()
    with system.replica(name) as replica:
        system.wait_for(replica)
        seconds = time.perf_counter() - begin
        return seconds, Check(f"the replicas are equal ({name})", system.equal(replica))


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
