"""The write-ahead log of an open store: appending records atomically, and group commit.

`journal.Journal` owns the segments and their bytes. This module adds the locking. A sync runs without the store's
lock, one at a time, and every thread that waits for an earlier record shares it. `SyncQueue` decides which
of them runs it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from crdtsync.clocks.vector import Clock, join
from crdtsync.config import Config
from crdtsync.errors import Closed, CrdtsyncError
from crdtsync.kernels import LogState, Signal, SyncQueue, Writer
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.error_counter import ErrorCounter, log
from crdtsync.storage.util.forks import Forks, check_fork
from crdtsync.storage.util.timing import Timing
from crdtsync.storage.wal.disk import is_from_signal
from crdtsync.storage.wal.journal import Journal

Unsynced = list[tuple[Bucket, Clock]]  # for each bucket, the version vector entries that a sync will make durable


class WriteAheadLog(LogState):
    """Appends records and makes them durable. Unusable until `open`, and again after `close`."""

    _waiters: SyncQueue

    def __init__(
        self,
        config: Config,
        writer: Writer,
        changed: threading.Condition,
        appended: Signal,
        buckets: dict[int, Bucket],
        errors: ErrorCounter,
        notify: Callable[[Bucket, Sequence[bytes], bool], None],
    ) -> None:
        self._config, self._writer, self._changed, self._buckets = config, writer, changed, buckets
        self._errors, self._notify = errors, notify
        self.lock: Any = writer.lock
        self.appended = appended  # set by a record to wake the flusher, which clears it before its last sync
        self.has_received = False  # set by a small record from a peer, and cleared by the flusher
        self.is_polled = False  # whether the flusher will soon sync unasked, so that such a record need not wake it
        self.sync_times = Timing()
        self.syncer = 0  # id of the thread whose sync is running
        self.syncs_ended = 0  # changes when that sync succeeds while a thread waits on `changed`
        self._generation = Forks.generation
        self._journal: Journal | None = None
        self._synced_under_lock = 0  # the last record that `sync_under_lock` has made durable
        self._synced_at_close = 0  # the last record that was durable when the log was closed

    def open(self, journal: Journal) -> None:
        """Start appending to `journal`, once recovery has replayed the older segments."""
        self._journal, self._waiters = journal, SyncQueue(journal.tail)
        self._writer.tail = journal.tail

    def close(self, checkpointed: bool, node: str) -> None:
        """Sync what the last checkpoint does not cover, and close. Call under the lock, with no sync running."""
        journal, self._journal = self._journal, None
        if journal is None:
            return
        try:
            if not checkpointed or journal.synced < journal.last:  # others may have written since the checkpoint
                journal.sync_point().sync()
            self._synced_at_close = journal.last
        except (OSError, CrdtsyncError) as error:
            log.error("%s: closing with a write-ahead log that may not be on disk: %s", node, error)
            self._synced_at_close = journal.synced
        journal.close()

    def abandon(self) -> None:
        """Close without syncing."""
        journal, self._journal = self._journal, None
        if journal is not None:
            journal.close()

    @property
    def is_open(self) -> bool:
        """False after `close`, and in a forked child."""
        return self._journal is not None and self._generation == Forks.generation

    def check_usable(self) -> None:
        """Raise Forked or Closed. Call this before taking the lock, on which a forked child could block forever."""
        if self._generation != Forks.generation:
            check_fork(self._generation)
        if self._journal is None:
            raise Closed("The store is closed.")

    @property
    def journal(self) -> Journal:
        """The open journal. Raises Closed."""
        if self._journal is None:
            raise Closed("The store is closed.")
        return self._journal

    @property
    def last_record(self) -> int:
        """Number of the last record."""
        return self.journal.last

    @property
    def synced_record(self) -> int:
        """Number of the last record that is known to be durable."""
        return self.journal.synced

    def failure(self) -> str:
        """Return why the log refuses further records, or "" while it works."""
        return "" if self._journal is None else self._journal.failed

    def unsynced_bytes(self) -> int:
        """Return roughly how many bytes the next sync has to write."""
        return 0 if self._journal is None else self._journal.unsynced_bytes()

    def writers_synced(self, record: int) -> bool:
        """Return whether the flusher can keep sleeping: writers have synced `record` themselves and are still writing.

        Its sync would only delay theirs. It is needed once they stop, and to create the next segment.
        """
        journal = self.journal
        return record <= journal.synced and record < journal.last and not journal.wants_spare()

    def flush(self, record: int | None = None) -> None:
        """Return once all records up to `record` (default: all so far) are durable.

        Raises JournalFailed, Closed, Forked.
        """
        self.check_usable()
        writer = self._writer
        unsynced: Unsynced = []
        running = False
        try:
            with self.lock:
                last = self.journal.last if record is None else record
                nested = writer.syncing and self.syncer == threading.get_ident()  # a signal handler writes mid-sync
                # Waiting until no sync runs would starve: under load there is always another one.
                while writer.syncing and not nested and self.journal.synced < last:
                    self._changed.wait()
                journal = self.journal
                if journal.synced >= last and not journal.failed:
                    if record is None:
                        journal.note_synced()
                    return
                with self._errors:
                    point = journal.sync_point()
                unsynced = [(bucket, bucket.unsynced) for bucket in self._buckets.values() if bucket.unsynced]
                for bucket, _ in unsynced:
                    bucket.unsynced = {}
                self.syncer = threading.get_ident()
                running = writer.syncing = True
            began = time.perf_counter()
            point.sync()
            with self.lock:  # one critical section, so a waiter sees the end of the sync together with its effects
                running = writer.syncing = False
                self.syncer = 0  # at once: after Ctrl-C below, another thread's sync would be taken for this one
                journal.settle(point)
                self.sync_ended(nested)
                writer.syncing = nested
                self.syncer = threading.get_ident() if nested else 0
                for bucket, entries in unsynced:
                    bucket.synced = join(bucket.synced, entries)  # a checkpoint may have advanced it meanwhile
                self.sync_times.add(time.perf_counter() - began)
                if record is None:
                    journal.note_synced()
        except BaseException as failure:  # includes Ctrl-C, at any line or while waiting for the lock
            if not unsynced and not running:
                raise
            interrupt: BaseException | None = None
            while True:
                try:
                    error = self.sync_failed(failure, unsynced, running)
                    break
                except BaseException as raised:  # Ctrl-C or out of memory; giving up would block the waiters forever
                    interrupt = raised
            raise error if interrupt is None else interrupt  # noqa: B904  # its cause is already set

    def sync_ended(self, nested: bool = False) -> None:
        """Wake the threads that wait for a sync, which has succeeded. Call under the lock."""
        self.syncs_ended += not nested
        self._writer.syncing = False
        self._changed.notify_all()
        # The next record stores the synced position. If none follows, the flusher runs once more and stores it. Doing
        # that here would dirty a second page for each sync of a thread that writes and waits.
        if not self.appended.up or self._config.durability == "os":
            self.journal.note_synced()

    def sync_failed(self, failure: BaseException, unsynced: Unsynced, running: bool = True) -> BaseException:
        """Clean up after a failed sync. Return the error to raise: JournalFailed for a disk error, else `failure`.

        `unsynced` is what the sync would have made durable. `running` is false if the next sync may have begun. If
        this method is interrupted, call it again.
        """
        with self.lock:
            error = failure
            if isinstance(failure, OSError) and not is_from_signal(failure):
                journal = self._journal
                error = Closed("The store is closed.") if journal is None else journal.fail(failure)
                error.__cause__ = failure
            for bucket, entries in unsynced:  # leave them to the next sync
                bucket.unsynced = join(bucket.unsynced, entries)
            self._changed.notify_all()
            # A repeated call may find another thread's sync running, except after a disk error, which no sync follows.
            if running and (error is not failure or self.syncer == threading.get_ident()):
                self._writer.syncing = False
                self.syncer = 0
            if isinstance(error, CrdtsyncError):
                try:
                    self._errors.count(error)
                except BaseException as raised:  # logging may fail on every retry: its file can be on the same disk
                    return raised
            return error

    def wait_durable(self, record: int) -> None:
        """Return once `record` is durable. Waiting threads share one sync. Raises JournalFailed, Closed."""
        try:
            if self.journal.tail.synced < record and self._synced_under_lock < record:
                if self.lock._is_owned():
                    self.sync_under_lock()
                elif self.syncer == threading.get_ident():  # a signal handler: the queue waits for the interrupted sync
                    self.flush(record)
                else:
                    self._waiters.wait(record, self._sync)
        except Closed:
            if record > self._synced_at_close:
                raise

    def _sync(self, record: int) -> None:
        if not self._writer.sync():
            self.flush(record)

    def sync_quickly(self) -> bool:
        """Sync in compiled code. Return False if all is synced, or if it takes `flush`. Raises JournalFailed."""
        tail = self.journal.tail
        return tail.synced < tail.next - 1 and self._writer.sync()

    def sync_under_lock(self) -> None:
        """Make all records durable without releasing the store's lock. Raises JournalFailed.

        Waiting for another thread's sync would release the lock. The bookkeeping is left to the next ordinary sync,
        because the caller may be a signal handler that interrupted it (see `Core.check_not_reentrant`).
        """
        with self._errors:
            try:
                last = self.journal.last
                self.journal.sync_point().sync()
                self._synced_under_lock = last
            except OSError as error:
                raise self.journal.fail(error) from error

    def is_out_of_room(self) -> bool:
        """Return whether writes are being refused because the disk has no room for the next segment."""
        journal = self._journal
        return journal is not None and journal.out_of_room

    def prepare(self) -> None:
        """Create the next segment ahead of time, so that a full disk is noticed early.

        Does not block writers. Only one thread may call this. Raises DiskFull, JournalFailed.
        """
        journal = self._journal
        if journal is None or not journal.wants_spare():
            return
        with self._errors:
            segment = journal.make_spare()
            with self.lock:
                journal.adopt(segment)
