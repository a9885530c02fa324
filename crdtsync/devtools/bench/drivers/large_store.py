"""One large store: its memory and file size under random overwrites, and its start after a power cut.

A child process holds the store, so that its memory can be polled from outside and it can be killed.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import msgspec
import psutil

from crdtsync.devtools.bench.adapters import adapter
from crdtsync.devtools.bench.drivers.footprint import anonymous, on_disk
from crdtsync.devtools.bench.drivers.lifetime import COLUMN, READ_BACK, drawn, key, value
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.timing import same

UNITS = {
    "start_seconds": Unit("s", what="opening after a kill, with an empty page cache and every page verified"),
    "bytes_per_row": Unit("B", what="table bytes on disk per row, after the overwrites", synced=True),
    "memory_mb": Unit("MB", what="peak anonymous memory during load and overwrites, above the level before opening"),
    "load_seconds": Unit("s", what="duration of the load"),
    "overwrite_seconds": Unit("s", what="duration of the overwrites, until the store is closed"),
}
POLL_SECONDS = 0.02  # between readings of the child's memory


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` are loaded in key order, and `overwrites` random ones written again. `pending` more precede the kill."""

    rows: int
    overwrites: int
    pending: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with holder(task, params) as child:
        before = child.call("memory")
        child.call("open", {})
        loading, load_peak = watched(child, "load")
        overwriting, overwrite_peak = watched(child, "overwrite")
    figures = {"bytes_per_row": on_disk(task.place) / params.rows}
    figures |= {"load_seconds": loading, "overwrite_seconds": overwriting}
    killed = adapter(task.system).survives_kill
    if killed:
        with holder(task, params) as child:
            child.call("open", {})
            child.call("write_pending")
        evict(task.place)
    with holder(task, params) as child:
        seconds = child.call("open", {"verify_on_open": "always"} if killed else {})
        expected = latest_values(task.seed, params, killed)
        found, rows = child.call("read", list(expected))
    if killed:
        figures = {"start_seconds": seconds, "memory_mb": (max(load_peak, overwrite_peak) - before) / 1e6, **figures}
    checks = [
        same("a fresh process reads what was written last", found, list(expected.values())),
        Check("a fresh process finds every row", rows == params.rows, f"{rows} of {params.rows}"),
    ]
    return Sample(figures, checks)


def overwrites(seed: int, params: Params) -> Iterator[tuple[int, list[int]]]:
    """Yield (turn, row numbers) for each call that overwrites rows."""
    return enumerate(drawn(random.Random(seed), params.rows, params.overwrites), 2)


def pending(seed: int, params: Params) -> Iterator[tuple[int, list[int]]]:
    """Yield (turn, row numbers) for each call just before the kill."""
    return ((1, numbers) for numbers in drawn(random.Random(-seed - 1), params.rows, params.pending))


def latest_values(seed: int, params: Params, killed: bool) -> dict[str, str]:
    """Return the values that some rows must have: random rows, and the last ones of every call."""
    turns = dict.fromkeys(random.Random(seed + 2).choices(range(params.rows), k=READ_BACK), 0)
    for calls in (overwrites(seed, params), pending(seed, params) if killed else ()):
        for turn, numbers in calls:
            turns |= dict.fromkeys([*turns.keys() & numbers, *numbers[-20:]], turn)
    return {key(number): value(number, turn) for number, turn in turns.items()}


def watched(child: ChildProcess, request: str) -> tuple[float, int]:
    """Make a request. Return its duration, and the child's peak anonymous memory in bytes."""
    begin, peak = time.perf_counter(), 0
    child.send(request)
    while not child.pipe.poll(POLL_SECONDS):
        try:
            peak = max(peak, anonymous(child.process.pid))
        except psutil.NoSuchProcess:  # the child has died, which `result` reports
            break
    child.result()
    return time.perf_counter() - begin, max(peak, child.call("memory"))


def evict(place: Path) -> None:
    """Drop a directory's files from the page cache, as a restart of the machine does."""
    for path in filter(Path.is_file, place.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())  # dirty pages would stay
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def holder(task: Task, params: Params) -> Iterator[ChildProcess]:
    """Run a child process for the store, and kill it at the end of the block."""
    child = ChildProcess(hold, task, params)
    try:
        yield child
    finally:
        child.process.kill()
        child.stop()


def hold(pipe: Connection, task: Task, params: Params) -> None:
    """Serve requests on the store. This runs in the child process."""
    kind: Any = adapter(task.system)
    small = task.place / f"imports-{os.getpid()}"
    small.mkdir()
    system = kind(small)  # keep one-time imports out of the memory and the time of opening
    system.put_pairs([key(0)], [value(0, 0)])
    system.close()
    shutil.rmtree(small)

    def open_store(settings: dict[str, Any]) -> float:
        nonlocal system
        begin = time.perf_counter()
        system = kind(task.place, **settings)
        return time.perf_counter() - begin

    def write(calls: Iterable[tuple[int, Sequence[int]]]) -> None:
        for turn, numbers in calls:
            system.put_pairs([key(number) for number in numbers], [value(number, turn) for number in numbers])
        system.make_durable()

    def overwrite() -> None:
        write(overwrites(task.seed, params))
        system.close()

    rows = range(params.rows)
    serve_requests(
        pipe,
        {
            "memory": anonymous,
            "open": open_store,
            "load": lambda: write((0, rows[first : first + COLUMN]) for first in rows[::COLUMN]),
            "overwrite": overwrite,
            "write_pending": lambda: write(pending(task.seed, params)),
            "read": lambda keys: (list(system.holds(keys).values()), system.rows_held()),
        },
    )


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the sample itself checks the store after the kill."""
    return []
