"""One store that lives many short lives, and a model that says what each start must find.

Counters, batches and requests are written, also while the disk syncs the journal or takes in a checkpoint; dead rows
are collected; the disk fills up or refuses.  Then the process is killed or the power goes, in the middle of anything, a
start included.  What is lost may take three of these at once, which no test of one of them meets.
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
from tests.storage.helpers import (
    NOW,
    add,
    check_inner,
    config,
    element,
    increment,
    met_in,
    publish,
    register,
    remove,
    requests_of,
    reset,
    rows_of,
    set_register,
)
from tests.storage.test_runs import Backend

BUCKETS = ("a", "b")
NEVER = 2**62
REFUSALS = (DiskFull, JournalFailed, TableFailed)  # all that a disk may be an excuse for
Held = dict[tuple[str, bytes | str], Any]  # by bucket and row key, cells of a counter summed up; by bucket and request


def cells(name: str) -> bytes:
    """What the row keys of a counter begin with."""
    return name.encode() + b"\0p"


def step(held: Held, bucket: str, name: str, by: int) -> None:
    """Add to a counter; one that stands at 0 is like none."""
    value = held.pop((bucket, cells(name)), 0) + by
    if value:
        held[bucket, cells(name)] = value


def held_by(store: Store) -> Held:
    """What a reader of the store would find, and the requests that it has answered."""
    held: Held = {}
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


class Past:
    """What the store has held since its last start, write by write, and how much of that the next one may lack."""

    def __init__(self, held: Held) -> None:
        self.moments = [held]
        self.durable = 0  # the last moment that is sure to be on the disk
        self.known = 0  # the last one that the next start must know: all that was answered, unless the power goes

    @contextmanager
    def written(self) -> Iterator[Held]:
        """A write, to be done to what this gives as well.  If the process ends in it, either is right."""
        after = dict(self.moments[-1])
        self.moments.append(after)
        try:
            yield after
        except REFUSALS:
            self.moments.pop()
            raise
        self.known = len(self.moments) - 1

    @contextmanager
    def synced(self) -> Iterator[None]:
        """Something that makes durable what was there when it began, if it comes to a good end."""
        before = self.known
        yield
        self.durable = max(self.durable, before)


class World:
    """A disk, and the processes that run on it, one after the other."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.disk = SimDisk(random.Random(rng.getrandbits(50)))
        self.met: Counter[str] = Counter()
        self.past = Past({})
        self.start()

    # -- from one life to the next
    def start(self) -> None:
        """Start on what the disk holds, in several attempts if need be, and compare it with the model."""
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
                self.met["ends at a start"] += 1
                self.end(gone.power)
            except REFUSALS:
                disk.full = False
        disk.end_after(0, power=False)
        self.judge()
        disk.meanwhile = self.meanwhile

    def judge(self) -> None:
        """Nothing that must be there is missing, and nothing else is there."""
        past, found = self.past, held_by(self.store)
        assert found in past.moments[past.known :], f"found {found} after {past.moments[past.known :]}"
        self.met["writes lost"] += found != past.moments[-1]
        for bucket in BUCKETS:
            if self.store.buckets.get(bucket) is not None:
                check_inner(self.store, bucket)
        self.past = Past(found)

    def end(self, power: bool) -> None:
        """The process is gone, and perhaps the power."""
        self.disk.meanwhile = lambda: None
        if power:
            self.disk.crash()
            self.past.known = self.past.durable
        else:
            self.disk.next_process()

    def step(self) -> None:
        """Something happens; if the process ends in it, the next one starts."""
        try:
            self.act()
        except SimCrash as gone:
            self.met["power cuts" if gone.power else "kills"] += 1
            self.end(gone.power)
            self.start()

    def act(self) -> None:
        (action,) = self.rng.choices(ACTIONS, WEIGHTS)
        if self.store.wal.failure() and self.rng.random() < 0.6:
            action = self.rng.choice(LAST_ACTIONS)
        try:
            action(self)
        except REFUSALS as refusal:
            self.met[type(refusal).__name__] += 1

    def meanwhile(self) -> None:
        """What other threads do while the disk syncs or commits, which it then may refuse."""
        waiting = self.store.lock._is_owned()  # for the lock, which a checkpoint may hold while it syncs
        for _ in range(0 if waiting else self.rng.choice((0, 0, 1, 2))):
            self.met["meanwhile"] += 1
            self.act()
        if self.rng.random() < (0.05 if self.store.core.writer.syncing else 0.3):  # a failed sync ends the journal
            raise OSError(errno.EIO, "simulated: the disk refuses")

    # -- what happens
    def count(self) -> None:
        """Steps of a counter right after each other, of which the journal makes a run."""
        rng, bucket, name = self.rng, self.rng.choice(BUCKETS), self.rng.choice("xy")
        handle = PNCounter(Backend(self.store, bucket), top(name, pncounter.CODE))  # type: ignore[arg-type]
        for _ in range(rng.choice((1, 2, 3, 5, 9))):
            by = rng.choice((1, 3, -1, -2))
            with self.past.written() as after:
                step(after, bucket, name, by)
                if by > 0:
                    handle.increment(by)
                else:
                    handle.decrement(-by)

    def write(self) -> None:
        bucket = self.rng.choice(BUCKETS)
        with self.past.written() as after:
            self.store.transact(bucket, lambda txn: self.operate(txn, bucket, after))

    def ask(self) -> None:
        """A batch under the id of a request, which may have been answered: then it must not take effect again."""
        bucket, id = self.rng.choice(BUCKETS), str(self.rng.randrange(50))
        with self.past.written() as after:
            known = (bucket, id) in after
            after[bucket, id] = True
            request = Request(id, bytes(DIGEST_BYTES))
            answer = self.store.idempotency.transact_once(bucket, request, lambda txn: self.operate(txn, bucket, after))
            assert answer.repeated == known

    def operate(self, txn: Txn, bucket: str, after: Held) -> None:
        """Some operations, on the store and on the model."""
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
        assert held_by(self.store) == self.past.moments[-1]

    def sync(self) -> None:
        if not self.store.core.writer.syncing:  # else it would wait for the end of that one, which waits for this
            with self.past.synced():
                self.store.flush()

    def is_busy(self) -> bool:
        """Whether a checkpoint would wait for something that waits for this."""
        return self.store.core.writer.syncing or self.store.checkpointer.running

    def checkpoint(self) -> None:
        if not self.is_busy():
            with self.past.synced():
                self.store.checkpoint()

    def collect(self) -> None:
        bucket = self.rng.choice(BUCKETS)
        self.met["collected"] += self.store.gc.collect(bucket, self.store.buckets.clock(bucket), NEVER).rows

    def stage(self) -> None:
        """A long transfer begins, or is given up: buckets that nobody sees come and go."""
        bucket = self.rng.choice(BUCKETS)
        if self.rng.random() < 0.5:
            self.store.staging.add(bucket, {}, None, b"x")
        else:
            self.store.staging.drop(bucket)

    def tend(self) -> None:
        """What the background does now and then."""
        self.store.wal.prepare()
        self.store.maintain()

    def spoil(self) -> None:
        """The disk fills up or has room again; it may not take the next write of the journal."""
        self.disk.full = self.rng.random() < 0.5
        self.disk.fail_next_write = self.rng.random() < 0.3

    def close(self) -> None:
        """Nothing is lost by it, even where the disk has no room for a last checkpoint."""
        if not self.is_busy():
            self.disk.meanwhile = lambda: None
            self.disk.fail_next_write = False
            if self.store.wal.failure():
                self.disk.full = False
            with self.past.synced():
                self.store.close()
            self.met["closed"] += 1
            self.die()

    def die(self) -> None:
        raise SimCrash(power=self.rng.random() < 0.6)

    def doom(self) -> None:
        """The process is to end in one of the next operations of its disk, which may be half done then."""
        self.disk.end_after(self.rng.randint(1, 30), self.rng.random() < 0.6)


ACTIONS: list[Callable[[World], None]] = [
    World.count, World.write, World.ask, World.read, World.sync, World.checkpoint, World.collect, World.stage,
    World.tend, World.spoil, World.close, World.die, World.doom,
]  # fmt: skip
WEIGHTS = [26, 20, 14, 3, 12, 12, 4, 2, 3, 4, 2, 2, 3]
LAST_ACTIONS = [World.checkpoint, World.spoil, World.doom]  # of a journal that has failed: it refuses all others


def live_through(seed: int) -> Counter[str]:
    """One world from beginning to end; what it has met."""
    world = World(seed)
    for _ in range(130):
        world.step()
    return world.met


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    """Refusals are what many of these steps are about."""
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


def test_lives() -> None:
    met = met_in(live_through, range(200))
    wanted = (
        "DiskFull", "JournalFailed", "TableFailed", "meanwhile", "collected", "closed", "power cuts", "kills",
        "ends at a start", "writes lost",
    )  # fmt: skip
    assert all(met[what] >= 20 for what in wanted), met


@pytest.mark.long
@pytest.mark.timeout(0)
def test_many_lives() -> None:
    met_in(live_through, range(200, 20_200))
