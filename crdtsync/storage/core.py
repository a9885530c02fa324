"""The core of a store: the lock, buckets, actors, journal, and how a change becomes durable.

The lock guards everything.  Two things run without it: syncing the journal (`flush`) and writing a checkpoint; a
condition on the same lock keeps each of them to one thread at a time.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from weakref import WeakSet

from crdtsync.clocks.hybrid import HybridClock
from crdtsync.clocks.vector import Clock, join
from crdtsync.config import Config
from crdtsync.errors import (
    ActorsExhausted,
    BatchTooLarge,
    Closed,
    CrdtsyncError,
    DiskFull,
    EnvironmentFault,
    Overloaded,
    SignalMisuse,
    ValueTooLarge,
)
from crdtsync.kernels import Signal, Writer
from crdtsync.membership.records import Members
from crdtsync.rows import values
from crdtsync.storage.actors import PRIVATE, Actors
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.conflicts import Conflict
from crdtsync.storage.idempotency_table import Requests
from crdtsync.storage.memtable import ROW_OVERHEAD
from crdtsync.storage.table.kv import OrderedMap, Snapshot
from crdtsync.storage.txn import Txn
from crdtsync.storage.util.forks import Forks, check_fork
from crdtsync.storage.util.malloc import give_back
from crdtsync.storage.util.timing import Timing
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.disk import Disk, is_stray
from crdtsync.storage.wal.framing import Position
from crdtsync.storage.wal.journal import Journal
from crdtsync.storage.wal.record_types import payload

if TYPE_CHECKING:
    from crdtsync.storage.backup.snapshot import Cut
    from crdtsync.storage.view import View

log = logging.getLogger("crdtsync.storage")
T = TypeVar("T")
Listener = Callable[[str, list[bytes], bool], None]
Told = tuple[Bucket, list[bytes], bool]  # what `Core.tell` takes
Moved = list[tuple[Bucket, Clock]]  # by bucket, the entries of its clock that a sync is to make durable
EMPTY_JOURNAL = Position(1, 0, 1, 0)
CROWDED = 0.85  # share of dirty_bytes_max from which on writers slow down
FRAMES = 12  # that taking in a record needs at most
LONGEST_REST = 0.005  # s before a write, right below that bound
TURN = 0.0001  # s of rest between two slices of long work
REST_EVERY = 0.001  # s of long work without one
SCARCE = 0.75  # share of the actors that a clock may have from which on each new one is warned of


class Random(Protocol):
    """What a store asks of chance."""

    def getrandbits(self, k: int, /) -> int: ...


class Counting:
    """Tells of each refusal that passes through.  Not a generator: those would be a tenth of a synced write."""

    __slots__ = ("_refused",)

    def __init__(self, refused: Callable[[CrdtsyncError], None]) -> None:
        self._refused = refused

    def __enter__(self) -> None:
        """Nothing to begin."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if isinstance(error, CrdtsyncError):
            self._refused(error)


class Core:
    """State of an open store, and the path of a local write."""

    # What kernels and store raise in a write.  All else is from the handler of a signal, and ends the write.
    FAULTS = (ValueError, TypeError, OverflowError, MemoryError, EnvironmentFault)

    def __init__(
        self, config: Config, disk: Disk, table: OrderedMap, random: Random, now_ms: Callable[[], int]
    ) -> None:
        self.config, self.disk, self.table = config, disk, table
        self.random, self.hybrid, self.now_ms = random, HybridClock(now_ms), now_ms
        self.named: dict[str, Bucket] = {}
        self.on_change: list[Listener] = []
        self.on_system: Callable[[Bucket, bytes, bytes | None], None] | None = None  # a system row changes
        self.appended = Signal()  # set by every record; whoever syncs clears it first
        each = config.durability == "each"
        self.crowded = int(config.dirty_bytes_max * CROWDED)  # dirty bytes from which on writers slow down
        self.writer = Writer(
            self, self.crowded, config.cluster.batch_bytes_max, config.cluster.value_bytes_max, each
        )
        self.writer.load = values.load
        self.lock = self.writer.lock
        self.changed = threading.Condition(self.lock)  # a sync or checkpoint has ended, or room was made
        self.node, self.start, self.instance = "", 0, random.getrandbits(64)
        self.store_id = self.cluster_id = 0
        self.actors = Actors()
        self._tried: list[int] = []  # ids that have an index for the time of one transfer, not journaled yet
        self.member_records: Members = {}
        self.numbered: dict[int, Bucket] = {}
        self.counters: Counter[str] = Counter()
        self.sync_times, self.checkpoint_times = Timing(), Timing()
        self.conflicts: deque[Conflict] = deque(maxlen=config.conflicts_kept)
        self.requests = Requests(config.requests_kept, config.request_age_max)
        self.checkpoint_error: CrdtsyncError | None = None  # why the last checkpoint failed
        self._counting = Counting(self.refused)
        self._syncer = 0  # thread whose sync is under way
        self._generation = Forks.generation
        self._journal: Journal | None = None
        self._kept = 0  # the last record that was on the disk when the store was closed
        self._position = EMPTY_JOURNAL  # where the table's state stands in the journal
        self._saved_actors = 0  # actors that are in the table
        self._meta_dirty = False
        self._checkpointing = False
        self._snapshot: Snapshot | None = None
        self._rested = 0.0  # when long work last let others in
        self._gone = False  # the table has been let go of
        self.cuts: list[Cut] = []  # states that backups are reading
        self.views: WeakSet[View] = WeakSet()  # states that long transfers are followed up from

    # -- the ways in

    @property
    def dirty(self) -> int:
        """Bytes, about, that wait for a checkpoint."""
        return self.writer.dirty

    @dirty.setter
    def dirty(self, size: int) -> None:
        self.writer.dirty = size

    @property
    def _syncing(self) -> bool:
        """Whether a sync of the journal is under way."""
        return self.writer.syncing

    @_syncing.setter
    def _syncing(self, syncing: bool) -> None:
        self.writer.syncing = syncing

    @property
    def _own(self) -> int | None:
        """Actor index that this start writes under, once it has written."""
        own = self.writer.own
        return None if own < 0 else own

    @_own.setter
    def _own(self, index: int | None) -> None:
        self.writer.own = -1 if index is None else index

    @property
    def journal(self) -> Journal:
        """The open journal.  Raises Closed."""
        if self._journal is None:
            raise Closed("The store is closed.")
        return self._journal

    def check_usable(self) -> None:
        """Raises Forked, Closed.  To be called before the lock is taken: a forked child might wait for it for ever."""
        if self._generation != Forks.generation:
            check_fork(self._generation)
        if self._journal is None:
            raise Closed("The store is closed.")

    def check_apart(self) -> None:
        """Refuse the handler of a signal, or a `__del__`, that has interrupted its thread while that held the lock.

        To be called before anything is written, or waited for, which lets go of the lock: what that thread was about to
        write would use dots again.  Nothing of ours asks for a lock that it holds already.  Raises SignalMisuse.
        """
        if self.lock._is_owned():
            error = SignalMisuse(
                "The handler of a signal, or a __del__, writes or waits in the middle of another call on the node."
            )
            error.counted = True
            self.counters[error.counter] += 1  # not logged: who writes may be a handler of the log
            raise error

    def reader(self) -> Snapshot:
        """The current snapshot of the row table, renewed after each commit; held under the lock.  Raises Closed."""
        if self._snapshot is None:
            if self._gone:
                raise Closed("The store is closed.")
            self._snapshot = self.table.snapshot()
        return self._snapshot

    def renew_reader(self) -> None:
        """The table has changed, or the snapshot has grown old and keeps pages from being used again."""
        held, self._snapshot, self.writer.seek = self._snapshot, None, None  # ^C may come after the close
        if held is not None:
            held.close()

    def let_others_in(self) -> None:
        """Between two slices of long work, the lock let go of.

        A lock goes to nobody in particular: without a rest whoever let go of it takes it again before a waiting writer
        has woken up.  Slices that are done in no time rest once for several.
        """
        if time.monotonic() > self._rested + REST_EVERY:
            time.sleep(TURN)
            self._rested = time.monotonic()

    def counting(self) -> Counting:
        """Count and log every refusal that passes through."""
        return self._counting

    def refused(self, error: CrdtsyncError) -> None:
        """Count a refusal under its name, and log it."""
        error.counted = True
        self.counters[error.counter] += 1
        log.warning("%s: %s", self.node, error, extra={"error": error.counter})

    # -- buckets and actors

    def bucket(self, name: str, create: bool = False) -> Bucket | None:
        """The bucket of a name.  `create` makes it, durably with the next write.  Raises ValueTooLarge, DiskFull."""
        bucket = self.named.get(name)
        if bucket is None and create:
            self.check_usable()
            with self.lock, self.counting():
                bucket = self.named.get(name) or self.add_bucket(self.new_bucket(name))
        return bucket

    def new_bucket(self, name: str, state: int = LIVE) -> Bucket:
        """A bucket that nobody knows yet.  Raises ValueTooLarge."""
        if state == LIVE and len(self.named) >= self.config.buckets_max:
            raise ValueTooLarge(
                f"The store has {len(self.named)} buckets, as many as it may.", hint="Raise buckets_max."
            )
        bucket = self.make_bucket(max(self.numbered, default=0) + 1, name)
        bucket.state = state
        return bucket

    def make_bucket(self, number: int, name: str) -> Bucket:
        """The object for a bucket of this store."""
        bucket = Bucket(number, name, self.lock, self.reader, self.config.cache_bytes_max)
        bucket.on_damage, bucket.on_system = self._damaged, self._system_changed
        return bucket

    def _system_changed(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        if self.on_system is not None:
            self.on_system(bucket, rowkey, image)

    def add_bucket(self, bucket: Bucket) -> Bucket:
        """Journal a new bucket and make it known."""
        fact = payload(record_types.BUCKET, bucket.number, bucket.name, bucket.state)
        self.record(fact, lambda: self.know_bucket(bucket))
        return bucket

    def know_bucket(self, bucket: Bucket) -> None:
        """Make a bucket known here."""
        self.numbered[bucket.number] = bucket
        bucket.meta_dirty = True
        if bucket.state == LIVE:
            self.named[bucket.name] = bucket
        for held in self.numbered.values():  # the bound is the store's: buckets share it
            held.cache.resize(self.config.cache_bytes_max // len(self.numbered))

    def drop_bucket(self, bucket: Bucket) -> None:
        """A bucket's time is over: checkpoints delete what the table has of it, and write no more of it."""
        self.dirty -= bucket.active.size
        bucket.drop()

    def _damaged(self, bucket: Bucket) -> None:
        self.counters["rows_damaged"] += 1
        log.error("%s: a row of bucket %r fails its checksum and was set aside", self.node, bucket.name)

    def add_actors(self, ids: list[int]) -> None:
        """Give ids their indexes, journaled."""
        if ids:
            first = len(self.actors.ids)
            self.record(payload(record_types.ACTORS, first, ids), lambda: self.actors.add(first, ids))

    @contextmanager
    def trying_actors(self, ids: list[int]) -> Iterator[None]:
        """Ids have indexes within; unless `keep_actors` has journaled them by its end, they are forgotten again."""
        first, self._tried = len(self.actors.ids), ids
        self.actors.add(first, ids)
        try:
            yield
        finally:
            if self._tried:
                self.actors.drop(first)
                self._tried = []

    def keep_actors(self) -> None:
        """Journal the ids that are being tried."""

        def take_in() -> None:
            self._tried = []

        if self._tried:
            self.record(payload(record_types.ACTORS, len(self.actors.ids) - len(self._tried), self._tried), take_in)

    def _writer(self) -> int:
        """Index that the next write goes under: the private actor before publication, else one of this start alone."""
        # RULE: an actor lives no longer than one start, so no dot is ever used twice
        if self._own is None and self.cluster_id:
            return len(self.actors.ids)
        return PRIVATE if self._own is None else self._own

    def _settle_writer(self, index: int) -> None:
        """The first write of this start: its actor gets an id."""
        if index == len(self.actors.ids):
            actor = 0
            while actor in self.actors.index:
                actor = self.random.getrandbits(64)
            self.add_actors([actor])
        self._own = index

    # -- writing

    def record(self, data: bytes, take_in: Callable[[], object], told: Told | None = None) -> int:
        """Journal something, take it into memory and tell the listeners (`told`: as `tell`); the number of its record.

        All or nothing, also when a signal's handler (^C) raises in between: then `take_in` runs once more, which must
        change nothing twice.  Else the next write would use the same dots again.  Raises DiskFull, JournalFailed.
        """
        journal = self.journal
        before = journal.last
        _go_down(FRAMES)
        try:
            record = journal.append(data)
            take_in()
        except BaseException:
            try:
                made = journal.last != before and not journal.failed
                if made:
                    take_in()
            except BaseException:  # for want of memory, of which a number takes some, too
                journal.get_ahead()
                raise
            if made and told is not None:
                self.tell(*told)
            raise
        if told is not None:
            try:
                self.tell(*told)
            except BaseException:
                self.tell(*told)
                raise
        return record

    def transact(self, name: str, ops: Callable[[Txn], T], wait: bool = True, crowd: bool = False) -> T:
        """Run `ops` on a bucket: everything it puts takes effect together, or nothing after an exception.

        With durability "each" it returns once that is on the disk, unless the caller does the waiting (`wait`=False);
        that one may hold the lock, and sees to it that it is no handler of a signal (`check_apart`).
        `crowd`: also where as many starts have written to the bucket as may.  Raises what `ops` raises, BatchTooLarge,
        ActorsExhausted, DiskFull, JournalFailed, Overloaded, Closed, Forked, SignalMisuse.
        """
        self.check_usable()
        if wait:
            self.check_apart()
        with self.lock:
            if self.dirty >= self.crowded:
                self._slow_down()
            bucket = self.named.get(name)
            fresh = bucket is None
            if bucket is None:
                with self.counting():
                    bucket = self.new_bucket(name)
            txn = Txn(bucket, self._writer(), self.hybrid, self.node)
            result = ops(txn)
            txn.check()
            if not txn.keys:
                return result
            if txn.first == 1 and not crowd:
                self.check_actors(bucket)
            record = self._commit(bucket, txn, fresh)
        if wait and self.config.durability == "each":
            self.wait_durable(record)
        return result

    def _commit(self, bucket: Bucket, txn: Txn, fresh: bool, request: list[Any] | None = None) -> int:
        def take_in() -> None:
            bucket.install_events(txn.actor, txn.first, txn.keys, keys, images, before)
            if request is not None:
                self.dirty += self.requests.add(request, txn.actor, txn.next - 1)

        try:
            head = (record_types.WRITE,) if request is None else (record_types.ANSWER, request)
            keys, images, before = txn.columns()
            if self.writer.guard is not None:
                self.writer.guard(keys, images)
            data = record_types.payload_of([(keys, images)], *head, bucket.number, txn.actor, txn.next - 1)
            if len(data) > self.config.cluster.batch_bytes_max:
                most = self.config.cluster.batch_bytes_max
                raise BatchTooLarge.fitting(
                    f"A batch of {len(keys):,} rows takes {len(data):,} bytes; batch_bytes_max is {most:,}.",
                    len(keys) * most / len(data),
                )
            if fresh:
                self.add_bucket(bucket)
            if txn.actor != self._own:
                self._settle_writer(txn.actor)
            held = len(bucket.active.rows)
            record = self.record(data, take_in, (bucket, keys, True) if self.on_change else None)
        except CrdtsyncError as error:
            self.refused(error)
            raise
        self.add_dirty(bucket, len(data), len(bucket.active.rows) - held)
        if txn.syncs:
            self._sync_beside()
        return record

    def check_actors(self, bucket: Bucket) -> None:
        """Before the first write of this start to a bucket: its clock gets another actor, which all members must take.

        Raises ActorsExhausted.
        """
        count, most = len(bucket.clock), self.config.actors_max
        if count >= most:
            with self.counting():
                raise ActorsExhausted(f"{count:,} starts have written to bucket {bucket.name!r}: one more is too many.")
        if count >= SCARCE * most:
            log.warning(
                "%s: %d starts have written to bucket %r; from %d on no other can", self.node, count, bucket.name, most
            )

    def tell(self, bucket: Bucket, keys: list[bytes], local: bool) -> None:
        """Let the listeners know; a listener's error is its own.  What is hidden is not told.

        Raises what the handler of a signal raises meanwhile, once all have heard of the change, perhaps twice.
        """
        if bucket.state != LIVE:
            return
        interrupt: BaseException | None = None
        for listener in tuple(self.on_change):  # the collector may end a watcher meanwhile
            try:
                listener(bucket.name, keys, local)
            except BaseException as raised:
                try:
                    listener(bucket.name, keys, local)
                    interrupt = raised
                except Exception:  # its own error comes again
                    self.counters["listener_failed"] += 1
                    log.exception("%s: a change listener failed", self.node)
        if interrupt is not None:
            raise interrupt

    def add_dirty(self, bucket: Bucket, journaled: int, rows: int) -> None:
        """Count what waits for a checkpoint: journal bytes, and what Python needs for rows that came into the layer."""
        size = journaled + ROW_OVERHEAD * rows
        bucket.active.size += size
        self.dirty += size

    def has_room(self) -> bool:
        """Whether more may be taken in before the next checkpoint."""
        return self.dirty < self.config.dirty_bytes_max

    def _slow_down(self) -> None:
        """Rest the longer the nearer the bound is, while a checkpoint is under way; at the bound wait for its end.

        Many short rests instead of one long one, and the checkpoint gets the processor meanwhile.
        """
        most = self.config.dirty_bytes_max
        if self.dirty >= most:
            self._wait_for_room()
        elif self._checkpointing:
            self.changed.wait(LONGEST_REST * (self.dirty - self.crowded) / (most - self.crowded))

    def _wait_for_room(self) -> None:
        """Writers wait at the bound; waiting lets go of the lock, so that a checkpoint can make room."""
        self.counters["write_stalls"] += 1
        deadline = time.monotonic() + self.config.write_stall_max
        while self.dirty >= self.config.dirty_bytes_max:
            left = deadline - time.monotonic()
            if isinstance(self.checkpoint_error, DiskFull) or left <= 0:
                error: EnvironmentFault = Overloaded(
                    f"{self.dirty:,} bytes wait for a checkpoint, and have for {self.config.write_stall_max} s."
                )
                if isinstance(self.checkpoint_error, DiskFull):
                    error = DiskFull("The row table has no room to take in what was written before.")
                self.refused(error)
                raise error
            self.changed.wait(left)
            self.check_usable()

    # -- durability

    @property
    def last_record(self) -> int:
        """Number of the last journal record."""
        return self.journal.last

    @property
    def synced_record(self) -> int:
        """Number of the last journal record that is known to be durable."""
        return self.journal.synced

    def flush(self, record: int | None = None) -> None:
        """Everything so far, or everything up to `record`, is durable when this returns.

        Raises JournalFailed, Closed, Forked.
        """
        self.check_usable()
        moved: Moved = []
        under_way = False
        try:
            with self.lock:
                last = self.journal.last if record is None else record
                # Not until no sync is running: under load there is always another one, and a waiter would starve.
                mine = self._syncing and self._syncer == threading.get_ident()  # the handler of a signal writes in it
                while self._syncing and not mine and self.journal.synced < last:
                    self.changed.wait()
                journal = self.journal
                if journal.synced >= last and not journal.failed:
                    if record is None:
                        journal.note_synced()
                    return
                with self.counting():
                    cut = journal.cut()
                moved = [(bucket, bucket.unsynced) for bucket in self.numbered.values() if bucket.unsynced]
                for bucket, _ in moved:
                    bucket.unsynced = {}
                self._syncer = threading.get_ident()
                under_way = self.writer.syncing = True
            began = time.perf_counter()
            cut.sync()
            with self.lock:  # one hold: whoever waits finds the sync ended and what it made durable
                under_way = self.writer.syncing = False
                self._syncer = 0  # at once: ^C may come below, and another's sync would pass for this thread's
                journal.settle(cut)
                self.sync_ended()
                self._syncing = mine
                self._syncer = threading.get_ident() if mine else 0
                for bucket, entries in moved:
                    bucket.synced = join(bucket.synced, entries)  # a checkpoint may have come further meanwhile
                self.sync_times.add(time.perf_counter() - began)
                if record is None:
                    journal.note_synced()
        except BaseException as failure:  # also ^C, at any line or while this waits for the lock
            if not moved and not under_way:
                raise
            interrupt: BaseException | None = None
            while True:
                try:
                    error = self.sync_failed(failure, moved, under_way)
                    break
                except BaseException as raised:  # ^C, or for want of memory: others would wait for ever
                    interrupt = raised
            raise error if interrupt is None else interrupt  # noqa: B904  # which has its cause

    def sync_ended(self) -> None:
        """Tell who waits for the end of a sync that has made the journal durable; under the lock."""
        self._syncing = False
        self.changed.notify_all()
        # The next record says what has been synced.  In case that none follows the flusher flushes once more, which
        # notes it; here that would be a second page for each sync of one who writes and waits.
        if not self.appended.up or self.config.durability == "os":
            self.journal.note_synced()

    def sync_failed(self, failure: BaseException, moved: Moved, under_way: bool = True) -> BaseException:
        """A sync has ended with `failure`.  What to raise: JournalFailed, or `failure` where it is not the disk's.

        `moved`: what it would have made durable; `under_way`: false if the next sync may have begun already.  To be
        called again when something is raised in it.
        """
        with self.lock:
            error = failure
            if isinstance(failure, OSError) and not is_stray(failure):
                journal = self._journal
                error = Closed("The store is closed.") if journal is None else journal.fail(failure)
                error.__cause__ = failure
            for bucket, entries in moved:  # the next sync makes them durable
                bucket.unsynced = join(bucket.unsynced, entries)
            self.changed.notify_all()
            # Called again it may meet the sync of another, but for one that the disk has refused: that was the last.
            if under_way and (error is not failure or self._syncer == threading.get_ident()):
                self.writer.syncing = False
                self._syncer = 0
            if isinstance(error, CrdtsyncError):
                try:
                    self.refused(error)
                except BaseException as raised:  # the log's own error, each time: it may be on the same disk
                    return raised
            return error

    def journal_failure(self) -> str:
        """Why the journal takes nothing any more; "" while it does."""
        return "" if self._journal is None else self._journal.failed

    def wait_durable(self, record: int) -> None:
        """Return once a record is durable; threads that wait share one sync.  Raises JournalFailed, Closed."""
        try:
            if self.synced_record < record:
                if self.lock._is_owned():
                    self._sync_beside()
                elif not self.writer.sync():
                    self.flush(record)
        except Closed:
            if record > self._kept:  # else whoever closed the store has synced it
                raise

    def _sync_beside(self) -> None:
        """Make every record durable for who has interrupted its thread under the lock, see `check_apart`.

        To wait for the sync of another thread would let go of that lock, and what a sync tells may be half done there:
        the next one tells it.  Raises JournalFailed.
        """
        with self.counting():
            try:
                self.journal.cut().sync()
            except OSError as error:
                raise self.journal.fail(error) from error

    def unflushed_bytes(self) -> int:
        """Bytes, about, that the next sync has to write."""
        return 0 if self._journal is None else self._journal.unsynced_bytes()

    def maintain(self) -> None:
        """Housekeeping, about once a minute: readers of dead processes, and our own, which keeps pages from reuse."""
        self.check_usable()
        with self.lock:
            self.renew_reader()
            self.requests.trim(self.now_ms())
            self.table.maintain()
        self.slim()

    def slim(self) -> None:
        """Give back the memory that large checkpoints have left: in a pause of writing, and now and then.

        Raises Closed, Forked, StoreDamaged.
        """
        self.check_usable()
        with self.lock, self.counting():
            if not self.table.swollen():
                return
            self.renew_reader()
            self.table.slim()
        give_back()

    def prepare(self) -> None:
        """Make the next journal segment while there is time, so that a full disk is met early.

        Writers go on meanwhile.  Called by one thread.  Raises DiskFull, JournalFailed.
        """
        journal = self._journal
        if journal is None or not journal.wants_spare():
            return
        with self.counting():
            segment = journal.make_spare()
            with self.lock:
                journal.adopt(segment)


def _go_down(frames: int) -> None:
    """Raise RecursionError where so many calls within each other are too many: before anything is written."""
    if frames:
        _go_down(frames - 1)
