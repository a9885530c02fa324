"""A randomized crash test: one store is restarted many times, and a model says what each recovery must find.

The test writes counters, batches and idempotent requests, including during WAL syncs and checkpoint commits. It
collects tombstones, and makes the disk fill up or fail. The process is killed or loses power at any point, including
during recovery. Some data loss needs three such faults at once, which no single-fault test covers.
"""

from __future__ import annotations

import errno
import logging
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from crdtsync.datatypes import pncounter
from crdtsync.devtools.sim.disk import SimCrash, SimDisk
from crdtsync.errors import DiskFull, JournalFailed, TableFailed
from crdtsync.handles import PNCounter
from crdtsync.kernels import row_cell_value, row_dead, row_latest
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage.idempotency_table import DIGEST_BYTES, Request
from crdtsync.storage.store import Store
from crdtsync.storage.txn import Txn
from tests.lengths import long_cases
from tests.storage.helpers import (
    NOW,
    add,
    check_invariants,
    config,
    element,
    increment,
    publish,
    register,
    remove,
    requests_of,
    reset,
    rows_of,
    run_scenarios,
    set_register,
)
from tests.storage.test_runs import Backend

pytestmark = pytest.mark.slow

BUCKETS = ("a", "b")
NEVER = 2**62
DISK_ERRORS = (DiskFull, JournalFailed, TableFailed)  # the only errors that a disk fault may cause
# keyed by (bucket, row key) or (bucket, request id); counter cells are summed
Contents = dict[tuple[str, bytes | str], Any]


def cells(name: str) -> bytes:
    """Return the row key prefix of a counter."""
    return name.encode() + b"\0p"


def step(held: Contents, bucket: str, name: str, by: int) -> None:
    """Add to a counter in the model. A counter at 0 is treated as absent."""
    value = held.pop((bucket, cells(name)), 0) + by
    if value:
        held[bucket, cells(name)] = value


def contents_of(store: Store) -> Contents:
    """Return the store's visible contents and its idempotency keys."""
    held: Contents = {}
    for bucket in BUCKETS:
        for key, image in rows_of(store, bucket).items():
            name, _, rest = key.partition(b"\0")
            if row_dead(image):
                continue
            if rest.startswith(b"p"):
                step(held, bucket, name.decode(), row_cell_value(image))
            else:
                held[bucket, key] = row_latest(image)[3] if rest == b"l" else True
    for request in requests_of(store):
        bucket, id = request.split("/")
        held[bucket, id] = True
    return held


class History:
    """The store's state after each write since it was opened, and how many of those writes recovery may lose."""

    def __init__(self, held: Contents) -> None:
        self.states = [held]
        self.durable = 0  # index of the last state known to be synced
        self.known = 0  # index of the oldest state that recovery may find: the last acknowledged, unless power fails

    @contextmanager
    def written(self) -> Iterator[Contents]:
        """Yield a copy of the model to apply a write to. After a crash in the block, either state is valid."""
        after = dict(self.states[-1])
        self.states.append(after)
        try:
            yield after
        except DISK_ERRORS:
            self.states.pop()
            raise
        self.known = len(self.states) - 1

    @contextmanager
    def synced(self) -> Iterator[None]:
        """Wrap an operation that, if it succeeds, makes all earlier writes durable."""
        before = self.known
        yield
        self.durable = max(self.durable, before)


class World:
    """A simulated disk and the successive processes that run on it."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.disk = SimDisk(random.Random(rng.getrandbits(50)))
        self.coverage: Counter[str] = Counter()
        self.history = History({})
        self.start()

    # -- restarts
    def start(self) -> None:
        """Open the store, retrying after faults, and compare it with the model."""
        rng, disk = self.rng, self.disk
        while True:
            settings = config(
                segment_bytes=rng.choice((2048, 4096, 1 << 16)), durability=rng.choice(("group", "os")),
                cache_bytes_max=rng.choice((0, 2000, 1 << 20)),
            )  # fmt: skip
            if rng.random() < 0.25:
                disk.end_after(rng.randint(1, 14), rng.random() < 0.5)
            try:
                self.store = Store.open(
                    None, settings, disk=disk, maps=lambda: disk.map, random=random.Random(rng.getrandbits(60)),
                    now_ms=lambda: NOW,
                )  # fmt: skip
                if not self.store.identity.cluster():
                    publish(self.store)
                break
            except SimCrash as gone:
                self.coverage["ends at a start"] += 1
                self.end(gone.power)
            except DISK_ERRORS:
                disk.full = False
        disk.end_after(0, power=False)
        self.check_recovery()
        disk.meanwhile = self.meanwhile

    def check_recovery(self) -> None:
        """Assert that the recovered state is one that the model allows."""
        history, found = self.history, contents_of(self.store)
        assert found in history.states[history.known :], f"found {found} after {history.states[history.known :]}"
        self.coverage["writes lost"] += found != history.states[-1]
        for bucket in BUCKETS:
            if self.store.buckets.get(bucket) is not None:
                check_invariants(self.store, bucket)
        self.history = History(found)

    def end(self, power: bool) -> None:
        """Simulate the end of the process, with a power cut if `power` is set."""
        self.disk.meanwhile = lambda: None
        if power:
            self.disk.crash()
            self.history.known = self.history.durable
        else:
            self.disk.next_process()

    def step(self) -> None:
        """Perform one random action, and restart if it crashes the process."""
        try:
            self.act()
        except SimCrash as gone:
            self.coverage["power cuts" if gone.power else "kills"] += 1
            self.end(gone.power)
            self.start()

    def act(self) -> None:
        (action,) = self.rng.choices(ACTIONS, WEIGHTS)
        if self.store.wal.failure() and self.rng.random() < 0.6:
            action = self.rng.choice(ACTIONS_AFTER_WAL_FAILURE)
        try:
            action(self)
        except DISK_ERRORS as error:
            self.coverage[type(error).__name__] += 1

    def meanwhile(self) -> None:
        """Simulate other threads' work during a sync or commit, and then possibly fail that I/O."""
        waiting = self.store.lock._is_owned()  # a checkpoint may hold the lock while it syncs, which blocks others
        for _ in range(0 if waiting else self.rng.choice((0, 0, 1, 2))):
            self.coverage["meanwhile"] += 1
            self.act()
        if self.rng.random() < (0.05 if self.store.core.writer.syncing else 0.3):  # a failed sync fails the WAL
            raise OSError(errno.EIO, "simulated I/O error")

    # -- actions
    def count(self) -> None:
        """Increment a counter several times in a row, which the WAL stores as a run."""
        rng, bucket, name = self.rng, self.rng.choice(BUCKETS), self.rng.choice("xy")
        handle = PNCounter(Backend(self.store, bucket), top(name, pncounter.CODE))  # type: ignore[arg-type]
        for _ in range(rng.choice((1, 2, 3, 5, 9))):
            by = rng.choice((1, 3, -1, -2))
            with self.history.written() as after:
                step(after, bucket, name, by)
                if by > 0:
                    handle.increment(by)
                else:
                    handle.decrement(-by)

    def write(self) -> None:
        bucket = self.rng.choice(BUCKETS)
        with self.history.written() as after:
            self.store.transact(bucket, lambda txn: self.operate(txn, bucket, after))

    def write_once(self) -> None:
        """Write a batch with an idempotency key. If the key is known, the batch must not be applied again."""
        bucket, id = self.rng.choice(BUCKETS), str(self.rng.randrange(50))
        with self.history.written() as after:
            known = (bucket, id) in after
            after[bucket, id] = True
            request = Request(id, bytes(DIGEST_BYTES))
            answer = self.store.writes.transact_once(bucket, request, lambda txn: self.operate(txn, bucket, after))
            assert answer.repeated == known

    def operate(self, txn: Txn, bucket: str, after: Contents) -> None:
        """Apply random operations to both the store and the model."""
        rng = self.rng
        for _ in range(rng.choice((1, 1, 2, 4))):
            name, item, by = rng.choice("xy"), rng.randrange(5), rng.choice((1, 4, -3))
            match rng.randrange(7):
                case 0 | 1:
                    add(txn, name, item)
                    after[bucket, element(name, item)] = True
                case 2:
                    remove(txn, name, item)
                    after.pop((bucket, element(name, item)), None)
                case 3:
                    text = "v" * rng.choice((1, 30, 900, 5000))  # the last one does not fit into a small segment
                    set_register(txn, name, text)
                    after[bucket, register(name)] = values.encode(text)
                case 4:
                    set_register(txn, name, None, delete=True)
                    after.pop((bucket, register(name)), None)
                case 5:
                    increment(txn, name, by)
                    step(after, bucket, name, by)
                case 6:
                    reset(txn, name)
                    after.pop((bucket, cells(name)), None)

    def read(self) -> None:
        assert contents_of(self.store) == self.history.states[-1]

    def sync(self) -> None:
        if not self.store.core.writer.syncing:  # otherwise it would deadlock with the running sync
            with self.history.synced():
                self.store.flush()

    def is_busy(self) -> bool:
        """Return whether a checkpoint would deadlock with a running sync or checkpoint."""
        return self.store.core.writer.syncing or self.store.checkpointer.running

    def checkpoint(self) -> None:
        if not self.is_busy():
            with self.history.synced():
                self.store.checkpoint()

    def collect(self) -> None:
        bucket = self.rng.choice(BUCKETS)
        self.coverage["collected"] += self.store.gc.collect(bucket, self.store.buckets.clock(bucket), NEVER).rows

    def stage(self) -> None:
        """Start or abandon a snapshot transfer, which creates or drops a hidden bucket."""
        bucket = self.rng.choice(BUCKETS)
        if self.rng.random() < 0.5:
            self.store.staging.add(bucket, {}, None, b"x")
        else:
            self.store.staging.drop(bucket)

    def maintain(self) -> None:
        """Do the periodic work of the background threads."""
        self.store.wal.prepare()
        self.store.maintain()

    def inject_disk_fault(self) -> None:
        """Fill or free the disk, and possibly make the next WAL write fail."""
        self.disk.full = self.rng.random() < 0.5
        self.disk.fail_next_write = self.rng.random() < 0.3

    def close(self) -> None:
        """Close the store. This must lose nothing, even if there is no space for a final checkpoint."""
        if not self.is_busy():
            self.disk.meanwhile = lambda: None
            self.disk.fail_next_write = False
            if self.store.wal.failure():
                self.disk.full = False
            with self.history.synced():
                self.store.close()
            self.coverage["closed"] += 1
            self.crash()

    def crash(self) -> None:
        raise SimCrash(power=self.rng.random() < 0.6)

    def schedule_crash(self) -> None:
        """Schedule a crash in one of the next disk operations, which may be left half done."""
        self.disk.end_after(self.rng.randint(1, 30), self.rng.random() < 0.6)


ACTIONS: list[Callable[[World], None]] = [
    World.count, World.write, World.write_once, World.read, World.sync, World.checkpoint, World.collect, World.stage,
    World.maintain, World.inject_disk_fault, World.close, World.crash, World.schedule_crash,
]  # fmt: skip
WEIGHTS = [26, 20, 14, 3, 12, 12, 4, 2, 3, 4, 2, 2, 3]
# the actions that still do something after the WAL has failed
ACTIONS_AFTER_WAL_FAILURE = [World.checkpoint, World.inject_disk_fault, World.schedule_crash]


def run_scenario(seed: int) -> Counter[str]:
    """Run one seeded scenario and return counts of the situations that it covered."""
    world = World(seed)
    for _ in range(130):
        world.step()
    return world.coverage


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    """Silence error logs, since many steps fail on purpose."""
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


def test_random_crashes_recover_a_valid_state() -> None:
    run_scenarios(run_scenario, range(50))


@pytest.mark.long
@pytest.mark.timeout(0)
def test_random_crashes_recover_a_valid_state_over_many_seeds() -> None:
    coverage = run_scenarios(run_scenario, range(long_cases(20_000, at_least=200)))
    wanted = (
        "DiskFull", "JournalFailed", "TableFailed", "meanwhile", "collected", "closed", "power cuts", "kills",
        "ends at a start", "writes lost",
    )  # fmt: skip
    assert all(coverage[what] >= 20 for what in wanted), coverage
