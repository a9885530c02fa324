"""The state that all parts of a store share, and the lock that guards it.

Two things run without the lock: syncing the write-ahead log, and writing a checkpoint. The condition `changed` keeps
each of them to one thread at a time.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Protocol

from crdtsync.clocks.hybrid import HybridClock
from crdtsync.config import Config
from crdtsync.errors import Closed, EnvironmentFault, SignalMisuse
from crdtsync.kernels import Signal, Writer
from crdtsync.membership.records import Members
from crdtsync.rows import values
from crdtsync.storage.actors import Actors
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.error_counter import ErrorCounter, log
from crdtsync.storage.feed.deletion_log import DeletionLog
from crdtsync.storage.idempotency_table import IdempotencyTable
from crdtsync.storage.table.kv import OrderedMap, Snapshot
from crdtsync.storage.table.readers import OpenReaders
from crdtsync.storage.turns import Turns
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.disk import Disk
from crdtsync.storage.wal.log import WriteAheadLog
from crdtsync.storage.wal.record_types import payload
from crdtsync.support.clock import monotonic

Listener = Callable[[str, Sequence[bytes], bool], None]  # takes the bucket, the row keys, and whether they are local
THROTTLE_FROM = 0.85  # share of dirty_bytes_max above which writers are slowed down
YIELD_FOR = 0.0001  # seconds of sleep between two slices of long work
YIELD_EVERY = 0.001  # seconds of long work between two such sleeps
SLICE_ROWS = 500  # rows that a long task handles before it lets writers run; they take a few milliseconds
COPIED_SLICES = 4  # slices that take no longer than that if compiled code only copies their rows


class Random(Protocol):
    """The store's source of randomness."""

    def getrandbits(self, k: int, /) -> int: ...


class Core:
    """The in-memory state of an open store. The compiled write path reads some of these attributes by name."""

    # What a write itself can raise. Anything else comes from a signal handler and aborts the write.
    FAULTS = (ValueError, TypeError, OverflowError, MemoryError, EnvironmentFault)

    def __init__(
        self, config: Config, disk: Disk, table: OrderedMap, random: Random, now_ms: Callable[[], int], slice_rows: int
    ) -> None:
        self.config, self.disk, self.table, self.slice_rows = config, disk, table, slice_rows
        self.random, self.hybrid, self.now_ms = random, HybridClock(now_ms), now_ms
        self.instance = random.getrandbits(64)  # distinguishes this incarnation from a copy with the same number

        # What recovery restores and checkpoints save.
        self.node, self.start = "", 0  # the node's name and its incarnation number
        self.store_id = self.cluster_id = 0
        self.member_records: Members = {}
        self.actors = Actors()
        self.meta_dirty = False  # whether the fields above have changed since the last checkpoint
        self.named: dict[str, Bucket] = {}  # live buckets
        self.numbered: dict[int, Bucket] = {}  # all buckets, also hidden and dropped ones
        self.requests = IdempotencyTable(config.requests_kept, config.request_age_max)
        self.deletions = DeletionLog(config.feed_retention, config.feed_bytes_max)

        self.on_change: list[Listener] = []
        # Called under the lock when a live bucket has got others' rows. Unlike a listener, it costs a write nothing.
        self.after_join: Callable[[Bucket], None] = lambda bucket: None
        self.counters: Counter[str] = Counter()
        self.errors = ErrorCounter(self.counters, lambda: self.node)
        self.appended = Signal()
        self.throttle_bytes = int(config.dirty_bytes_max * THROTTLE_FROM)
        limits, each = config.cluster, config.durability == "each"
        self.writer = Writer(self, self.throttle_bytes, limits.batch_bytes_max, limits.value_bytes_max, each)
        self.writer.load = values.load
        self.lock, self.add_dirty = self.writer.lock, self.writer.add_dirty
        self.changed = threading.Condition(self.lock)  # notified when a sync or a checkpoint ends
        self.turns = Turns(self.writer, self.changed)
        self.wal = WriteAheadLog(
            config, self.writer, self.changed, self.appended, self.numbered, self.errors, self.notify
        )
        self.readers = OpenReaders()
        self.table_closed = False
        self._snapshot: Snapshot | None = None
        self._tentative_actors: list[int] = []  # have an index while one delta is applied, but are not logged yet
        self._yielded_at = 0.0
        self.has_one_thread = False  # as in a simulator, where no other thread can be waiting for the lock

    # -- locking

    def check_not_reentrant(self) -> None:
        """Raise SignalMisuse in a signal handler or `__del__` that interrupted its thread while it held the lock.

        Call this before writing or waiting (which releases the lock): the interrupted write would reuse dots. Holding
        the lock here is proof, because crdtsync's own code never calls this under the lock.
        """
        if self.lock._is_owned():
            error = SignalMisuse(
                "A signal handler or a __del__ method tried to write or wait in the middle of another call on the node."
            )
            error.counted = True
            self.counters[error.counter] += 1  # not logged: the caller may be a log handler
            raise error

    def let_others_in(self) -> None:
        """Sleep briefly between two slices of long work. Call without the lock.

        The lock is not fair: without a sleep, the thread that released it takes it again before a waiting writer has
        woken up. Very short slices share one sleep.
        """
        if monotonic() > self._yielded_at + YIELD_EVERY and not self.has_one_thread:
            time.sleep(YIELD_FOR)
            self._yielded_at = monotonic()

    # -- the row table

    def reader(self) -> Snapshot:
        """Return the shared snapshot of the row table, which is valid while the lock is held. Raises Closed."""
        if self._snapshot is None:
            if self.table_closed:
                raise Closed("The store is closed.")
            self._snapshot = self.table.snapshot()
        return self._snapshot

    def renew_reader(self) -> None:
        """Drop the shared snapshot, after a commit or because an old one prevents the reuse of pages."""
        held, self._snapshot, self.writer.seek = self._snapshot, None, None  # first: Ctrl-C may follow the close
        if held is not None:
            held.close()

    @property
    def dirty(self) -> int:
        """Roughly how many bytes wait for a checkpoint."""
        return self.writer.dirty

    @dirty.setter
    def dirty(self, size: int) -> None:
        self.writer.dirty = size

    # -- actors

    @property
    def own_actor(self) -> int | None:
        """Index of the actor that this incarnation writes under; None before its first write."""
        own = self.writer.own
        return None if own < 0 else own

    @own_actor.setter
    def own_actor(self, index: int | None) -> None:
        self.writer.own = -1 if index is None else index

    def add_actors(self, ids: list[int]) -> None:
        """Assign indexes to new actor ids, and log them."""
        if ids:
            first = len(self.actors.ids)
            self.wal.record(payload(record_types.ACTORS, first, ids), lambda: self.actors.add(first, ids))

    @contextmanager
    def tentative_actors(self, ids: list[int]) -> Iterator[None]:
        """Assign indexes to actor ids for the block. They are removed again unless it calls `keep_actors`."""
        first, self._tentative_actors = len(self.actors.ids), ids
        self.actors.add(first, ids)
        try:
            yield
        finally:
            if self._tentative_actors:
                self.actors.drop(first)
                self._tentative_actors = []

    def keep_actors(self) -> None:
        """Log the tentative actors, which makes them permanent."""

        def apply() -> None:
            self._tentative_actors = []

        if ids := self._tentative_actors:
            self.wal.record(payload(record_types.ACTORS, len(self.actors.ids) - len(ids), ids), apply)

    # -- listeners

    def notify(self, bucket: Bucket, keys: Sequence[bytes], local: bool) -> None:
        """Call the listeners with the changed row keys of a live bucket.

        A listener that raises is called again. If it fails again, the error is its own and is only logged. Otherwise
        the exception came from a signal handler, and is raised once all listeners have been called.
        """
        if bucket.state != LIVE:
            return
        interrupt: BaseException | None = None
        for listener in tuple(self.on_change):  # Python's garbage collector may remove a watcher meanwhile
            try:
                listener(bucket.name, keys, local)
            except BaseException as raised:
                try:
                    listener(bucket.name, keys, local)
                    interrupt = raised
                except Exception:
                    self.counters["listener_failed"] += 1
                    log.exception("%s: a change listener failed", self.node)
        if interrupt is not None:
            raise interrupt
