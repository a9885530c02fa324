"""Snapshot transfers are atomic, and can resume from any sender and after a crash."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from crdtsync.clocks.vector import covers, join
from crdtsync.errors import BadTransfer, Overloaded, RowDamaged
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    batch,
    bucket_of,
    check_invariants,
    delta_chunks,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    recomputed_digest,
    remove,
    reset,
    rows_of,
    set_register,
)


def server_with(rows: int, seed: int = 1) -> Store:
    store = open_store(seed=seed, name=f"s{seed}")
    publish(store)
    store.transact("default", lambda txn: [add(txn, "s", n) for n in range(rows)])
    for _ in range(5):
        store.identity.new_actor()
        store.transact("default", lambda txn: increment(txn, "c"))
    return store


def finish(reader: Store, server: Store, t0: dict[int, int]) -> None:
    with server.lock:
        parts = delta_chunks(server, "default", t0, PART, NO_BOUND) or []
        target, floor = server.buckets.clock("default"), server.buckets.floor("default")
    reader.installer.finish("default", [reader.applier.decode("default", p) for p in parts], target, floor, 0)


def test_scan_returns_every_row_once_and_never_splits_a_counter() -> None:
    server = server_with(40)
    for size in (1, 60, 500, PART):
        rows, after, cursors = [], b"", []
        while True:
            part, after = server.deltas.scan("default", after, size)
            got = server.applier.decode("default", part).local(server.core.actors.index)
            rows += got
            cells = [key for key, _ in got if key.startswith(b"c\0p")]
            assert len(cells) in (0, 5)
            if not after:
                break
            cursors.append(after)
        assert dict(rows) == rows_of(server) and len(rows) == len(rows_of(server))
        assert cursors == sorted(set(cursors))
    assert server.wal.synced_record == server.wal.last_record


@pytest.mark.parametrize("empty", [True, False])
@pytest.mark.parametrize("seed", range(6))
def test_transfer_survives_crashes_writes_and_a_change_of_sender(seed: int, empty: bool) -> None:
    rng = random.Random(seed)
    first, second = server_with(60, 1), open_store(seed=2, name="s2")
    publish(second)
    pull(second, first)
    seam = MemoryDisk(), MemoryMap()
    reader = open_store_on(*seam, seed=50 + seed, name="r", checkpoint_bytes=rng.choice([1, 1 << 20]))
    publish(reader)
    if not empty:
        reader.transact("default", lambda txn: [add(txn, "mine", n) for n in range(5)])
    t0, after = first.buckets.clock("default"), b""
    while True:
        server = rng.choice([first, second])
        assert covers(server.buckets.clock("default"), t0)
        part, after = server.deltas.scan("default", after, 300)
        reader.staging.add("default", t0, reader.applier.decode("default", part), after)
        assert reader.staging.progress("default") == (t0, after)
        if rng.random() < 0.3:
            reader.abandon()
            reader = open_store_on(*seam, seed=rng.randrange(10**6), name="r")
            assert reader.staging.progress("default") == (t0, after)
        batch(first, rng)
        if not after:
            break
        if rng.random() < 0.3:
            pull(second, first)
    assert len(rows_of(reader)) == (0 if empty else 5), "the snapshot is invisible until it is installed"
    finish(reader, first, t0)
    assert reader.staging.progress("default") is None
    if not empty:
        pull(first, reader)
    assert reader.buckets.clock("default") == first.buckets.clock("default")
    assert bucket_of(reader).digest() == bucket_of(first).digest() == recomputed_digest(reader)
    check_invariants(reader)
    while any(bucket.state == 2 for bucket in reader.core.numbered.values()):
        reader.checkpoint()
    reader.abandon()
    reader = open_store_on(*seam, seed=77, name="r")
    assert bucket_of(reader).digest() == bucket_of(first).digest()
    check_invariants(reader)


def test_recovery_installs_a_completely_staged_snapshot() -> None:
    for empty in (True, False):
        server, seam = server_with(30), (MemoryDisk(), MemoryMap())
        reader = open_store_on(*seam, seed=4, name="r")
        publish(reader)
        if not empty:
            reader.transact("default", lambda txn: add(txn, "mine", 1))
        part, after = server.deltas.scan("default", b"", PART)
        reader.staging.add("default", server.buckets.clock("default"), reader.applier.decode("default", part), after)
        reader.installer._install = lambda hidden, reader=reader: reader.abandon()  # type: ignore[assignment,method-assign]
        finish(reader, server, server.buckets.clock("default"))
        reader = open_store_on(*seam, seed=5, name="r")
        assert reader.staging.progress("default") is None
        assert covers(reader.buckets.clock("default"), server.buckets.clock("default"))
        assert len(rows_of(reader)) == len(rows_of(server)) + (not empty)
        check_invariants(reader)


def test_retried_install_applies_changes_to_rows_that_only_the_bucket_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def cut_off(hidden: Bucket) -> None:
        raise InterruptedError

    server, reader = server_with(10), open_store(seed=4, name="r")
    publish(reader)
    part, after = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")
    reader.staging.add("default", t0, reader.applier.decode("default", part), after)
    reader.transact("default", lambda txn: increment(txn, "mine"))
    pull(server, reader)
    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        patch.setattr(reader.installer, "_install", cut_off)
        finish(reader, server, join(t0, reader.buckets.clock("default")))
    server.transact("default", lambda txn: reset(txn, "mine"))
    finish(reader, server, join(t0, reader.buckets.clock("default")))
    assert covers(reader.buckets.clock("default"), server.buckets.clock("default"))
    assert bucket_of(reader).digest() == bucket_of(server).digest()
    check_invariants(reader)


def test_snapshot_with_lost_events_is_dropped() -> None:
    server = server_with(10)
    reader = open_store(seed=4, name="r")
    publish(reader)
    t0 = server.buckets.clock("default")
    server.transact("default", lambda txn: add(txn, "late", 1))
    part, after = server.deltas.scan("default", b"", PART)
    reader.staging.add("default", t0, reader.applier.decode("default", part), after)
    with pytest.raises(BadTransfer, match="lost"):
        reader.installer.finish("default", [], t0, {}, 0)
    assert reader.staging.progress("default") is None
    assert reader.buckets.is_empty()


def test_new_snapshot_replaces_a_staged_one_and_drop_discards_it() -> None:
    server, reader = server_with(10), open_store(seed=4, name="r")
    publish(reader)
    part, _ = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")
    reader.staging.add("default", t0, reader.applier.decode("default", part), b"x")
    server.transact("default", lambda txn: add(txn, "late", 1))
    later = server.buckets.clock("default")
    reader.staging.add("default", later, None, b"y")
    assert reader.staging.progress("default") == (later, b"y")
    assert reader.staging.names() == ["default"] and reader.buckets.names() == []
    reader.staging.drop("default")
    assert reader.staging.progress("default") is None and reader.staging.names() == []
    reader.staging.drop("default")
    while reader.checkpoint():
        pass
    assert not [bucket for bucket in reader.core.numbered.values() if bucket.state]
    assert reader.buckets.is_empty()


class LockCheckedBuckets(dict[int, Any]):
    """A store's buckets by number. Asserts that iteration holds the lock, since writers add entries."""

    def __init__(self, store: Store) -> None:
        super().__init__(store.core.numbered)
        self.held = store.lock._is_owned  # type: ignore[attr-defined]

    def values(self) -> Any:
        assert self.held()
        return super().values()


def test_hidden_bucket_lookup_holds_the_lock() -> None:
    """Otherwise a bucket created by another thread, or removed by a checkpoint, would make the iteration raise."""
    server, reader = server_with(10), open_store(seed=4, name="r")
    publish(reader)
    reader.transact("default", lambda txn: add(txn, "mine", 1))
    reader.core.numbered = LockCheckedBuckets(reader)
    clock = server.buckets.clock("default")
    for end in (reader.installer.finish, reader.installer.replace):
        part, after = server.deltas.scan("default", b"", PART)
        reader.staging.add("default", clock, reader.applier.decode("default", part), after)
        if end == reader.installer.finish:
            reader.installer.finish("default", [], clock, {}, 0)
        else:
            reader.resync.begin("default")
            reader.installer.replace("default", [], clock, {}, 0, clock)
        assert reader.buckets.clock("default").items() >= clock.items()


def staged_snapshot() -> tuple[Store, Store, dict[int, int]]:
    """Return a server, a reader with its snapshot staged, and the snapshot's version vector. The server is ahead."""
    server, reader = server_with(40), open_store(seed=2, name="r", slice_rows=10)
    publish(reader)
    part, cursor = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")
    reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    server.transact("default", lambda txn: [add(txn, "t", n) for n in range(40)])
    return server, reader, t0


def test_installed_snapshot_is_not_reported_as_synced_until_it_is_durable() -> None:
    """Some of it may be synced earlier, but a power cut would still bring back the old bucket."""
    server, reader, t0 = staged_snapshot()
    slices = reader.staging._slices

    def synced_between(rows: list[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
        for some in slices(rows):
            reader.flush()
            yield some

    reader.staging._slices = synced_between  # type: ignore[method-assign, assignment]
    finish(reader, server, t0)
    assert reader.buckets.clock("default") == server.buckets.clock("default")
    assert not reader.buckets.synced_clock("default")
    reader.flush()
    assert reader.buckets.synced_clock("default") == reader.buckets.clock("default")


def by_sync(reader: Store, wait: Callable[[], None], patch: pytest.MonkeyPatch) -> Callable[[], object]:
    """Return a sync function that calls `wait` midway."""
    cut = reader.wal.journal.sync_point

    def slow() -> object:
        found = cut()
        sync = found.sync
        patch.setattr(found, "sync", lambda: (wait(), sync()))
        patch.setattr(reader.wal.journal, "sync_point", cut)
        return found

    patch.setattr(reader.wal.journal, "sync_point", slow)
    return reader.flush


def by_checkpoint(reader: Store, wait: Callable[[], None], patch: pytest.MonkeyPatch) -> Callable[[], object]:
    """Return a checkpoint function that calls `wait` before it commits."""
    commit = reader.core.table.commit

    def slow(changes: Any) -> None:
        patch.setattr(reader.core.table, "commit", commit)
        wait()
        commit(changes)

    patch.setattr(reader.core.table, "commit", slow)
    return reader.checkpoint


@pytest.mark.parametrize("way", [by_sync, by_checkpoint])
def test_sync_started_before_the_bucket_swap_does_not_make_it_durable(
    way: Callable[[Store, Callable[[], None], pytest.MonkeyPatch], Callable[[], object]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That sync covers only an unfinished snapshot, so a power cut would bring back the old bucket."""
    server, reader, t0 = staged_snapshot()
    begun, resume = threading.Event(), threading.Event()
    slices = reader.staging._slices

    def wait() -> None:
        begun.set()
        resume.wait(10.0)

    sync = way(reader, wait, monkeypatch)
    thread = threading.Thread(target=sync)

    def synced_meanwhile(rows: list[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
        thread.start()
        assert begun.wait(10.0)
        yield from slices(rows)

    reader.staging._slices = synced_meanwhile  # type: ignore[method-assign, assignment]
    finish(reader, server, t0)
    resume.set()
    thread.join()
    reported = reader.buckets.synced_clock("default")
    reader.flush()
    assert (reported, reader.buckets.synced_clock("default")) == ({}, server.buckets.clock("default"))


def test_corruption_in_a_partly_staged_chunk_restarts_the_transfer() -> None:
    """A power cut leaves some slices of a chunk. The chunk is resent, over a row that has since been corrupted."""
    seam = MemoryDisk(), MemoryMap()
    server, reader = server_with(40), open_store_on(*seam, seed=2, name="r", slice_rows=10)
    publish(reader)
    part, cursor = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")

    def cut() -> None:
        raise InterruptedError

    reader.core.let_others_in = cut  # type: ignore[method-assign]
    with pytest.raises(InterruptedError):
        reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    reader.checkpoint()
    reader.abandon()
    rows = seam[1].database("rows")
    key = next(iter(rows))
    rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])
    reader = open_store_on(*seam, seed=3, name="r")
    with pytest.raises(RowDamaged):
        reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    assert reader.staging.progress("default") is None
    reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    finish(reader, server, t0)
    assert reader.buckets.clock("default") == t0


@pytest.mark.long
def test_table_can_grow_while_a_catch_up_delta_is_streamed(tmp_path: Path) -> None:
    """Over a slow link the catch-up may take hours, and writers cannot wait for it."""
    store = open_store(tmp_path / "s", map_bytes=8 << 20)
    for number in range(3000):
        store.transact("default", lambda txn, number=number: set_register(txn, f"r{number}", "x" * 100))
    store.checkpoint()
    _, parts = store.deltas.stream("default", {}, 1000)
    next(parts)
    for turn in range(30):
        store.transact("default", lambda txn, turn=turn: set_register(txn, f"s{turn}", "x" * 500_000))
        store.checkpoint()
    with pytest.raises(Overloaded):
        list(parts)
    store.close()


def delete_and_collect(server: Store, reader: Store) -> None:
    """Delete an element and the counter of `server_with`, collect them on both stores, and leave the reader behind."""
    server.transact("default", lambda txn: (remove(txn, "s", 0), reset(txn, "c")))
    pull(reader, server)
    for store in (server, reader):
        assert store.gc.collect("default", server.buckets.clock("default"), 0).rows == 6
    server.transact("default", lambda txn: add(txn, "s", "later"))


@pytest.mark.parametrize("then", ["nothing", "a catch-up round", "a round and a crash", "a round and an upgrade"])
def test_rows_that_are_collected_while_their_snapshot_is_staged_stay_deleted(then: str) -> None:
    server, seam = server_with(3), (MemoryDisk(), MemoryMap())
    reader = open_store_on(*seam, seed=2, name="r")
    publish(reader)
    t0, (part, _) = server.buckets.clock("default"), server.deltas.scan("default", b"", PART)
    reader.staging.add("default", t0, reader.applier.decode("default", part), b"")
    delete_and_collect(server, reader)
    if then != "nothing":
        for part in delta_chunks(server, "default", t0, PART, NO_BOUND):
            reader.staging.add("default", t0, reader.applier.decode("default", part), b"")
        t0 = server.buckets.clock("default")
        reader.staging.advance("default", t0)
    if then == "a round and a crash":
        reader.abandon()
        reader = open_store_on(*seam, seed=3, name="r")
    elif then == "a round and an upgrade":
        hidden = reader.staging.hidden("default")
        assert hidden is not None and hidden.staged is not None
        hidden.staged.pop("origin", None)  # older releases do not record it
    finish(reader, server, t0)
    assert rows_of(reader).keys() == rows_of(server).keys()
    check_invariants(reader)


def test_rows_that_are_collected_while_their_page_is_staged_stay_deleted() -> None:
    server, reader = server_with(3), open_store(seed=2, name="r", transfer_bytes_max=1)
    publish(reader)
    for is_last in (False, True):
        for part in delta_chunks(server, "default", reader.buckets.clock("default"), PART, NO_BOUND):
            reader.spool.add("default", "s1", reader.applier.decode("default", part), ({}, {}, {}, {}, b""))
        if not is_last:
            delete_and_collect(server, reader)
    reader.spool.apply("default", "s1", [], server.buckets.clock("default"), server.buckets.floor("default"), 0)
    assert rows_of(reader).keys() == rows_of(server).keys()
