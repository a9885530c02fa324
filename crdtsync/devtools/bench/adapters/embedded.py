"""crdtsync itself, embedded in the process that writes."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter, Elements
from crdtsync.errors import Overloaded

HOT = 16  # number of hot counters
BATCH = 1000  # operations per batch
COLUMN = 50_000  # keys per columnar call
POLL_SECONDS = 0.01  # seconds between polls for a finished checkpoint
SHARDS = 64  # counters that committed writes are spread over


def put(node: Any, keys: Sequence[str], values: Sequence[str | bytes]) -> None:
    """Set registers in one call, retrying under backpressure. Only the sample's timeout limits the retries."""
    while True:
        try:
            node.set_many(keys, values)
            return
        except Overloaded:  # the call has already waited, and changed nothing
            continue


def put_records(node: Any, records: Mapping[str, Any]) -> None:
    """Like `put`, for records by key."""
    while True:
        try:
            node.update_many(records)
            return
        except Overloaded:
            continue


def settle(node: Any) -> None:
    """Wait until checkpoints have moved all writes to the row table. Only the sample's timeout limits the wait."""
    while node.status()["storage"]["dirty_bytes"]:
        time.sleep(POLL_SECONDS)


class Embedded(Adapter):
    """An embedded node, used through the public handles with one call per operation."""

    title = "crdtsync, embedded"
    semantics = "replicated CRDT, no coordination"
    durability = "survives kill -9 when a call returns; synced within milliseconds (group)"
    survives_kill = True
    keeps = "process"
    package = "crdtsync"

    def __init__(self, directory: Path, **settings: Any) -> None:
        super().__init__(directory)
        self.settings = settings
        self.node: crdtsync.Node = crdtsync.open(directory / "node", shared=False, **settings)

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__

    def run_increments(self, rounds: int) -> int:
        """Increment one hot counter, as the peers do."""
        step = self.node.pncounter("hot:0").increment
        for _ in range(rounds * HOT):
            step()
        return rounds * HOT

    def total(self) -> int:
        """Return the sum of the hot counters."""
        return sum(self.node.pncounter(f"hot:{at}").value for at in range(HOT))

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Set a register under each key."""
        register = self.node.lwwregister
        for key in keys:
            register(key).set(value)

    def put_record(self, key: str, value: str) -> None:
        """Set a register."""
        self.node.lwwregister(key).set(value)

    def get_record(self, key: str) -> object:
        """Return a register's value."""
        return self.node.lwwregister(key).value

    def scan_records(self, key: str, count: int) -> int:
        """Read up to `count` objects with the prefix `key`, and return how many there were."""
        return sum(1 for _ in islice(self.node.items(key), count))

    def set_of(self, key: str) -> Elements:
        """Return an observed-remove set."""
        return self.node.orset(key)

    def make_durable(self) -> bool:
        """Wait for the WAL's fdatasync."""
        self.node.sync()
        return True

    def settle(self) -> None:
        """Wait for the checkpoints."""
        settle(self.node)

    def reopen(self) -> float:
        """Close the node and open it again, so that its memtable and caches are empty."""
        begin = self.clock()
        self.node.close()
        seconds = self.clock() - begin
        self.node = crdtsync.open(self.directory / "node", shared=False, **self.settings)
        return seconds

    def background_work(self) -> dict[str, int]:
        """Return the number of checkpoints and the WAL bytes written so far."""
        storage = self.node.status()["storage"]
        return {"checkpoints": storage["checkpoints"], "journal_bytes": storage["journal_written"]}

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """Return the registers' values."""
        return {key: self.node.lwwregister(key).value for key in keys}

    def rows_held(self) -> int:
        """Return the number of rows."""
        return int(self.node.status()["storage"]["rows"])

    def committer(self, thread: int) -> Callable[[int], None]:
        """Return a function that writes one synced batch."""
        node, counter = self.node, self.node.gcounter(f"committed:{thread % SHARDS}")
        step = counter.increment

        def commit(writes: int) -> None:
            with node.batch(sync=True):
                for _ in range(writes):
                    step()

        return commit

    def committed(self) -> int:
        """Return the number of committed increments."""
        return sum(self.node.gcounter(f"committed:{at}").value for at in range(SHARDS))

    def close(self) -> None:
        """Close the node."""
        self.node.close()


class EmbeddedEach(Embedded):
    """An embedded node that syncs every write."""

    title = "crdtsync, embedded, durability each"
    durability = "synced before a call returns (each)"
    keeps = "disk"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, durability="each")

    def committer(self, thread: int) -> Callable[[int], None]:
        """Return a function that makes a single write or one batch."""
        node, step = self.node, self.node.gcounter(f"committed:{thread % SHARDS}").increment

        def commit(writes: int) -> None:
            if writes == 1:
                step()
                return
            with node.batch():
                for _ in range(writes):
                    step()

        return commit


class EmbeddedBatches(Embedded):
    """An embedded node with 1,000 operations per batch."""

    title = "crdtsync, embedded, batches of 1,000"

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Set a register under each key, a thousand in a batch."""
        register = self.node.lwwregister
        for first in range(0, len(keys), BATCH):
            with self.node.batch():
                for key in keys[first : first + BATCH]:
                    register(key).set(value)

    def column(self, keys: list[str]) -> Any:
        """Return the keys unchanged."""
        return keys

    def increment_column(self, column: Any) -> None:
        """Increment each counter, 1,000 per batch."""
        counter = self.node.pncounter
        for first in range(0, len(column), BATCH):
            with self.node.batch():
                for key in column[first : first + BATCH]:
                    counter(key).increment()

    def sum_column(self, column: Any) -> int:
        """Return the sum of the counters, each read through its handle."""
        return sum(self.node.pncounter(key).value for key in column)

    def sum_scanned(self) -> int:
        """Return the sum of all counters."""
        return sum(item.value for item in self.node.items())


class EmbeddedElements(Embedded):
    """An embedded node with a set under each key."""

    title = "crdtsync, embedded, sets"

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Add an element to the set under each key."""
        elements = self.node.orset
        for key in keys:
            elements(key).add(value)

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """Return the greatest element of each set."""
        return {key: max(self.node.orset(key), default=None) for key in keys}


class EmbeddedColumns(Embedded):
    """An embedded node with one call per column of keys."""

    title = "crdtsync, embedded, columns"

    def column(self, keys: list[str]) -> Any:
        """Pack the keys of one call as offsets and bytes."""
        from crdtsync.rows.columns import keys_of  # imports numpy, which must not count in other systems' memory

        return keys_of(keys)

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Set a register under each key, COLUMN per call."""
        for first in range(0, len(keys), COLUMN):
            column = keys[first : first + COLUMN]
            put(self.node, column, [value] * len(column))

    def put_pairs(self, keys: Sequence[str], values: Sequence[str]) -> None:
        """Set a register under each key to its own value, in one call."""
        put(self.node, keys, values)

    def increment_column(self, column: Any) -> None:
        """Increment each counter, in one call."""
        self.node.increment_many(column)

    def sum_column(self, column: Any) -> int:
        """Return the sum of the counters, read in one call."""
        return int(self.node.read_many(column).sum())

    def sum_scanned(self) -> int:
        """Return the sum of all counters."""
        return sum(int(page.values.sum()) for page in self.node.columns())


class EmbeddedRoundRobin(Embedded):
    """An embedded node in which consecutive increments go to different counters."""

    title = f"crdtsync, embedded, {HOT} counters in turn"

    def run_increments(self, rounds: int) -> int:
        """Increment the hot counters round-robin."""
        steps = [self.node.pncounter(f"hot:{at}").increment for at in range(HOT)]
        for _ in range(rounds):
            for step in steps:
                step()
        return rounds * HOT


class EmbeddedCold(Embedded):
    """An embedded node with so many counters that an increment rarely hits a recently used one."""

    title = "crdtsync, embedded, 1,000,000 counters"
    cold = 1_000_000

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.at = 0

    def run_increments(self, rounds: int) -> int:
        """Increment `rounds` counters in a scattered order, creating a handle for each."""
        counter = self.node.pncounter
        for number in range(self.at, self.at + rounds):
            counter(f"cold:{number * 618_033 % self.cold:06}").increment()
        self.at += rounds
        return rounds

    def total(self) -> int:
        """Return the sum of all counters."""
        return sum(item.value for item in self.node.items("cold:"))
