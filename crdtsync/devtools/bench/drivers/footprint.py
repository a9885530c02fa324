"""Memory of a process that holds many rows, and the size of its table, beside peers with the same rows."""

from __future__ import annotations

import os
import random
import time
from multiprocessing.connection import Connection
from pathlib import Path

import msgspec

import crdtsync
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.processes import Other, answer_all
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "written_mb": Unit("MB", what="anonymous memory right after all writes, beyond that before opening"),
    "rested_mb": Unit("MB", what="the same once nothing waits to be written and it falls no more"),
    "reopened_mb": Unit("MB", what="anonymous memory of a fresh process that has read some rows, likewise"),
    "bytes_per_row": Unit("B", what="bytes of the table on the disk for each row", synced=True),
}
FIRST, SECOND = "first value of twenty", "other value of twenty"
READ = 1000  # rows that are read afterwards
REST_MAX = 90.0  # s that a node may take to come to rest; it gives memory back within a minute


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` registers, written in the order of their keys, then `overwritten` times a random one of them again.

    A node is at rest when its memory has not fallen for `still` looks, a second apart.
    """

    rows: int
    overwritten: int
    still: int


def measure(task: Task, params: Params) -> Sample:
    """One sample.  Memory is that of the process that holds the rows: this one, or the server."""
    keys = [f"object:{number:09}" for number in range(params.rows)]
    again = random.Random(task.seed).choices(keys, k=params.overwritten)
    expected = dict.fromkeys(keys[:READ], FIRST)
    expected |= {key: SECOND for key in again if key in expected}
    before = anonymous()
    system = open_adapter(task.system, task.place)
    try:
        if system.holder != os.getpid():
            before = 0
        system.put_all(keys, FIRST)
        system.put_all(again, SECOND)
        on_a_disk = system.make_durable()
        figures = {"written_mb": (anonymous(system.holder) - before) / 1e6}
        figures["rested_mb"] = (rested(system, params.still) - before) / 1e6
        checks = [Check("what was written last can be read", system.holds(list(expected)) == expected)]
    finally:
        system.close()
    if on_a_disk:
        figures["bytes_per_row"] = on_disk(task.place) / params.rows
    if isinstance(system, Embedded):
        right, memory = reopened(task.place / "node", expected)
        figures["reopened_mb"] = memory / 1e6
        checks.append(Check("a fresh process reads the same", right == len(expected), f"{right} of {len(expected)}"))
    return Sample(figures, checks)


def rested(system: Adapter, looks: int) -> int:
    """Bytes of anonymous memory, as `anonymous`, once a system has put everything where it stays and is at rest."""
    system.settle()
    end, least, still = time.monotonic() + REST_MAX, anonymous(system.holder), 0
    while still < looks and time.monotonic() < end:
        time.sleep(1.0)
        now = anonymous(system.holder)
        still = 0 if now < least else still + 1
        least = min(least, now)
    return least


def anonymous(process: int | str = "self") -> int:
    """Bytes of a process that no file backs: LMDB's page cache is not among them."""
    for line in Path(f"/proc/{process}/status").read_text().splitlines():
        if line.startswith("RssAnon:"):
            return int(line.split()[1]) * 1024
    raise OSError("The system does not tell anonymous memory (RssAnon).")


def on_disk(place: Path) -> int:
    """Bytes that the files of LMDB take on the disk."""
    return sum(os.stat(path).st_blocks * 512 for path in place.rglob("*.mdb"))


def reopened(directory: Path, expected: dict[str, str]) -> tuple[int, int]:
    """(rows that were read right, bytes of memory) in a fresh process."""
    other = Other(read_again, str(directory))
    try:
        right, memory = other.ask("read", expected)
    finally:
        other.stop()
    return right, memory


def read_again(pipe: Connection, directory: str) -> None:
    """The fresh process."""
    before = anonymous()
    with crdtsync.open(directory) as node:

        def read(expected: dict[str, str]) -> tuple[int, int]:
            right = sum(node.lwwregister(key).value == value for key, value in expected.items())
            return right, anonymous() - before

        answer_all(pipe, {"read": read})


def verify(task: Task, params: Params) -> list[Check]:
    """It was closed."""
    return []
