"""The two background threads: they sync and checkpoint writes automatically, and survive failures."""

from __future__ import annotations

import queue
import threading
from pathlib import Path

import pytest

from crdtsync.errors import JournalFailed, TableFailed
from crdtsync.storage.background import BUSY_INTERVALS, Background
from crdtsync.storage.table import lmdb_kv
from tests.storage.helpers import add, bucket_of, check_invariants, increment, open_store, publish, pull, rows_of
from tests.system.integration.waiting import until


def test_writes_become_durable_and_reach_the_table(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=0.05)
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: store.buckets.synced_clock("default") == {0: 1})
    until(lambda: bucket_of(store).rows == 1)
    background.stop()
    background.stop()
    store.close()


@pytest.mark.parametrize("durability", ["group", "each"])
def test_received_rows_become_durable_and_the_flusher_then_rests(tmp_path: Path, durability: str) -> None:
    peer, store = open_store(seed=2), open_store(tmp_path / "s", checkpoint_interval=3600.0, durability=durability)
    publish(peer, store)
    background = Background(store)
    background.start()
    for number in range(5):
        peer.transact("default", lambda txn, number=number: add(txn, "s", number))
        pull(store, peer)
        until(lambda: store.buckets.synced_clock("default") == peer.buckets.clock("default"))
    until(lambda: not store.wal.is_polled and not store.wal.appended.up)
    background.stop()
    store.close()
    peer.close()


def test_a_local_write_does_not_wait_as_received_rows_do(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.storage.background.RECEIVED_INTERVAL", 3600.0)
    peer, store = open_store(seed=2), open_store(tmp_path / "s", checkpoint_interval=3600.0)
    publish(peer, store)

    def receive(element: int) -> None:
        peer.transact("default", lambda txn: add(txn, "s", element))
        pull(store, peer)

    receive(1)
    background = Background(store)
    background.start()
    until(lambda: store.wal.synced_record == store.wal.last_record)
    receive(2)
    assert store.wal.is_polled and not store.wal.appended.up
    store.transact("default", lambda txn: add(txn, "s", 3))
    until(lambda: store.wal.synced_record == store.wal.last_record)
    background.stop()
    store.close()
    peer.close()


def test_memory_is_released_when_writes_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_kv, "LARGE_COMMIT", 100)
    store = open_store(tmp_path / "s", checkpoint_interval=0.05)
    store.transact("default", lambda txn: [add(txn, "s", number) for number in range(101)])
    rows = rows_of(store)
    store.checkpoint()
    assert store.core.table.has_excess_memory() and rows_of(store) == rows  # reading opens a snapshot
    background = Background(store)
    background.start()
    until(lambda: not store.core.table.has_excess_memory())
    assert rows_of(store) == rows
    background.stop()
    store.close()


@pytest.mark.parametrize("large_commit", [10_000, 0])
def test_many_threads_write_read_and_digest_while_checkpoints_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, large_commit: int
) -> None:
    monkeypatch.setattr(lmdb_kv, "LARGE_COMMIT", large_commit)
    store = open_store(tmp_path / "s", checkpoint_interval=0.01, segment_bytes=1 << 18, dirty_bytes_max=1 << 20)
    background, errors = Background(store), []
    background.start()

    def work(number: int) -> None:
        try:
            for turn in range(150):
                store.transact("default", lambda txn, turn=turn: [add(txn, f"s{number}", turn), increment(txn, "c")])
                bucket_of(store).scan(b"s%d\0" % number)
                if turn % 10 == 0:
                    store.buckets.digest()
                    store.wal.wait_durable(store.wal.last_record)
                    store.trim_memory()
                    assert store.core.table.used() > 0
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    background.stop()
    assert not errors
    assert len(rows_of(store)) == 601
    assert store.buckets.clock("default") == {0: 1200}
    check_invariants(store)
    store.close()


def test_failed_checkpoint_is_retried(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=0.01)
    commit, failures = store.core.table.commit, []

    def refuse(changes: object) -> None:
        failures.append(1)
        store.core.table.commit = commit  # type: ignore[method-assign]
        raise TableFailed("no")

    store.core.table.commit = refuse  # type: ignore[method-assign]
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: bucket_of(store).rows == 1)
    assert failures and store.counters["table_failed"] == 1
    background.stop()
    store.close()


def test_backup_expires_on_time_while_checkpoints_fail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The backup may be pinning the pages that the checkpoints need."""
    monkeypatch.setattr("crdtsync.storage.background.MAINTAIN", 0.0)
    store = open_store(tmp_path / "s", checkpoint_interval=0.01, backup_time_max=0.1)
    cut, commit = store.backups.snapshot(), store.core.table.commit

    def refuse(changes: object) -> None:
        raise TableFailed("no")

    store.core.table.commit = refuse  # type: ignore[method-assign]
    store.transact("default", lambda txn: add(txn, "s", 1))
    background = Background(store)
    background.start()
    until(lambda: cut.closed)
    assert store.counters["table_failed"] > 0
    background.stop()
    store.core.table.commit = commit  # type: ignore[method-assign]
    store.close()


def test_unexpected_error_is_counted_and_the_thread_survives(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=0.01)
    checkpoint = store.checkpoint

    def broken() -> bool:
        store.checkpoint = checkpoint  # type: ignore[method-assign]
        raise ZeroDivisionError

    store.checkpoint = broken  # type: ignore[method-assign]
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: bucket_of(store).rows == 1)
    assert store.counters["background_failed"] == 1
    background.stop()
    store.close()


def test_failed_wal_rejects_writes_and_stop_still_works(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=60)
    background = Background(store)
    background.start()
    with store.lock:
        store.wal.journal.fail(OSError(5, "Input/output error"))
    store.wal.appended.set()
    until(lambda: store.counters["journal_failed"] > 0)
    try:
        store.transact("default", lambda txn: add(txn, "s", 1))
        raise AssertionError("the write was accepted")
    except JournalFailed:
        pass
    background.stop()
    store.close()


def test_durability_os_syncs_with_checkpoints_only(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="os", checkpoint_interval=0.05)
    cuts = []
    store.wal.journal.sync_point, cut = lambda: cuts.append(1) or cut(), store.wal.journal.sync_point  # type: ignore[method-assign,func-returns-value]
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: store.buckets.synced_clock("default") == {0: 1})
    background.stop()
    assert not cuts
    store.close()


@pytest.mark.parametrize(("durability", "intervals"), [("group", BUSY_INTERVALS), ("os", 1)])
def test_checkpoints_are_rarer_while_large_deltas_are_read(
    monkeypatch: pytest.MonkeyPatch, durability: str, intervals: int
) -> None:
    now = 0.0
    monkeypatch.setattr("crdtsync.storage.background.monotonic", lambda: now)
    monkeypatch.setattr("crdtsync.storage.background.POLL_INTERVAL", 0.0)
    store, peer = open_store(durability=durability, checkpoint_interval=1.0, slice_rows=1), open_store(seed=2)
    publish(store, peer)
    background, times = Background(store), []
    monkeypatch.setattr(store, "checkpoint", lambda: times.append(now) or True)
    store.transact("default", lambda txn: add(txn, "s", 0))
    pull(peer, store)
    store.transact("default", lambda txn: [add(txn, "s", number) for number in range(100)])
    pull(peer, store)
    while now < BUSY_INTERVALS + 2:
        now += 1
        background._checkpoint()
    assert times == list(range(intervals, BUSY_INTERVALS + 3))
    store.close()
    peer.close()


def test_next_segment_is_preallocated_while_writes_continue(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=60, segment_bytes=1 << 14)
    background = Background(store)
    background.start()
    for number in range(300):
        store.transact("default", lambda txn, number=number: add(txn, "s", "x" * 300 + str(number)))
    until(lambda: store.wal.synced_record == store.wal.last_record and not store.wal.journal.wants_spare())
    background.stop()
    store.abandon()
    assert (tmp_path / "s" / "journal" / "spare").exists() is False
    store = open_store(tmp_path / "s", segment_bytes=1 << 14)
    assert len(rows_of(store)) == 300
    store.close()


def test_a_burst_gets_the_next_segment_before_the_current_one_is_half_full() -> None:
    store = open_store(segment_bytes=1 << 14)
    journal = store.wal.journal

    def begin_segment() -> None:
        store.transact("default", lambda txn: add(txn, "s", store.wal.last_record))
        journal.roll()

    begin_segment()
    assert not journal.wants_spare()
    begin_segment()
    assert journal.wants_spare()
    store.checkpoint()
    assert not journal.wants_spare()
    store.close()


def test_unneeded_spare_segment_is_discarded() -> None:
    store = open_store()
    spare = store.wal.journal.make_spare()
    store.wal.journal.prepare()
    store.wal.journal.adopt(spare)
    assert "spare" not in store.core.disk.list()
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.close()
    early = open_store()
    early.wal.journal.adopt(early.wal.journal.make_spare())
    assert not early.wal.journal.wants_spare() and "spare" not in early.core.disk.list()
    early.close()


def test_wait_durable_returns_even_while_another_sync_is_running(tmp_path: Path) -> None:
    """Under load some sync is always running, so waiting for a moment without one would starve the waiter."""
    store = open_store(tmp_path)
    store.transact("default", lambda txn: increment(txn, "c"))
    record, waiting = store.wal.last_record, threading.Event()
    wait = store.core.changed.wait

    def recording_wait(timeout: float | None = None) -> bool:
        waiting.set()
        return wait(timeout)

    store.core.changed.wait = recording_wait  # type: ignore[method-assign]
    with store.lock:
        store.core.writer.syncing = True  # simulate a sync that lasts as long as the test needs
    waiter = threading.Thread(target=store.wal.wait_durable, args=(record,))
    waiter.start()
    assert waiting.wait(20)
    with store.lock:
        store.wal.journal.settle(store.wal.journal.sync_point())
        store.core.changed.notify_all()
    waiter.join(20)
    assert not waiter.is_alive()
    with store.lock:
        store.core.writer.syncing = False
        store.core.changed.notify_all()
    store.close()


@pytest.mark.parametrize("next_syncer", [1, 2])
def test_checkpoint_waits_for_the_running_sync_but_not_for_later_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, next_syncer: int
) -> None:
    """The running sync may be using the segments to delete. Waiting for later ones could starve the checkpoint."""
    store = open_store(tmp_path)
    (first,) = store.wal.journal.sync_point().segments
    while store.wal.journal.sync_point().segments == [first]:
        store.transact("default", lambda txn: add(txn, "s", f"{store.wal.last_record:0400}"))
    store.flush()
    steps, wait = queue.SimpleQueue[str](), store.core.changed.wait
    monkeypatch.setattr(store.core.changed, "wait", lambda: (steps.put("waits"), wait()))

    def set_syncer(thread: int) -> None:
        with store.lock:
            store.core.writer.syncing, store.wal.syncer = bool(thread), thread
            store.core.changed.notify_all()

    set_syncer(1)
    threading.Thread(target=lambda: (store.checkpoint(), steps.put("done")), daemon=True).start()
    assert steps.get(timeout=60) == "waits"
    set_syncer(1)  # a spurious wakeup
    assert steps.get(timeout=60) == "waits"
    first.sync()  # the segment is still open
    assert first in store.wal.journal._full  # and is closed with the WAL if Ctrl-C ends the wait
    with store.lock:
        store.wal.sync_ended()
        set_syncer(next_syncer)
    assert steps.get(timeout=60) == "done"
    assert first.name not in store.core.disk.list()
    set_syncer(0)
    store.close()


def test_sync_is_retried_after_an_unexpected_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The retry must not depend on another write."""
    monkeypatch.setattr("crdtsync.storage.background.PAUSE", 0.0)
    store = open_store(tmp_path / "s", checkpoint_interval=3600.0)
    flush = store.flush

    def broken() -> None:
        store.flush = flush  # type: ignore[method-assign]
        raise MemoryError

    store.flush = broken  # type: ignore[method-assign, assignment]
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: store.wal.synced_record == store.wal.last_record, 30.0)
    background.stop()
    store.close()
