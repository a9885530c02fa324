"""Threads that wait for the disk: their queue, the flusher beside them, and how their records are written."""

from __future__ import annotations

import errno
import signal
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from crdtsync import kernels
from crdtsync.errors import JournalFailed
from crdtsync.kernels import write_zeros
from crdtsync.storage.background import Background
from crdtsync.storage.table.kv import MemoryMap
from tests.platforms.marks import needs
from tests.storage.helpers import add, open_store, open_store_on, state_of
from tests.storage.interrupting import Interrupted
from tests.storage.test_runs import counter
from tests.storage.test_wal_sync import SlowDisk
from tests.system.integration.waiting import until


class HeldSync:
    """A queue whose first sync, of record 1, lasts until `finish`. Every sync covers the records up to `last`."""

    def __init__(self, pool: ThreadPoolExecutor, last: int) -> None:
        self.tail = kernels.WalTail(last + 1, 0, 0)
        self.queue, self.last, self.syncs = kernels.SyncQueue(self.tail), last, [1]
        begun, self._end = threading.Event(), threading.Event()

        def first(record: int) -> None:
            begun.set()
            self._end.wait(60)
            self.tail.synced = max(self.tail.synced, record)

        self._first = pool.submit(self.queue.wait, 1, first)
        assert begun.wait(60)

    def sync(self, record: int) -> None:
        self.syncs.append(record)
        self.tail.synced = self.last

    def finish(self) -> None:
        self._end.set()
        self._first.result(60)


@pytest.mark.parametrize("threads", [2, 20])
def test_threads_that_arrive_during_a_sync_share_the_next(threads: int) -> None:
    with ThreadPoolExecutor(threads + 1) as pool:
        held = HeldSync(pool, threads + 1)
        waits = [pool.submit(held.queue.wait, 2 + number, held.sync) for number in range(threads)]
        until(lambda: len(held.queue) == threads)
        assert not any(wait.done() for wait in waits)
        held.finish()
        for wait in waits:
            wait.result(60)
    assert len(held.syncs) == 2 and len(held.queue) == 0


def test_a_failed_sync_is_raised_in_every_waiting_thread() -> None:
    def refuse(record: int) -> None:
        raise JournalFailed("no")

    with ThreadPoolExecutor(13) as pool:
        held = HeldSync(pool, 2)
        waits = [pool.submit(held.queue.wait, 2, refuse) for _ in range(12)]
        until(lambda: len(held.queue) == 12)
        held.finish()
        assert all(isinstance(wait.exception(60), JournalFailed) for wait in waits)


@needs("signals")
def test_an_interrupted_thread_leaves_the_queue() -> None:
    main, handled = threading.get_ident(), threading.Event()

    def handle(*_: object) -> None:
        if not handled.is_set():
            handled.set()
            raise Interrupted

    def interrupt() -> Future[None]:
        until(lambda: len(held.queue) == 1)
        behind = pool.submit(held.queue.wait, 3, held.sync)
        until(lambda: len(held.queue) == 2)
        while not handled.wait(0.01):  # a signal just before the thread sleeps would not wake it
            signal.pthread_kill(main, signal.SIGUSR1)
        return behind

    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with ThreadPoolExecutor(3) as pool:
            held = HeldSync(pool, 3)
            interrupting = pool.submit(interrupt)
            with pytest.raises(Interrupted):
                held.queue.wait(2, held.sync)
            assert len(held.queue) == 1
            held.finish()
            interrupting.result(60).result(60)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert held.syncs == [1, 3]


def test_a_thread_can_wait_again_during_its_own_sync() -> None:
    """A signal handler does this."""
    tail = kernels.WalTail(3, 0, 0)
    queue = kernels.SyncQueue(tail)
    queue.wait(1, lambda _: queue.wait(2, lambda record: setattr(tail, "synced", record)))
    assert tail.synced == 2


def test_a_thread_can_wait_during_its_own_sync_while_another_has_the_turn() -> None:
    """The other thread waits for that sync, so a signal handler that calls `sync()` must not queue behind it."""
    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 1))
    wal, record, changed = store.wal, store.wal.last_record, store.core.changed
    other = threading.Thread(target=wal.wait_durable, args=[record], daemon=True)

    def handler() -> None:
        disk.meanwhile = lambda: None
        with mock.patch.object(changed, "wait", wraps=changed.wait) as waited:
            other.start()
            until(lambda: waited.called)
        wal.wait_durable(record)
        assert wal.synced_record == record

    disk.meanwhile = handler
    store.flush()
    other.join(60)
    assert not other.is_alive()
    store.close()


def test_every_write_of_many_threads_is_on_disk_when_its_wait_returns() -> None:
    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap(), segment_bytes=1 << 14)
    disk.meanwhile = lambda: time.sleep(0)

    def work(thread: int) -> None:
        for turn in range(25):
            item = f"<{thread}:{turn}>"
            store.transact("default", lambda txn, item=item: add(txn, "s", item))
            store.wal.wait_durable(store.wal.last_record)
            assert any(item.encode() in content for content in list(disk.durable.values())), item

    with ThreadPoolExecutor(24) as pool:
        list(pool.map(work, range(24)))
    store.close()


def test_records_after_a_sync_survive_a_kill_however_they_are_written(tmp_path: Path) -> None:
    """The first few bypass the mapping. Later ones, and the steps of a run, go through it."""
    for writes in (1, 2, 3, 20):
        store = open_store(tmp_path / str(writes), journal_mapped=True)
        handle = counter(store)[0]
        for _ in range(2):
            store.wal.wait_durable(store.wal.last_record)
            for number in range(writes):
                store.transact("default", lambda txn, number=number: add(txn, "s", number))
                for _ in range(writes):
                    handle.increment()
        state = state_of(store)
        store.abandon()
        store = open_store(tmp_path / str(writes))
        assert state_of(store) == state
        store.close()


def test_flusher_is_needed_unless_writers_have_synced_and_written_again() -> None:
    store = open_store(segment_bytes=1 << 14)
    wal = store.wal

    def write(item: Any) -> int:
        store.transact("default", lambda txn: add(txn, "s", item))
        return wal.last_record

    first, second = write(1), write(2)
    assert not wal.writers_synced(first)
    wal.wait_durable(second)
    assert wal.writers_synced(first) and not wal.writers_synced(second)
    while not wal.journal.wants_spare():
        write(wal.last_record)
    assert not wal.writers_synced(first)
    store.close()


def test_flusher_syncs_a_write_that_follows_synced_ones(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=3600.0)
    background = Background(store)
    background.start()
    for number in range(50):
        store.wal.wait_durable(store.wal.last_record)
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
    until(lambda: store.wal.synced_record == store.wal.last_record)
    background.stop()
    assert store.counters["checkpoints"] <= 1  # the one at open
    store.close()


@pytest.mark.parametrize("size", [0, 1, 1 << 16, (1 << 17) + 5])
def test_write_zeros(tmp_path: Path, size: int) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"x" * (size + 3))
    with path.open("r+b") as file:
        write_zeros(file.fileno(), size)
    assert path.read_bytes() == bytes(size) + b"xxx"
    with path.open("rb") as file, pytest.raises(OSError) as raised:
        write_zeros(file.fileno(), 1)
    assert raised.value.errno == (errno.EACCES if sys.platform == "win32" else errno.EBADF)
