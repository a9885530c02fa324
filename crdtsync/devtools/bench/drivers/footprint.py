"""Memory use and table size of a process that holds many rows, compared with peers that hold the same rows."""

from __future__ import annotations

import os
import random
import time
from multiprocessing.connection import Connection
from pathlib import Path

import msgspec
import psutil

import crdtsync
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "written_mb": Unit("MB", what="anonymous memory right after all writes, above the level before opening"),
    "rested_mb": Unit("MB", what="the same after background writes end and memory has settled"),
    "reopened_mb": Unit("MB", what="anonymous memory of a fresh process that has read some rows, same baseline"),
    "bytes_per_row": Unit("B", what="table bytes on disk per row", synced=True),
}
FIRST, SECOND = "first value of twenty", "other value of twenty"
READ = 1000  # rows that are read back
REST_MAX = 90.0  # most seconds to wait for memory to settle; a node releases memory within a minute


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` registers are written in key order, then `overwritten` random ones are written again.

    Memory has settled when it has not fallen for `still` polls, one second apart.
    """

    rows: int
    overwritten: int
    still: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample. Memory is measured in the process that holds the rows: this one or the server."""
    keys = [f"object:{number:09}" for number in range(params.rows)]
    again = random.Random(task.seed).choices(keys, k=params.overwritten)
    expected = dict.fromkeys(keys[:READ], FIRST)
    expected |= {key: SECOND for key in again if key in expected}
    before = anonymous()
    system = open_adapter(task.system, task.place)
    try:
        if system.data_pid != os.getpid():
            before = 0
        system.put_all(keys, FIRST)
        system.put_all(again, SECOND)
        on_a_disk = system.make_durable()
        figures = {"written_mb": (anonymous(system.data_pid) - before) / 1e6}
        figures["rested_mb"] = (settled_memory(system, params.still) - before) / 1e6
        checks = [Check("the latest values can be read", system.holds(list(expected)) == expected)]
    finally:
        system.close()
    if on_a_disk:
        figures["bytes_per_row"] = on_disk(task.place) / params.rows
    if isinstance(system, Embedded):
        right, memory = reopened(task.place / "node", expected)
        figures["reopened_mb"] = memory / 1e6
        checks.append(Check("a fresh process reads the same", right == len(expected), f"{right} of {len(expected)}"))
    return Sample(figures, checks)


def settled_memory(system: Adapter, polls: int) -> int:
    """Wait for background writes to finish and memory to settle. Return the lowest anonymous memory in bytes."""
    system.settle()
    end, least, still = time.monotonic() + REST_MAX, anonymous(system.data_pid), 0
    while still < polls and time.monotonic() < end:
        time.sleep(1.0)
        now = anonymous(system.data_pid)
        still = 0 if now < least else still + 1
        least = min(least, now)
    return least


def anonymous(process: int | None = None) -> int:
    """Return the resident anonymous memory of a process, or of this one, in bytes. It excludes LMDB's page cache."""
    memory = psutil.Process(process).memory_info()
    return int(memory.rss - memory.shared)


def on_disk(place: Path) -> int:
    """Return the disk space of the LMDB files in bytes."""
    return sum(os.stat(path).st_blocks * 512 for path in place.rglob("*.mdb"))


def reopened(directory: Path, expected: dict[str, str]) -> tuple[int, int]:
    """Read rows in a fresh process. Return (number of correct rows, bytes of memory)."""
    other = ChildProcess(read_again, str(directory))
    try:
        right, memory = other.call("read", expected)
    finally:
        other.stop()
    return right, memory


def read_again(pipe: Connection, directory: str) -> None:
    """Reopen the node and serve reads. This runs in the child process."""
    before = anonymous()
    with crdtsync.open(directory) as node:

        def read(expected: dict[str, str]) -> tuple[int, int]:
            right = sum(node.lwwregister(key).value == value for key, value in expected.items())
            return right, anonymous() - before

        serve_requests(pipe, {"read": read})


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
