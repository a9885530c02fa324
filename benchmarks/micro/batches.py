"""Throughput of batches and of single writes of every type, through the handles, the WAL and the memtable.

    python -m benchmarks.micro.batches [--repetitions N] [--other TREE] [DIRECTORY]

It models a service that writes several things at once: counters, set elements, registers and map fields of a few
hundred objects, after half of the operations have been checkpointed. Figures are operations per CPU second of the
writing thread. The best repetition is reported, since a busy machine can only slow a run down. `--other` alternates
with the crdtsync of another source tree and prints the ratio.
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import crdtsync

SIZE = 100  # operations per batch
BATCHES = 300
OBJECTS = 60  # of each type
Operation = Callable[[], None]


def operations(node: Any, rng: random.Random, count: int) -> list[Operation]:
    """Return random operations on objects of every type. One in fifty clears a set, which writes many rows."""
    handles = {
        kind: [getattr(node, kind)(f"{kind}:{n}") for n in range(OBJECTS)]
        for kind in ("gcounter", "pncounter", "gset", "orset", "lwwregister", "mvregister", "flag", "map")
    }
    counts = [handle.pncounter("count") for handle in handles["map"]]
    names = [handle.lwwregister("name") for handle in handles["map"]]
    made: list[Operation] = []
    for _ in range(count):
        at, item = rng.randrange(OBJECTS), rng.randrange(50)
        made.append(rng.choice([
            lambda h=handles["gcounter"][at], n=item: h.increment(n + 1),
            lambda h=handles["pncounter"][at], n=item: h.increment(n - 60),
            lambda h=handles["gset"][at], n=item: h.add(n),
            lambda h=handles["orset"][at], n=item: h.add(f"item {n}"),
            lambda h=handles["orset"][at], n=item: h.discard(f"item {n}"),
            lambda h=handles["lwwregister"][at], n=item: h.set("v" * n),
            lambda h=handles["mvregister"][at], n=item: h.set([n, "v"]),
            lambda h=handles["flag"][at]: h.enable(),
            lambda h=counts[at], n=item: h.increment(n + 1),
            lambda h=names[at], n=item: h.set("v" * n),
        ] if rng.random() < 0.98 else [lambda h=handles["orset"][at]: h.clear()]))  # fmt: skip
    return made


def measure(directory: str) -> tuple[float, float]:
    """Return the operations per second (in batches, one by one)."""
    with tempfile.TemporaryDirectory(dir=directory) as place:
        node = crdtsync.open(Path(place, "store"), checkpoint_interval=60.0)
        todo = operations(node, random.Random(1), SIZE * BATCHES)
        for operation in todo[: SIZE * BATCHES // 2]:
            operation()
        node._store.checkpoint()
        began = time.thread_time()
        for start in range(0, len(todo), SIZE):
            with node.batch():
                for operation in todo[start : start + SIZE]:
                    operation()
        batched, began = time.thread_time() - began, time.thread_time()
        for operation in todo:
            operation()
        alone = time.thread_time() - began
        node.close()
    return len(todo) / batched, len(todo) / alone


def measure_tree(tree: str, directory: str) -> tuple[float, float]:
    """Run `measure` in a separate process with the crdtsync of a source tree."""
    environment = {**os.environ, "PYTHONPATH": tree}
    code = [sys.executable, __file__, "--one", directory]
    done = subprocess.run(code, env=environment, capture_output=True, text=True, check=True, cwd=tree)
    batched, alone = map(float, done.stdout.split())
    return batched, alone


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", nargs="?", default=tempfile.gettempdir(), help="where to put the stores")
    parser.add_argument("--repetitions", type=int, default=5, help="default 5")
    parser.add_argument("--other", metavar="TREE", help="another source tree to compare with")
    parser.add_argument("--one", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(argv)
    if options.one:
        print(*measure(options.directory))
        return
    here = str(Path(__file__).resolve().parents[2])
    trees = [here, *([options.other] if options.other else [])]
    found: dict[str, list[tuple[float, float]]] = {tree: [] for tree in trees}
    for _ in range(options.repetitions):
        for tree in trees:
            found[tree].append(measure_tree(tree, options.directory))
    for at, what in enumerate(("in batches", "one by one")):
        rates = [max(pair[at] for pair in found[tree]) for tree in trees]
        ratio = f"{rates[0] / rates[1]:6.2f}x" if len(rates) > 1 else ""
        print(f"{what:<12}" + "".join(f"{rate:>12,.0f} op/s" for rate in rates) + ratio)


if __name__ == "__main__":
    main()
