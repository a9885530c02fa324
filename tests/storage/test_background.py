"""The two threads: everything becomes durable and reaches the table without being asked; failures do not end them."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from crdtsync.errors import JournalFailed, TableFailed
from crdtsync.storage.background import Background
from crdtsync.storage.table import lmdb_kv
from tests.storage.helpers import add, bucket_of, check_inner, increment, open_store, rows_of


def wait_for(condition: Callable[[], bool], seconds: float = 20.0) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.005)


def test_writes_become_durable_and_reach_the_table(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=0.05)
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    wait_for(lambda: store.buckets.synced_clock("default") == {0: 1})
    wait_for(lambda: bucket_of(store).rows == 1)
    background.stop()
    background.stop()
    store.close()


def test_a_pause_of_writing_gives_memory_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_kv, "LARGE_COMMIT", 100)
    store = open_store(tmp_path / "s", checkpoint_interval=0.05)
    store.transact("default", lambda txn: [add(txn, "s", number) for number in range(101)])
    rows = rows_of(store)
    store.checkpoint()
    assert store.core.table.has_excess_memory() and rows_of(store) == rows  # which leaves a snapshot open
    background = Background(store)
    background.start()
    wait_for(lambda: not store.core.table.has_excess_memory())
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
    check_inner(store)
    store.close()


def test_a_failed_checkpoint_is_tried_again(tmp_path: Path) -> None:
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
    wait_for(lambda: bucket_of(store).rows == 1)
    assert failures and store.counters["table_failed"] == 1
    background.stop()
    store.close()


def test_a_backup_ends_in_time_while_checkpoints_fail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pages that it holds may be what they lack."""
    monkeypatch.setattr("crdtsync.storage.background.MAINTAIN", 0.0)
    store = open_store(tmp_path / "s", checkpoint_interval=0.01, backup_time_max=0.1)
    cut, commit = store.backups.snapshot(), store.core.table.commit

    def refuse(changes: object) -> None:
        raise TableFailed("no")

    store.core.table.commit = refuse  # type: ignore[method-assign]
    store.transact("default", lambda txn: add(txn, "s", 1))
    background = Background(store)
    background.start()
    wait_for(lambda: cut.closed)
    assert store.counters["table_failed"] > 0
    background.stop()
    store.core.table.commit = commit  # type: ignore[method-assign]
    store.close()


def test_an_unexpected_error_is_counted_and_the_thread_lives(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=0.01)
    checkpoint = store.checkpoint

    def broken() -> bool:
        store.checkpoint = checkpoint  # type: ignore[method-assign]
        raise ZeroDivisionError

    store.checkpoint = broken  # type: ignore[method-assign]
    background = Background(store)
    background.start()
    store.transact("default", lambda txn: add(txn, "s", 1))
    wait_for(lambda: bucket_of(store).rows == 1)
    assert store.counters["background_failed"] == 1
    background.stop()
    store.close()


def test_a_failed_journal_ends_syncing_and_stop_still_works(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=60)
    background = Background(store)
    background.start()
    with store.lock:
        store.wal.journal.fail(OSError(5, "Input/output error"))
    store.wal.appended.set()
    wait_for(lambda: store.counters["journal_failed"] > 0)
    try:
        store.transact("default", lambda txn: add(txn, "s", 1))
        raise AssertionError("a write was taken")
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
    wait_for(lambda: store.buckets.synced_clock("default") == {0: 1})
    background.stop()
    assert not cuts
    store.close()


def test_the_next_segment_is_made_while_writers_go_on(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=60, segment_bytes=1 << 14)
    background = Background(store)
    background.start()
    for number in range(300):
        store.transact("default", lambda txn, number=number: add(txn, "s", "x" * 300 + str(number)))
    wait_for(lambda: store.wal.synced_record == store.wal.last_record and not store.wal.journal.wants_spare())
    background.stop()
    store.abandon()
    assert (tmp_path / "s" / "journal" / "spare").exists() is False
    store = open_store(tmp_path / "s", segment_bytes=1 << 14)
    assert len(rows_of(store)) == 300
    store.close()


def test_a_spare_that_comes_too_late_is_let_go() -> None:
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


def test_who_waits_for_a_record_goes_on_when_it_is_durable_whatever_sync_runs_then(tmp_path: Path) -> None:
    """Under load another sync is always under way: whoever waited for a moment without one would starve."""
    store = open_store(tmp_path)
    store.transact("default", lambda txn: increment(txn, "c"))
    record, waiting = store.wal.last_record, threading.Event()
    wait = store.core.changed.wait

    def noted(timeout: float | None = None) -> bool:
        waiting.set()
        return wait(timeout)

    store.core.changed.wait = noted  # type: ignore[method-assign]
    with store.lock:
        store.core.writer.syncing = True  # a sync that goes on for as long as we like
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


def test_a_checkpoint_waits_for_the_sync_under_way_and_for_no_later_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That one may be at the segments that go.  Among many who sync, a moment without any did not come for long."""
    store = open_store(tmp_path)
    (first,) = store.wal.journal.sync_point().segments
    while store.wal.journal.sync_point().segments == [first]:
        store.transact("default", lambda txn: add(txn, "s", f"{store.wal.last_record:0400}"))
    store.flush()
    steps, wait = queue.SimpleQueue[str](), store.core.changed.wait
    monkeypatch.setattr(store.core.changed, "wait", lambda: (steps.put("waits"), wait()))

    def syncs(thread: int) -> None:
        with store.lock:
            store.core.writer.syncing, store.wal.syncer = bool(thread), thread
            store.core.changed.notify_all()

    syncs(1)
    threading.Thread(target=lambda: (store.checkpoint(), steps.put("done")), daemon=True).start()
    assert steps.get(timeout=60) == "waits"
    syncs(1)  # woken for something else
    assert steps.get(timeout=60) == "waits"
    first.sync()  # it is still open
    assert first in store.wal.journal._full  # and is closed with the journal, should ^C end the wait
    syncs(2)
    assert steps.get(timeout=60) == "done"
    assert first.name not in store.core.disk.list()
    syncs(0)
    store.close()


def test_a_sync_that_an_unexpected_error_has_ended_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though no other write calls for one."""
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
    wait_for(lambda: store.wal.synced_record == store.wal.last_record, 30.0)
    background.stop()
    store.close()
