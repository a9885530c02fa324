"""Cost curves: the cost of an operation by set size, counter actors, keys, threads or value size."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

import crdtsync
from crdtsync.devtools.bench.adapters.embedded import Embedded, settle
from crdtsync.devtools.bench.peer_process import LISTEN
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.errors import ConfigError

UNITS = {
    "write_us": Unit("us", what="mean time of a write"),
    "read_us": Unit("us", what="mean time of a read"),
    "rate": Unit("1/s", higher=True, what="writes per second of all threads, closed loop"),
}
JOIN_TIMEOUT = 60.0  # s
BATCH = 5000  # elements per batch while filling
Figures = dict[str, float]


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`over` is set, actors, keys, threads or bytes. `operations` run at each of the space-separated `points`."""

    over: str
    points: str
    operations: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample of all points, each on its own node."""
    if params.over not in CURVES:
        raise ConfigError(f"There is no curve over {params.over!r}; choose from {', '.join(CURVES)}.")
    figures: Figures = {}
    checks = []
    for point in map(int, params.points.split()):
        place = task.place / str(point)
        place.mkdir()
        needs_peers = params.over == "actors"
        system = Embedded(place, listen=LISTEN) if needs_peers else Embedded(place)
        try:
            if needs_peers:
                add_actors(system.node, place, point - 1)
            found, right = CURVES[params.over](system.node, point, params.operations, task.seed)
        finally:
            system.close()
        figures |= {f"{name}@{point}": value for name, value in found.items()}
        checks.append(Check(f"what was written can be read ({params.over} {point:,})", right))
    return Sample(figures, checks)


def mean_us(call: Callable[[Any], Any], arguments: list[Any]) -> float:
    """Return the mean time of a call in microseconds."""
    begin = time.perf_counter()
    for argument in arguments:
        call(argument)
    return (time.perf_counter() - begin) / len(arguments) * 1e6


def over_set(node: Any, size: int, operations: int, seed: int) -> tuple[Figures, bool]:
    """Time additions and membership tests on a set of `size` elements."""
    members = node.orset("set")
    for first in range(0, size, BATCH):
        members.update([f"element {at:09}" for at in range(first, min(first + BATCH, size))])
    settle(node)
    rng = random.Random(seed)
    lookups = [f"element {rng.randrange(size):09}" for _ in range(operations)]
    new_elements = [f"element {size + at:09}" for at in range(operations)]
    figures = {"read_us": mean_us(members.__contains__, lookups), "write_us": mean_us(members.add, new_elements)}
    return figures, len(members) == size + operations and lookups[0] in members


def over_actors(node: Any, actors: int, operations: int, seed: int) -> tuple[Figures, bool]:
    """Time increments and reads of a counter that `actors` actors have incremented."""
    counter = node.pncounter("counter")
    figures = {"read_us": mean_us(lambda _: counter.value, [None] * operations)}
    figures["write_us"] = mean_us(lambda _: counter.increment(), [None] * operations)
    return figures, counter.value == actors - 1 + operations


def add_actors(node: Any, place: Path, others: int) -> None:
    """Add actors to the counter: `others` nodes in turn join, increment it once and leave."""
    for number in range(others):
        with crdtsync.open(place / f"other {number}", listen=LISTEN, join=[node.address]) as other:
            other.pncounter("counter").increment()
            node.wait_for(other.token(), JOIN_TIMEOUT)
            other.leave()


def over_keys(node: Any, keys: int, operations: int, seed: int) -> tuple[Figures, bool]:
    """Time random writes and reads among `keys` registers."""
    for first in range(0, keys, BATCH):
        with node.batch():
            for at in range(first, min(first + BATCH, keys)):
                node.lwwregister(f"object:{at:09}").set("a value of twenty ch.")
    settle(node)
    rng = random.Random(seed)
    lookups = [f"object:{rng.randrange(keys):09}" for _ in range(operations)]
    figures = {"read_us": mean_us(lambda key: node.lwwregister(key).value, lookups)}
    figures["write_us"] = mean_us(lambda key: node.lwwregister(key).set("another of twenty ch"), lookups)
    return figures, node.lwwregister(lookups[-1]).value == "another of twenty ch"


def over_threads(node: Any, threads: int, operations: int, seed: int) -> tuple[Figures, bool]:
    """Time increments by `threads` threads, each with its own hot counter."""
    share = operations // threads
    ready = threading.Barrier(threads + 1)

    def work(number: int) -> None:
        step = node.pncounter(f"counter:{number}").increment
        ready.wait()
        for _ in range(share):
            step()

    workers = [threading.Thread(target=work, args=(number,)) for number in range(threads)]
    for worker in workers:
        worker.start()
    ready.wait()
    begin = time.perf_counter()
    for worker in workers:
        worker.join()
    rate = share * threads / (time.perf_counter() - begin)
    return {"rate": rate}, all(node.pncounter(f"counter:{number}").value == share for number in range(threads))


def over_bytes(node: Any, size: int, operations: int, seed: int) -> tuple[Figures, bool]:
    """Time writes and reads of registers with values of `size` bytes."""
    value = random.Random(seed).randbytes(size)
    handles = [node.lwwregister(f"object:{at:06}") for at in range(operations)]
    figures = {"write_us": mean_us(lambda handle: handle.set(value), handles)}
    figures["read_us"] = mean_us(lambda handle: handle.value, handles)
    return figures, all(handle.value == value for handle in handles[-10:])


CURVES: dict[str, Callable[[Any, int, int, int], tuple[Figures, bool]]] = {
    "set": over_set, "actors": over_actors, "keys": over_keys, "threads": over_threads, "bytes": over_bytes,
}  # fmt: skip


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
