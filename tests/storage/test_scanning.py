"""Long transfers: resumable, with any sender, over crashes, whole or not at all."""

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
    check_inner,
    increment,
    lacking,
    live_meaning,
    on_seams,
    open_store,
    publish,
    pull,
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
        parts = lacking(server, "default", t0, PART, NO_BOUND) or []
        target, floor = server.buckets.clock("default"), server.buckets.floor("default")
    reader.installer.finish("default", [reader.applier.decode("default", p) for p in parts], target, floor, 0)


def test_a_scan_gives_every_row_once_and_never_cuts_a_counter() -> None:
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
def test_scans_survive_crashes_writes_and_another_sender(seed: int, empty: bool) -> None:
    rng = random.Random(seed)
    first, second = server_with(60, 1), open_store(seed=2, name="s2")
    publish(second)
    pull(second, first)
    seam = MemoryDisk(), MemoryMap()
    reader = on_seams(*seam, seed=50 + seed, name="r", checkpoint_bytes=rng.choice([1, 1 << 20]))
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
            reader = on_seams(*seam, seed=rng.randrange(10**6), name="r")
            assert reader.staging.progress("default") == (t0, after)
        batch(first, rng)
        if not after:
            break
        if rng.random() < 0.3:
            pull(second, first)
    assert len(rows_of(reader)) == (0 if empty else 5), "nothing of it is visible before its end"
    finish(reader, first, t0)
    assert reader.staging.progress("default") is None
    if not empty:
        pull(first, reader)
    assert reader.buckets.clock("default") == first.buckets.clock("default")
    assert bucket_of(reader).digest() == bucket_of(first).digest() == live_meaning(reader)
    check_inner(reader)
    while any(bucket.state == 2 for bucket in reader.core.numbered.values()):
        reader.checkpoint()
    reader.abandon()
    reader = on_seams(*seam, seed=77, name="r")
    assert bucket_of(reader).digest() == bucket_of(first).digest()
    check_inner(reader)


def test_a_scan_that_was_complete_is_finished_by_the_next_start() -> None:
    for empty in (True, False):
        server, seam = server_with(30), (MemoryDisk(), MemoryMap())
        reader = on_seams(*seam, seed=4, name="r")
        publish(reader)
        if not empty:
            reader.transact("default", lambda txn: add(txn, "mine", 1))
        part, after = server.deltas.scan("default", b"", PART)
        reader.staging.add("default", server.buckets.clock("default"), reader.applier.decode("default", part), after)
        reader.installer._install = lambda hidden, reader=reader: reader.abandon()  # type: ignore[assignment,method-assign]
        finish(reader, server, server.buckets.clock("default"))
        reader = on_seams(*seam, seed=5, name="r")
        assert reader.staging.progress("default") is None
        assert covers(reader.buckets.clock("default"), server.buckets.clock("default"))
        assert len(rows_of(reader)) == len(rows_of(server)) + (not empty)
        check_inner(reader)


def test_a_second_attempt_to_finish_takes_in_what_became_of_rows_that_only_the_bucket_has(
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
    check_inner(reader)


def test_a_scan_with_events_that_were_lost_is_dropped() -> None:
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


def test_a_new_scan_replaces_an_old_one_and_drop_forgets() -> None:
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


class Guarded(dict[int, Any]):
    """The buckets of a store by number, which must not be looked through without its lock: writers add to them."""

    def __init__(self, store: Store) -> None:
        super().__init__(store.core.numbered)
        self.held = store.lock._is_owned  # type: ignore[attr-defined]

    def values(self) -> Any:
        assert self.held()
        return super().values()


def test_the_hidden_bucket_is_looked_for_under_the_lock() -> None:
    """Buckets that other threads make, or a checkpoint removes, meanwhile ended the search with an exception."""
    server, reader = server_with(10), open_store(seed=4, name="r")
    publish(reader)
    reader.transact("default", lambda txn: add(txn, "mine", 1))
    reader.core.numbered = Guarded(reader)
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


def staged_but_for_its_end() -> tuple[Store, Store, dict[int, int]]:
    """A server, a reader that has staged a scan of it, and the clock of that; the server has written since."""
    server, reader = server_with(40), open_store(seed=2, name="r", slice_rows=10)
    publish(reader)
    part, cursor = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")
    reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    server.transact("default", lambda txn: [add(txn, "t", n) for n in range(40)])
    return server, reader, t0


def test_what_takes_a_place_is_not_told_as_synced_before_it_has_it_on_the_disk() -> None:
    """Parts of it may be synced earlier; a power cut would bring back what was there before."""
    server, reader, t0 = staged_but_for_its_end()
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
    """A sync that waits in its middle."""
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
    """A checkpoint that waits before it is written."""
    commit = reader.core.table.commit

    def slow(changes: Any) -> None:
        patch.setattr(reader.core.table, "commit", commit)
        wait()
        commit(changes)

    patch.setattr(reader.core.table, "commit", slow)
    return reader.checkpoint


@pytest.mark.parametrize("way", [by_sync, by_checkpoint])
def test_a_sync_that_began_before_a_change_of_places_does_not_make_it_durable(
    way: Callable[[Store, Callable[[], None], pytest.MonkeyPatch], Callable[[], object]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """What it has covered is a scan without its end: a power cut would leave the old bucket."""
    server, reader, t0 = staged_but_for_its_end()
    begun, go_on = threading.Event(), threading.Event()
    slices = reader.staging._slices

    def wait() -> None:
        begun.set()
        go_on.wait(10.0)

    sync = way(reader, wait, monkeypatch)
    thread = threading.Thread(target=sync)

    def synced_meanwhile(rows: list[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
        thread.start()
        assert begun.wait(10.0)
        yield from slices(rows)

    reader.staging._slices = synced_meanwhile  # type: ignore[method-assign, assignment]
    finish(reader, server, t0)
    go_on.set()
    thread.join()
    told = reader.buckets.synced_clock("default")
    reader.flush()
    assert (told, reader.buckets.synced_clock("default")) == ({}, server.buckets.clock("default"))


def test_damage_in_a_part_that_was_staged_in_part_begins_the_scan_anew() -> None:
    """A power cut left some slices of it; it comes again, over a row that has been damaged since."""
    seam = MemoryDisk(), MemoryMap()
    server, reader = server_with(40), on_seams(*seam, seed=2, name="r", slice_rows=10)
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
    reader = on_seams(*seam, seed=3, name="r")
    with pytest.raises(RowDamaged):
        reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    assert reader.staging.progress("default") is None
    reader.staging.add("default", t0, reader.applier.decode("default", part), cursor)
    finish(reader, server, t0)
    assert reader.buckets.clock("default") == t0


def test_a_table_grows_while_a_long_transfer_is_followed_up(tmp_path: Path) -> None:
    """Over a slow link that may take hours, and writers cannot wait for it."""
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
