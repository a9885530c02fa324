"""Long operations hold the lock in bounded slices so that writers can run, while readers see a consistent state."""

from __future__ import annotations

import random
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from crdtsync.clocks.vector import covers, join
from crdtsync.rows.packed import Row
from crdtsync.storage import view
from crdtsync.storage.bucket import is_beyond
from crdtsync.storage.core import COPIED_SLICES
from crdtsync.storage.store import Store
from crdtsync.storage.sync import delta_reader
from crdtsync.storage.table.encoding import ROWS, physical
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.util.timeslice import SORT_SLICE, sort_by_key
from crdtsync.storage.view import View
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    bucket_of,
    check_invariants,
    element,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    random_op,
    recomputed_digest,
    remove,
    rows_of,
    set_register,
)

SLICE = 10
TIMEOUT = 30  # seconds until a writer waiting for the lock counts as blocked


@pytest.fixture(autouse=True)
def small_deltas_need_a_view(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the few rows of these tests be read in slices, even from a memtable."""
    monkeypatch.setattr(delta_reader, "MEMTABLE_GAIN", 1)


def in_thread(run: Any) -> None:
    """Call `run` on another thread and wait for it to finish."""
    thread = threading.Thread(target=run)
    thread.start()
    thread.join(TIMEOUT)
    assert not thread.is_alive(), "a writer is blocked until the operation ends"


def staged(*mine: int, seam: tuple[MemoryDisk, MemoryMap] | None = None) -> tuple[Store, Store]:
    """Return a server with 100 elements, and a reader with the elements `mine` and the server's snapshot staged."""
    server = open_store(seed=1, name="s")
    reader = open_store_on(*(seam or (MemoryDisk(), MemoryMap())), seed=2, name="r", slice_rows=SLICE)
    publish(server, reader)
    for start in range(0, 100, 20):
        server.transact("default", lambda txn, start=start: [add(txn, "s", start + n) for n in range(20)])  # type: ignore[misc]
    if mine:
        reader.transact("default", lambda txn: [add(txn, "s", n) for n in mine])
    part, after = server.deltas.scan("default", b"", PART)
    reader.staging.add("default", server.buckets.clock("default"), reader.applier.decode("default", part), after)
    return server, reader


def fill_half(store: Store, name: str) -> None:
    """Add 100 elements and remove 50 of them."""
    store.transact("default", lambda txn: [add(txn, name, n) for n in range(100)])
    store.transact("default", lambda txn: [remove(txn, name, n) for n in range(50)])


def finish(reader: Store, server: Store) -> None:
    reader.installer.finish("default", [], server.buckets.clock("default"), server.buckets.floor("default"), 0)


@pytest.mark.parametrize("mine", [(), (1, 2, 1000)], ids=["empty", "not empty"])
def test_writers_run_between_the_slices_of_a_snapshot_install(
    monkeypatch: pytest.MonkeyPatch, mine: tuple[int, ...]
) -> None:
    server, reader = staged(*mine)
    before, expected, seen = reader.buckets.clock("default"), set(rows_of(reader)), []

    def write() -> None:
        number = 5 + 20 * len(seen)  # some elements that the server has, and some new ones
        seen.append(set(rows_of(reader)))
        reader.transact("default", lambda txn: [add(txn, "s", number), increment(txn, "c")])
        if len(seen) % 3 == 0:
            reader.transact("default", lambda txn: remove(txn, "s", number))

    monkeypatch.setattr(reader.core, "let_others_in", lambda: in_thread(write))
    notified: set[bytes] = set()
    reader.core.on_change.append(lambda bucket, keys, local: notified.update(keys))
    finish(reader, server)
    counted = 100 // SLICE  # slices of staged rows
    assert len(seen) >= counted, "the lock is released between slices"
    own = {element("s", 5 + 20 * n) for n in range(len(seen))}
    cell = {key for key in rows_of(reader) if key.startswith(b"c\0")}
    if mine:  # the snapshot stays invisible at least while the existing rows are merged in
        assert all(rows <= expected | own | cell for rows in seen[:counted])
    assert set(rows_of(reader)) == expected | own | cell | set(rows_of(server))
    assert covers(reader.buckets.clock("default"), join(before, server.buckets.clock("default")))
    assert notified >= set(rows_of(server)) - expected, "listeners are notified of every new row"
    assert bucket_of(reader).notified_clock is None
    check_invariants(reader)
    pull(server, reader)
    assert bucket_of(server).digest() == bucket_of(reader).digest() == recomputed_digest(server)


def test_snapshot_chunks_are_staged_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    server, reader = staged()
    turns = []
    monkeypatch.setattr(reader.core, "let_others_in", lambda: turns.append(reader.staging.progress("default")))
    reader.staging.drop("default")
    part, _ = server.deltas.scan("default", b"", PART)
    t0 = server.buckets.clock("default")
    reader.staging.add("default", t0, reader.applier.decode("default", part), b"on")
    assert len(turns) == 100 // (COPIED_SLICES * SLICE) > 1
    # A crash here resumes from before the chunk. b"" would mean that the snapshot is complete.
    assert all(turn == (t0, b"\0") for turn in turns)
    assert server.deltas.scan("default", b"\0", PART)[0] == part
    assert reader.staging.progress("default") == (t0, b"on")


def test_notified_version_vector_lags_until_listeners_are_notified(monkeypatch: pytest.MonkeyPatch) -> None:
    server, reader = staged(1000)
    before, lag = reader.buckets.clock("default"), []

    def look() -> None:
        if reader.buckets.clock("default") != before:
            lag.append(reader.buckets.notified_clock("default"))

    monkeypatch.setattr(reader.core, "let_others_in", look)
    reader.core.on_change.append(lambda bucket, keys, local: None)
    finish(reader, server)
    assert lag and all(clock == before for clock in lag)  # a watcher's token must not cover unreported changes
    assert reader.buckets.notified_clock("default") == reader.buckets.clock("default")


@pytest.mark.parametrize("checkpoints", [0, 1, 2])
def test_delta_is_read_from_one_state_while_writes_continue(monkeypatch: pytest.MonkeyPatch, checkpoints: int) -> None:
    server, reader = open_store(seed=1, slice_rows=SLICE), open_store(seed=2, name="r")
    publish(server, reader)
    for turn in range(3):
        fill_half(server, f"s{turn}")
        if turn < checkpoints:
            server.checkpoint()
    before, digest_before = server.buckets.clock("default"), recomputed_digest(server)
    read = View.rows_beyond

    def slow(self: View, clock: dict[int, int]) -> Iterator[list[Row]]:
        for rows in read(self, clock):
            in_thread(lambda: server.transact("default", lambda txn: [remove(txn, "s1", 70), add(txn, "late", 1)]))
            in_thread(server.checkpoint)
            yield rows

    monkeypatch.setattr(view, "SLICE", 50)
    monkeypatch.setattr(view, "MEMTABLE_SLICE", 50)
    monkeypatch.setattr(View, "rows_beyond", slow)
    answer = server.deltas.read("default", {}, 500, NO_BOUND)
    assert answer is not None
    assert answer.target == before != server.buckets.clock("default")
    assert len(answer.parts) > 3
    parts = [reader.applier.decode("default", part) for part in answer.parts]
    assert all(part.beyond(answer.target) < 0 for part in parts)
    reader.applier.apply("default", parts, answer.target, answer.floor, answer.stamp_floor)
    assert bucket_of(reader).digest() == digest_before
    check_invariants(reader)


def test_sliced_delta_is_read_from_the_state_of_its_first_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    server = open_store(seed=1, slice_rows=SLICE)
    publish(server, open_store(seed=2, name="r"))
    fill_half(server, "s")
    monkeypatch.setattr(view, "SLICE", 50)
    monkeypatch.setattr(view, "MEMTABLE_SLICE", 50)
    before, unsliced = server.buckets.clock("default"), server.deltas.read("default", {}, 500, NO_BOUND)
    turns, count = server.deltas.read_sliced("default", {}, 500, NO_BOUND), 0
    try:
        while True:
            next(turns)
            count += 1
            server.transact("default", lambda txn, count=count: [remove(txn, "s", count), add(txn, "late", count)])  # type: ignore[misc]
            server.checkpoint()
    except StopIteration as end:
        answer = end.value
    assert count > 3 and answer.target == before != server.buckets.clock("default")
    assert unsliced is not None and answer.parts == unsliced.parts


def test_abandoned_delta_read_releases_its_snapshot(tmp_path: Path) -> None:
    server = open_store(tmp_path / "server", slice_rows=1)
    for number in range(20):
        server.transact("default", lambda txn, number=number: add(txn, "set", number))  # type: ignore[misc]
    server.checkpoint()
    server.deltas.read("default", {}, PART, NO_BOUND)  # opens the store's own long-lived snapshot
    held = server.core.table._open_snapshots  # type: ignore[attr-defined]
    turns = server.deltas.read_sliced("default", {}, PART, NO_BOUND)
    next(turns)
    assert server.core.table._open_snapshots == held + 1  # type: ignore[attr-defined]
    turns.close()
    assert server.core.table._open_snapshots == held  # type: ignore[attr-defined]
    server.close()


@pytest.mark.parametrize("on_disk", [False, True])
def test_delta_read_through_a_view_matches_a_full_scan(tmp_path: Path, on_disk: bool) -> None:
    server = open_store(tmp_path / "server" if on_disk else None, slice_rows=1)
    publish(server, open_store(seed=2, name="r"))
    rng, clocks = random.Random(5), list[dict[int, int]]()
    for turn in range(4):
        clocks.append(server.buckets.clock("default"))
        for _ in range(30):
            item = rng.choice(("x", "x" * 480, "x" * 600)) + str(rng.randrange(9))  # some keys are too long for LMDB
            server.transact("default", lambda txn, item=item: [random_op(rng, txn), add(txn, "set", item)])  # type: ignore[misc]
        if turn < 3:
            server.checkpoint()
    bucket = bucket_of(server)
    for clock in clocks:
        by_index = server.core.actors.to_indexes(clock)
        answer = server.deltas.read("default", clock, PART, NO_BOUND)
        assert answer is not None
        found = [
            row
            for part in answer.parts
            for row in server.applier.decode("default", part).local(server.core.actors.index)
        ]
        assert found == [row for row in rows_of(server).items() if is_beyond(row[1], by_index)] and len(found) > 20
    # Otherwise the reads above would not have used a View.
    assert bucket.small_delta(server.core.actors.to_indexes(clocks[-1]), 8, NO_BOUND) is None
    server.close()


def damage(store: Store, number: int, key: bytes) -> None:
    """Flip a bit of a row in the table."""
    store.checkpoint()
    rows = store.core.table.database(ROWS)  # type: ignore[attr-defined]
    at = physical(number, key)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))


def test_store_opens_with_a_corrupt_row_in_an_interrupted_snapshot_install(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    seam = MemoryDisk(), MemoryMap()
    server, reader = staged(1, 1000, seam=seam)
    before = rows_of(reader)
    hidden = next(bucket for bucket in reader.core.numbered.values() if bucket.staged is not None)

    def crash() -> None:
        damage(reader, hidden.number, element("s", 99))
        reader.abandon()
        raise KeyboardInterrupt  # simulates a crash between slices

    monkeypatch.setattr(reader.core, "let_others_in", crash)
    with pytest.raises(KeyboardInterrupt):
        finish(reader, server)
    reader = open_store_on(*seam, seed=3, name="r", slice_rows=SLICE)
    assert reader.counters["scans_dropped"] == 1 and "must be sent again" in caplog.text
    assert reader.staging.progress("default") is None
    assert rows_of(reader) == before, "the dropped snapshot is invisible"
    check_invariants(reader)
    pull(reader, server)
    assert len(rows_of(reader)) == 101
    check_invariants(reader)


def test_hidden_bucket_without_a_staging_record_is_dropped() -> None:
    seam = MemoryDisk(), MemoryMap()
    reader = open_store_on(*seam, seed=2, name="r")
    reader.buckets.add(reader.buckets.new("default", 1))
    reader.abandon()
    reader = open_store_on(*seam, seed=3, name="r")
    while reader.checkpoint():
        pass
    assert not reader.core.numbered


LARGE = 200  # rows of 0.2 MB


@pytest.fixture(scope="module", params=[1, 500])
def large(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Store]:
    """Yield a store of large rows that reads its event log either under the lock or from a View."""
    settings = {"segment_bytes": 1 << 24, "map_bytes": 1 << 28, "cache_bytes_max": 1, "slice_rows": request.param}
    store = open_store(tmp_path_factory.mktemp("large"), **settings)
    for number in range(LARGE):
        store.transact("default", partial(set_register, name=f"r{number:03}", value=b"x" * 200_000))
    store.checkpoint()
    yield store
    store.close()


def read_parts(store: Store) -> int:
    part, after = store.deltas.scan("default", b"", PART)
    count = part.count
    while after:
        part, after = store.deltas.scan("default", after, PART)
        count += part.count
    return count


def read_backup(store: Store, known: dict[int, int]) -> int:
    cut = store.backups.snapshot()
    try:
        return sum(1 for _ in (cut.rows_beyond(cut.buckets[0], known) if known else cut.rows(cut.buckets[0])))
    finally:
        cut.close()


def read_too_much(store: Store, known: dict[int, int]) -> int:
    return LARGE if store.deltas.read("default", known, PART, PART) is None else 0


@pytest.mark.parametrize(
    "read",
    [
        lambda store, known: sum(1 for _ in bucket_of(store).all_rows()),
        lambda store, known: read_parts(store),
        lambda store, known: read_backup(store, {}),
        lambda store, known: read_backup(store, known),
        lambda store, known: sum(part.count for part in store.deltas.stream("default", {}, PART)[1]),
        lambda store, known: sum(part.count for part in store.deltas.stream("default", known, PART)[1]),
        lambda store, known: read_too_much(store, {}),
        lambda store, known: read_too_much(store, known),
    ],
    ids=["all", "scan", "backup", "backup by log", "changes", "changes by log", "answer", "answer by log"],
)
@pytest.mark.long
def test_reading_large_rows_uses_bounded_memory(large: Store, read: Callable[[Store, dict[int, int]], int]) -> None:
    known = dict.fromkeys(large.buckets.clock("default"), 1)
    tracemalloc.start()
    try:
        count = read(large, known)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert count in (LARGE, LARGE - 1)  # `known` covers the first row
    assert peak < 30_000_000 < 200_000 * LARGE


def test_sliced_sort_matches_sorted() -> None:
    items = [b"%d" % ((n * 7919) % 50_021) for n in range(5 * SORT_SLICE)]
    assert sort_by_key(items) == sorted(items)
    assert sort_by_key([(item, None) for item in items]) == [(item, None) for item in sorted(items)]
    assert sort_by_key([]) == []
