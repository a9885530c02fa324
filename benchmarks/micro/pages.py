"""The store's CPU time for each changed record, when records are written in pages as the hub writes them.

    python -m benchmarks.micro.pages [--records N] [--repetitions N] [--bulk] [DIRECTORY]

It inserts records of seven fields, and then updates one field of each. For a page of 1,000 it reads a state register
and the map of each record, writes both in one batch that three waiting consumers ignore, and syncs. Another thread
then reads half of the registers again, and two more batches write only the registers. `--bulk` uses the bulk calls
instead of a handle for each key. The best repetition of each part is reported, since a busy machine can only slow a
run down.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import crdtsync

PAGE = 1000
STATE = "~hub/e/item/m/"
STATE_BYTES = 200
JOURNAL_BYTES = 50_000
STATE_BATCHES = 2  # for each page, the batches that write only state registers
Records = dict[str, dict[str, Any]]


def pages(count: int) -> Iterator[tuple[str, Records]]:
    """Yield (phase, changed fields by key) for `count` inserts, and then as many updates."""
    start = datetime(2025, 1, 1, tzinfo=UTC)
    for first in range(0, count, PAGE):
        yield "insert", {
            f"item:{n}": {
                "name": f"Item number {n}", "sku": f"SKU-{n:08}", "stock": n % 500, "shelf": n, "active": n % 2 == 0,
                "price": Decimal(n).scaleb(-2), "updated": start + timedelta(seconds=n),
            }
            for n in range(first, first + PAGE)
        }  # fmt: skip
    for first in range(0, count, PAGE):
        yield "update", {f"item:{n}": {"stock": 1000 + n} for n in range(first, first + PAGE)}


class Run:
    """One store, its waiting consumers, and the CPU seconds spent on it by (part, phase)."""

    def __init__(self, path: Path, bulk: bool) -> None:
        self.node = crdtsync.open(path)
        self.bucket = self.node.bucket("shop")
        self.bulk = bulk
        self.phase = "insert"
        self.spent: dict[tuple[str, str], float] = defaultdict(float)
        self.consumers = [
            self.bucket.consumer("edits", "item:", records=True),
            self.bucket.consumer("first", "~hub/e/item/", values=False),
            self.bucket.consumer("second", "~hub/e/item/", values=False),
        ]
        self.threads = [threading.Thread(target=self.consume, args=(each,)) for each in self.consumers]
        self.reader = ThreadPoolExecutor(1)
        self.batches = 0
        for thread in self.threads:
            thread.start()

    @contextmanager
    def timed(self, part: str) -> Iterator[None]:
        began = time.thread_time()
        yield
        self.spent[part, self.phase] += time.thread_time() - began

    def consume(self, consumer: Any) -> None:
        while not consumer.closed:
            with self.timed("consumers"):
                if consumer.next() is not None:
                    consumer.commit()

    def page(self, records: Records) -> None:
        bucket, names = self.bucket, list(records)
        keys = [STATE + name[5:] for name in names]
        with self.timed("read registers"):
            bucket.read_many(keys, type="lwwregister")
        with self.timed("read maps"):
            found = bucket.read_many(names, type="map") if self.bulk else [bucket.map(name).value for name in names]
        assert all(len(record) == (7 if self.phase == "update" else 0) for record in found)
        self.write("write both, sync", keys, records)
        self.reader.submit(self.read_again, keys[::2]).result()
        for _ in range(STATE_BATCHES):
            self.write("write registers", keys, {})

    def read_again(self, keys: list[str]) -> None:
        with self.timed("read half again"):
            self.bucket.read_many(keys, type="lwwregister")

    def write(self, part: str, keys: list[str], records: Records) -> None:
        bucket = self.bucket
        self.batches += 1
        states = [f"{self.batches} {key}".encode().ljust(STATE_BYTES) for key in keys]
        with self.timed(part):
            with bucket.batch(ignored_by=self.consumers):
                if self.bulk:
                    bucket.set_many(keys, states)
                    bucket.update_many(records)
                else:
                    for key, state in zip(keys, states, strict=True):
                        bucket.lwwregister(key).set(state)
                    for name, fields in records.items():
                        bucket.map(name).update(fields)
                if records:
                    bucket.lwwregister(f"~hub/j/{self.batches}").set(bytes(JOURNAL_BYTES))
                bucket.lwwregister("~hub/position").set(self.batches)
            if records:
                self.node.sync()

    def close(self) -> None:
        self.reader.shutdown()
        for consumer, thread in zip(self.consumers, self.threads, strict=True):
            consumer.close()
            thread.join()
        with self.timed("close"):
            self.node.close()


def measure(directory: str, count: int, bulk: bool) -> dict[tuple[str, str], float]:
    """Return the CPU microseconds for each change, by (part, phase)."""
    with tempfile.TemporaryDirectory(dir=directory) as place:
        run = Run(Path(place, "store"), bulk)
        run.bucket.read_many(["loads numpy"])
        began, own = time.process_time(), time.thread_time()
        for run.phase, records in pages(count):
            run.page(records)
        run.close()
        others = time.process_time() - began - (time.thread_time() - own)
    known = sum(seconds for (part, _), seconds in run.spent.items() if part in ("consumers", "read half again"))
    background = others - known + run.spent.pop(("close", "update"))
    for phase in ("insert", "update"):  # a checkpoint cannot be assigned to one phase
        run.spent["checkpoints, flusher", phase] = background / 2
    return {key: seconds / count * 1e6 for key, seconds in run.spent.items()}


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", nargs="?", default=tempfile.gettempdir(), help="where to put the stores")
    parser.add_argument("--records", type=int, default=30_000, help="a multiple of 1,000; default 30,000")
    parser.add_argument("--repetitions", type=int, default=3, help="default 3")
    parser.add_argument("--bulk", action="store_true", help="use read_many, set_many and update_many")
    options = parser.parse_args(argv)
    runs = [measure(options.directory, options.records, options.bulk) for _ in range(options.repetitions)]
    print(f"{'CPU microseconds':<22}{'insert':>8}{'update':>8}{'mean':>8}")
    total = 0.0
    for part in dict.fromkeys(part for part, _ in runs[0]):
        insert, update = (min(run.get((part, phase), 0) for run in runs) for phase in ("insert", "update"))
        total += (insert + update) / 2
        print(f"{part:<22}{insert:>8.1f}{update:>8.1f}{(insert + update) / 2:>8.1f}")
    print(f"{'total':<22}{total:>24.1f}")


if __name__ == "__main__":
    main()
