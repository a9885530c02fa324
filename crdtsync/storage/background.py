"""The two background threads of an open store: the flusher syncs the WAL, the checkpointer writes checkpoints."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from crdtsync.errors import Closed, CrdtsyncError, JournalFailed
from crdtsync.storage.store import Store
from crdtsync.support.clock import monotonic

log = logging.getLogger("crdtsync.storage")
POLL_INTERVAL = 0.1  # seconds between checks of the thresholds that start a checkpoint early
BUSY_POLL_INTERVAL = 0.01  # the same once a quarter of that size is dirty; lets other callers checkpoint in between
SHORT_INTERVAL = 0.002  # seconds of `flush_interval` that the flusher sleeps through without looking at the WAL
RECEIVED_INTERVAL = 0.02  # seconds that rows from peers may wait for a sync, while more of them keep arriving
# Multiple of `checkpoint_interval` that applies while peers are sent large deltas. A checkpoint moves the rows that
# they need next into the row table, where finding one costs ten times as much.
BUSY_INTERVALS = 5
PAUSE = 1.0  # seconds to wait after a failure
MAINTAIN = 60.0  # seconds between maintenance runs on the row table
FLUSH_BYTES = 1024 * 1024  # size of the unsynced writes at which they are synced without further delay


class Worker:
    """A thread that calls a function in a loop until stopped. A failure is counted, logged and retried."""

    def __init__(self, name: str, store: Store, step: Callable[[], None]) -> None:
        self.store, self.step = store, step
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name=f"crdtsync-{name}-{store.node}", daemon=True)

    def _run(self) -> None:
        while not self.stopping.is_set():
            try:
                self.step()
            except Closed:
                return
            except CrdtsyncError:  # counted and logged where it was raised
                self.stopping.wait(PAUSE)
            except Exception:
                self.store.counters["background_failed"] += 1
                log.exception("%s failed and will retry", self.thread.name)
                self.stopping.wait(PAUSE)


class Background:
    """The flusher and the checkpointer of one store."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._due_bytes = min(store.config.checkpoint_bytes, store.config.dirty_bytes_max // 2)
        self._flushed = self._maintained = 0.0
        self._checkpointed = monotonic()
        self._large_reads, self._busy_until = 0, 0.0
        self._writers_sync = False  # whether another thread synced the WAL during the flusher's last sleep
        self._flusher = Worker("flusher", store, self._flush)
        self._checkpointer = Worker("checkpointer", store, self._checkpoint)

    def start(self) -> None:
        """Start both threads."""
        self._flusher.thread.start()
        self._checkpointer.thread.start()

    def ended(self) -> list[str]:
        """Return the names of threads that have exited without being stopped."""
        workers = (self._flusher, self._checkpointer)
        return [w.thread.name for w in workers if not w.thread.is_alive() and not w.stopping.is_set()]

    def stop(self) -> None:
        """Stop both threads, waiting for work in progress to finish. Idempotent."""
        for worker in (self._flusher, self._checkpointer):
            worker.stopping.set()
        self.store.wal.appended.set()
        for worker in (self._flusher, self._checkpointer):
            if worker.thread.is_alive():
                worker.thread.join()

    def _flush(self) -> None:
        """Run one group commit: immediately after an idle period, else after batching writes for `flush_interval`."""
        store, config = self.store, self.store.config
        if config.flush_interval <= SHORT_INTERVAL:  # first, or a write would wake this thread only to let it sleep
            self._collect_writes()
        store.wal.appended.wait(RECEIVED_INTERVAL if store.wal.is_polled else None)
        self._collect_writes()
        # Polling may end only here, because the sync below covers the records that relied on it.
        store.wal.is_polled, store.wal.has_received = store.wal.has_received and config.durability != "each", False
        try:
            self._sync()
            store.wal.prepare()
        except JournalFailed:
            if not store.wal.failure():  # everything is synced; only the next segment could not be created
                raise
            self._flusher.stopping.wait()  # the WAL accepts no writes until the store is reopened
        except CrdtsyncError:  # no space for the next segment, or the store is closed; everything is synced
            if store.wal.is_out_of_room():
                store.wal.appended.set()  # try again after the pause, so that the node becomes ready without a write
            raise
        except Exception:
            store.wal.appended.set()  # retry the sync in the next round even if nothing else is written
            raise
        self._flushed = monotonic()

    def _sync(self) -> None:
        """Sync the WAL, unless that is left to checkpoints."""
        store, config = self.store, self.store.config
        # `appended` stays set after a quick sync, so another round follows. Only the last round of a series then notes
        # the synced position in the segment's header, which costs a page fault and a second page on disk.
        is_series = config.durability == "group" and config.flush_interval <= SHORT_INTERVAL and not store.wal.is_polled
        if is_series and store.wal.sync_quickly():
            return
        store.wal.appended.clear()
        if config.durability != "os":
            store.flush()

    def _collect_writes(self) -> None:
        """Sleep until `flush_interval` has passed since the last sync, or `FLUSH_BYTES` are unsynced."""
        wal, config = self.store.wal, self.store.config
        while not self._flusher.stopping.is_set():
            now = monotonic()
            left = self._flushed + config.flush_interval - now
            if left <= 0 or wal.unsynced_bytes() >= FLUSH_BYTES:
                return
            last, synced = wal.last_record, wal.synced_record
            longest = SHORT_INTERVAL / 2 if self._writers_sync else SHORT_INTERVAL  # to notice their syncs in time
            self._flusher.stopping.wait(left / 2 if left > longest else left)
            self._writers_sync = wal.synced_record > synced
            if wal.writers_synced(last):  # every unsynced write is younger than `now`
                self._flushed = now

    def _checkpoint(self) -> None:
        """Run maintenance, and checkpoint once per interval or when enough is dirty. When idle, release memory."""
        store, config = self.store, self.store.config
        poll = BUSY_POLL_INTERVAL if 4 * store.core.dirty >= self._due_bytes else POLL_INTERVAL
        self._checkpointer.stopping.wait(min(poll, config.checkpoint_interval))
        now = monotonic()
        # Maintenance comes first: it aborts expired backups, whose pinned pages could make the checkpoint fail.
        if now - self._maintained >= MAINTAIN:
            self._maintained = now
            store.maintain()
        if now - self._checkpointed >= self._interval(now) or store.core.dirty >= self._due_bytes:
            self._checkpointed = now
            if not store.checkpoint():
                store.trim_memory()

    def _interval(self, now: float) -> float:
        """Return the seconds between checkpoints. They never grow if only checkpoints make writes durable."""
        store, interval = self.store, self.store.config.checkpoint_interval
        if store.deltas.large_reads != self._large_reads and store.config.durability != "os":
            self._large_reads, self._busy_until = store.deltas.large_reads, now + BUSY_INTERVALS * interval
        return BUSY_INTERVALS * interval if now < self._busy_until else interval
