"""A node with many rows over its lifetime: bulk load, reopening, and repeated overwrites.

The node is reopened after a clean stop, after a kill, and with full verification. The overwrites run first alone, then
during a slow scan of all rows. Memory and file size are sampled throughout, because both should depend on the amount of
data and not on uptime.
"""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import msgspec

import crdtsync
from crdtsync.devtools.bench.adapters.embedded import put
from crdtsync.devtools.bench.drivers.footprint import anonymous, on_disk
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "load_rate": Unit("rows/s", higher=True, what="rows loaded per second, until all are in the table", synced=True),
    "open_clean": Unit("s", what="opening after a clean shutdown"),
    "open_killed": Unit("s", what="opening after SIGKILL during writes, including WAL replay"),
    "open_verified": Unit("s", what="the same with every page of the table verified, as after a power cut"),
    "file_growth": Unit("", what="table size after the overwrites, relative to before"),
    "file_growth_reader": Unit("", what="the same during a scan that lasts as long as the overwrites"),
    "memory_mb": Unit("MB", what="peak anonymous memory, above the level before opening"),
    "memory_growth_mb": Unit("MB", what="memory after all writes, above the level at a tenth of the load"),
    "memory": Unit("MB", what="memory by thousands of writes"),
    "file": Unit("MB", what="table size on disk by thousands of writes"),
}
COLUMN = 50_000  # rows per call
READ_BACK = 1000  # rows that are read after each opening


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` registers, then `rounds` of `churn` random overwrites: first alone, then during a scan.

    The process that is killed writes `pending` rows first.
    """

    rows: int
    churn: int
    rounds: int
    pending: int


class Lifetime:
    """The state of one sample: its writes so far, its figures and its checks."""

    def __init__(self, params: Params, place: Path) -> None:
        self.params, self.place = params, place
        self.before, self.written = anonymous(), 0
        self.figures: dict[str, float] = {}
        self.checks: list[Check] = []

    def load(self, node: Any) -> None:
        """Write all rows in key order, and close the node."""
        rows, begin = self.params.rows, time.perf_counter()
        marks = {rows * tenth // 10 // COLUMN for tenth in range(1, 11)}
        for number, first in enumerate(range(0, rows, COLUMN), 1):
            write(node, range(first, min(first + COLUMN, rows)), 0)
            self.written = min(first + COLUMN, rows)
            if number in marks:
                self.record_usage()
        node.close()
        self.figures["load_rate"] = rows / (time.perf_counter() - begin)
        self.record_usage()

    def record_usage(self) -> None:
        """Record the current memory use and file size."""
        at = self.written // 1000
        self.figures[f"memory@{at}"] = (anonymous() - self.before) / 1e6
        self.figures[f"file@{at}"] = on_disk(self.place) / 1e6

    def churn(self, node: Any, rng: random.Random, reader: Iterator[Any] | None) -> float:
        """Overwrite random rows in rounds, and return the factor by which the file grew."""
        params, before = self.params, on_disk(self.place)
        share = params.rows // params.rounds
        for number in range(params.rounds):
            for numbers in drawn(rng, params.rows, params.churn):
                write(node, numbers, 1 + number)
            self.written += params.churn
            if reader is not None:
                read = sum(1 for _ in itertools.islice(reader, share))
                self.check("the reader finds all rows", read == share)
            node.sync()
            self.record_usage()
        if reader is not None:
            self.check("the reader finds all rows", sum(1 for _ in reader) == params.rows - share * params.rounds)
        return on_disk(self.place) / before

    def check(self, what: str, ok: bool) -> None:
        """Record a check. A check that passes is recorded only once."""
        if not ok or all(each.what != what for each in self.checks):
            self.checks.append(Check(what, ok))


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    rng, directory = random.Random(task.seed), task.place / "node"
    with crdtsync.open(task.place / "small") as small:  # keep one-time imports out of the memory figures
        write(small, range(1), 0)
    life = Lifetime(params, directory)
    life.load(crdtsync.open(directory))
    reopen(life, rng)
    with crdtsync.open(directory) as node:
        life.figures["file_growth"] = life.churn(node, rng, None)
        life.figures["file_growth_reader"] = life.churn(node, rng, iter(node.items()))
        life.check("the row count is unchanged", rows_of(node) == params.rows)
    memory = [value for name, value in life.figures.items() if name.startswith("memory@")]
    life.figures |= {"memory_mb": max(memory), "memory_growth_mb": memory[-1] - memory[0]}
    return Sample(life.figures, life.checks)


def reopen(life: Lifetime, rng: random.Random) -> None:
    """Open the node in three fresh processes, killing each. The first writes `pending` rows before its kill."""
    pending = next(drawn(rng, life.params.rows, life.params.pending), range(0))
    asked = [*rng.choices(range(life.params.rows), k=READ_BACK), *pending[:READ_BACK]]
    written: set[int] = set()
    for figure, settings in (("open_clean", {}), ("open_killed", {}), ("open_verified", {"verify_on_open": "always"})):
        other = ChildProcess(hold_node, str(life.place), settings)
        try:
            life.figures[figure] = other.call("open")
            expected = {key(number): value(number, int(number in written)) for number in asked}
            right = other.call("read", list(expected)) == list(expected.values())
            life.check("a fresh process reads what was written last", right)
            life.check("a fresh process finds every row", other.call("rows") == life.params.rows)
            if not written:
                other.call("write", list(pending))
                written.update(pending)
            other.process.kill()
        finally:
            other.stop()


def hold_node(pipe: Connection, directory: str, settings: dict[str, Any]) -> None:
    """Open the node on request and never close it. This runs in the child process."""
    nodes: list[Any] = []

    def opened() -> float:
        begin = time.perf_counter()
        nodes.append(crdtsync.open(directory, **settings))
        return time.perf_counter() - begin

    serve_requests(
        pipe,
        {
            "open": opened,
            "read": lambda keys: [nodes[0].lwwregister(each).value for each in keys],
            "rows": lambda: rows_of(nodes[0]),
            "write": lambda numbers: write(nodes[0], numbers, 1),
        },
    )


def drawn(rng: random.Random, rows: int, count: int) -> Iterator[list[int]]:
    """Yield `count` random row numbers, one column at a time."""
    for first in range(0, count, COLUMN):
        yield rng.choices(range(rows), k=min(COLUMN, count - first))


def key(number: int) -> str:
    """Return the key of a row."""
    return f"object:{number:09}"


def value(number: int, turn: int) -> str:
    """Return a 20-byte value that differs for every turn."""
    return f"value {turn:04} {number:09}"


def write(node: Any, numbers: Any, turn: int) -> None:
    """Set these registers in one call, retrying under backpressure."""
    put(node, [key(number) for number in numbers], [value(number, turn) for number in numbers])


def rows_of(node: Any) -> int:
    """Return the node's row count."""
    return int(node.status()["storage"]["rows"])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the sample itself checks the node after each kill."""
    return []
