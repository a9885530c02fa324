"""The YCSB mixes: throughput in a closed loop, then latency at a fixed rate in an open loop, on the same records.

A record of ten 100-byte fields is stored as one 1,000-byte value. Keys follow YCSB's scrambled zipfian distribution
(theta 0.99), except in workload D, where the latest keys are the most likely. In a mix that writes, the throughput
includes the time to close an embedded store.
"""

from __future__ import annotations

import random
import time
from bisect import bisect
from collections.abc import Callable
from functools import partial
from itertools import accumulate
from operator import eq
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.datasets import key_of, zipfian
from crdtsync.devtools.bench.histograms import POINTS
from crdtsync.devtools.bench.open_loop import OpenLoop
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="throughput: operations per second, one caller, closed loop"),
    "behind": Unit("s", what="how late the last operation of the open loop began"),
    **{f"response_{at}": Unit("ms", what=f"time from when an operation was due, {at}, open loop") for at in POINTS},
    **{f"service_{at}": Unit("ms", what=f"time from when an operation began, {at}, open loop") for at in POINTS},
}
SLICE = 50  # operations that are drawn at a time
READ_BACK = 1000  # records that are read back
Call = tuple[Callable[..., object], tuple[object, ...], Callable[[object], bool]]  # function, arguments, result check


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The share of each operation, `seconds` per loop after `warm_up` seconds, and the open loop's `rate`."""

    records: int
    seconds: float
    warm_up: float
    rate: float
    value_bytes: int = 1000
    scanned: int = 50  # records per scan
    read: float = 0.0
    update: float = 0.0
    insert: float = 0.0
    scan: float = 0.0
    modify: float = 0.0  # read, then update
    latest: bool = False


class Mix:
    """The operations of one workload on one system, and what the records should hold."""

    def __init__(self, system: Any, params: Params, seed: int) -> None:
        self.system, self.params, self.rng = system, params, random.Random(seed)
        self.written: dict[str, str] = {}
        self.wrong = 0
        self.ranks = zipfian(params.records)
        self.scattered = list(range(params.records))
        self.rng.shuffle(self.scattered)
        names = ("read", "update", "insert", "scan", "modify")
        self.operations: list[Callable[[], list[Call]]] = [getattr(self, name) for name in names]
        self.shares = list(accumulate(getattr(params, name) for name in names))

    def load(self) -> None:
        """Write all records first."""
        value = self.value()
        keys = [key_of(number) for number in range(self.params.records)]
        self.system.put_all(keys, value)
        self.written = dict.fromkeys(keys, value)

    def run(self, operations: int) -> float:
        """Draw operations, run them and check their results. Return the seconds that running them took."""
        calls = [call for _ in range(operations) for call in self.draw()]
        begin = time.perf_counter()
        results = [function(*arguments) for function, arguments, _ in calls]
        seconds = time.perf_counter() - begin
        self.wrong += sum(not right(result) for (_, _, right), result in zip(calls, results, strict=True))
        return seconds

    def draw(self) -> list[Call]:
        """Draw one operation and return its calls."""
        return self.operations[bisect(self.shares, self.rng.random() * self.shares[-1])]()

    def value(self) -> str:
        """Return a random record value."""
        return f"{self.rng.getrandbits(64):016x}".ljust(self.params.value_bytes, "x")

    def key(self) -> str:
        """Draw the key of an existing record."""
        rank = min(bisect(self.ranks, self.rng.random() * self.ranks[-1]), self.params.records - 1)
        return key_of(len(self.written) - 1 - rank if self.params.latest else self.scattered[rank])

    def read(self) -> list[Call]:
        """Read a record, which must be what was written last."""
        return self.get(self.key())

    def update(self) -> list[Call]:
        """Write an existing record."""
        return self.write(self.key())

    def insert(self) -> list[Call]:
        """Write a new record."""
        return self.write(key_of(len(self.written)))

    def scan(self) -> list[Call]:
        """Read the records that share a key prefix, of which there must be some."""
        return [(self.system.scan_records, (self.key()[:-2], self.params.scanned), bool)]

    def modify(self) -> list[Call]:
        """Read a record, then update the same record."""
        key = self.key()
        return self.get(key) + self.write(key)

    def get(self, key: str) -> list[Call]:
        """Read a record, and expect its last value."""
        return [(self.system.get_record, (key,), partial(eq, self.written[key]))]

    def write(self, key: str) -> list[Call]:
        """Write a record, and remember its value."""
        value = self.written[key] = self.value()
        return [(self.system.put_record, (key, value), lambda _: True)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        mix = Mix(system, params, task.seed)
        mix.load()
        system.reopen()  # so that finishing the load is not timed
        closed_loop(mix, params.warm_up)
        done, seconds = closed_loop(mix, params.seconds)
        if params.update or params.insert or params.modify:
            seconds += system.reopen()
            closed_loop(mix, params.warm_up)
        paced = OpenLoop(params.rate, params.seconds, task.seed)
        paced.run(partial(mix.run, 1))
        looked_at = mix.rng.sample(sorted(mix.written), min(READ_BACK, len(mix.written)))
        found = system.holds(looked_at)
    finally:
        system.close()
    lost = sum(found[key] != mix.written[key] for key in looked_at)
    checks = [
        Check("every read gives what was written last", mix.wrong == 0, f"{mix.wrong} do not" if mix.wrong else ""),
        Check("what was written last is there at the end", lost == 0, f"{lost} records are not" if lost else ""),
    ]
    return Sample({"rate": done / seconds, **paced.figures()}, checks, paced.histograms(), paced.faults())


def closed_loop(mix: Mix, seconds: float) -> tuple[int, float]:
    """Run operations for `seconds`. Return their number and their seconds, without the time to draw and check them."""
    done, spent, end = 0, 0.0, time.perf_counter() + seconds
    while not done or time.perf_counter() < end:
        spent += mix.run(SLICE)
        done += SLICE
    return done, spent


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
