"""Raw LMDB: a baseline for the cost of the row table alone."""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import lmdb

from crdtsync.devtools.bench.adapters.base import Adapter

BATCH = 50_000  # rows per transaction
MAP_BYTES = 64 << 30


class Lmdb(Adapter):
    """py-lmdb with `putmulti` of sorted batches and a sync per transaction.

    As in crdtsync, each row has one log entry keyed by the number of its last write, and an overwrite moves the entry.
    """

    title = "py-lmdb"
    semantics = "one process, transactions; filled by putmulti of 50,000 sorted rows"
    durability = "synced by every transaction"
    keeps = "disk"
    package = "lmdb"
    at_once = BATCH
    context = bytes(12)  # stands in for the causal context in each crdtsync row
    logs = True
    syncs = True

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.environment = lmdb.open(str(directory / "lmdb"), map_size=MAP_BYTES, max_dbs=2, sync=self.syncs)
        self.rows = self.environment.open_db(b"rows")
        self.log = self.environment.open_db(b"log")
        self.numbers = count(1)
        self.logged: dict[bytes, bytes] = {}  # row key -> key of its log entry

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Write rows and log entries equivalent to crdtsync's."""
        image = self.context + value.encode()
        for first in range(0, len(keys), BATCH):
            begin = time.perf_counter()
            rows = sorted(key.encode() for key in keys[first : first + BATCH])
            pairs = [(row, image) for row in rows]
            outdated = sorted(self.logged[row] for row in rows if row in self.logged) if self.logs else []
            entries = [(struct.pack(">IQ", 0, next(self.numbers)), row) for row in rows] if self.logs else []
            self.logged.update((row, entry) for entry, row in entries)
            self.preparation_seconds += time.perf_counter() - begin
            with self.environment.begin(write=True) as txn:
                txn.cursor(self.rows).putmulti(pairs)
                for entry in outdated:
                    txn.delete(entry, db=self.log)
                txn.cursor(self.log).putmulti(entries, append=True)

    def make_durable(self) -> bool:
        """Return True: every transaction is synced."""
        return True

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """Return the values without the stand-in context."""
        with self.environment.begin(db=self.rows) as txn:
            found = {key: txn.get(key.encode()) for key in keys}
        return {key: image[len(self.context) :].decode() if image is not None else None for key, image in found.items()}

    def committer(self, thread: int) -> Callable[[int], None]:
        """Return a function that commits one transaction, under LMDB's single writer lock."""
        numbers = count()

        def commit(writes: int) -> None:
            with self.environment.begin(write=True, db=self.rows) as txn:
                for _ in range(writes):
                    txn.put(struct.pack(">IQ", thread, next(numbers)), b"1")

        return commit

    def committed(self) -> int:
        """Return the number of rows."""
        with self.environment.begin(db=self.rows) as txn:
            return int(txn.stat(self.rows)["entries"])

    def close(self) -> None:
        """Close the environment."""
        self.environment.close()


class LmdbRows(Lmdb):
    """LMDB with only the keys and values, as a baseline for file size."""

    title = "py-lmdb, rows alone"
    context = b""
    logs = False


class LmdbSize(LmdbRows):
    """`LmdbRows` without syncs, which take most of its time and do not change the size of its file."""

    durability = "not synced: only its file size is compared"
    keeps = "process"
    syncs = False

    def put_pairs(self, keys: Sequence[str], values: Sequence[str]) -> None:
        """Write rows in key order, in one transaction. The last value of a repeated key stays."""
        pairs = {key.encode(): value.encode() for key, value in zip(keys, values, strict=True)}
        with self.environment.begin(write=True, db=self.rows) as txn:
            txn.cursor().putmulti(sorted(pairs.items()))

    def rows_held(self) -> int:
        """Return the number of rows."""
        return self.committed()
