"""The two background threads of an open store: the flusher syncs the WAL, the checkpointer writes checkpoints."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

from crdtsync.errors import Closed, CrdtsyncError, JournalFailed
from crdtsync.storage.store import Store

log = logging.getLogger("crdtsync.storage")
POLL_INTERVAL = 0.1  # seconds between checks of the thresholds that start a checkpoint early
BUSY_POLL_INTERVAL = 0.01  # the same once a quarter of that size is dirty; lets other callers checkpoint in between
PAUSE = 1.0  # seconds to wait after a failure
MAINTAIN = 60.0  # seconds between maintenance runs on the row table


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
        self._checkpointed = time.monotonic()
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
        store.wal.appended.wait()
        while not self._flusher.stopping.is_set():
            left = self._flushed + config.flush_interval - time.monotonic()
            if left <= 0 or store.wal.unsynced_bytes() >= config.flush_bytes:
                break
            now, last = time.monotonic(), store.wal.last_record
            self._flusher.stopping.wait(left / 2 if left > 0.001 else left)
            if store.wal.writers_synced(last):  # every unsynced write is younger than `now`
                self._flushed = now
        store.wal.appended.clear()
        try:
            if config.durability != "os":
                store.flush()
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
        self._flushed = time.monotonic()

    def _checkpoint(self) -> None:
        """Run maintenance, and checkpoint once per interval or when enough is dirty. When idle, release memory."""
        store, config = self.store, self.store.config
        poll = BUSY_POLL_INTERVAL if 4 * store.core.dirty >= self._due_bytes else POLL_INTERVAL
        self._checkpointer.stopping.wait(min(poll, config.checkpoint_interval))
        now = time.monotonic()
        # Maintenance comes first: it aborts expired backups, whose pinned pages could make the checkpoint fail.
        if now - self._maintained >= MAINTAIN:
            self._maintained = now
            store.maintain()
        if now - self._checkpointed >= config.checkpoint_interval or store.core.dirty >= self._due_bytes:
            self._checkpointed = now
            if not store.checkpoint():
                store.trim_memory()
