"""The deletion log and change feed scans: a reader either sees every change or gets TokenTooOld."""

from __future__ import annotations

import random
from typing import Any

import pytest

from crdtsync.errors import TokenTooOld
from crdtsync.kernels import row_dead
from crdtsync.rows.keys import object_prefix
from crdtsync.storage.feed import changes
from crdtsync.storage.feed.changes import LogScan, read_objects
from crdtsync.storage.feed.deletion_log import STATE
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import DELETIONS, LOG, META
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import NOW, PART, add, batch, open_store, open_store_on, publish, pull, rows_of, set_register

BUCKET = "default"


def changed_heads(store: Store, after: dict[int, int]) -> set[bytes]:
    with store.lock:
        scan, heads = LogScan(store, BUCKET, b"", False, after, 1000), set[bytes]()
        while not scan.done:
            scan.fill()
            if scan.found:
                heads.update(head for head, _, _ in scan.found)
                scan.advance(len(scan.found))
        assert scan.position() == store.buckets.clock(BUCKET)
    return heads


def collect(store: Store) -> None:
    store.gc.collect(BUCKET, store.buckets.clock(BUCKET), 1 << 63)


def write_delete_collect(store: Store, *names: str) -> dict[int, int]:
    """Write, delete and garbage-collect registers. Return the version vector from before the deletion."""
    store.transact(BUCKET, lambda txn: [set_register(txn, name, 1) for name in names])
    before = store.buckets.clock(BUCKET)
    store.transact(BUCKET, lambda txn: [set_register(txn, name, None, delete=True) for name in names])
    collect(store)
    return before


@pytest.mark.parametrize("seed", range(12))
def test_mirror_that_follows_the_feed_converges(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The reader stops at any point and switches members, amid writes, GC, checkpoints and crashes."""
    monkeypatch.setattr(changes, "WINDOW", 3)
    rng, seams = random.Random(seed), [(MemoryDisk(), MemoryMap()) for _ in range(2)]
    stores = [open_store_on(*seams[at], seed=at, name=f"n{at}") for at in range(2)]
    publish(*stores)
    mirror: dict[bytes, int] = {}  # object -> number of live rows
    position: dict[int, int] = {}

    def follow(store: Store, steps: int) -> dict[int, int]:
        scan = LogScan(store, BUCKET, b"", False, position, 4)
        for _ in range(steps):
            if not scan.done and not scan.found:
                scan.fill()
            if scan.found:
                head = scan.found[0][0]
                ((rows, _, complete),) = read_objects(store, BUCKET, [head], 100)
                assert complete and rows == [row for row in rows_of(store).items() if row[0].startswith(head)]
                mirror[head] = sum(not row_dead(image) for _, image in rows)
                scan.advance(1)
            if rng.random() < 0.1:
                store.checkpoint()
        return scan.position()

    def exchange() -> None:
        pull(stores[0], stores[1])
        pull(stores[1], stores[0])

    for step in range(150):
        at, choice = rng.randrange(2), rng.random()
        if choice < 0.55:
            batch(stores[at], rng)
        elif choice < 0.7:
            exchange()
            collect(stores[at])
        elif choice < 0.75:
            stores[at].abandon()
            stores[at] = open_store_on(*seams[at], seed=100 + step, name=f"n{at}")
        else:
            exchange()
            position = follow(stores[at], rng.randrange(8))
    exchange()
    assert follow(stores[0], 2000) == stores[0].buckets.clock(BUCKET)
    expected: dict[bytes, int] = {}
    for key, image in rows_of(stores[0]).items():
        if not row_dead(image):
            expected[object_prefix(key)] = expected.get(object_prefix(key), 0) + 1
    assert {head: count for head, count in mirror.items() if count} == expected
    assert stores[0].buckets.floor(BUCKET)


def test_entries_expire_with_time_and_leave_the_table() -> None:
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table, feed_retention=100.0)
    first = write_delete_collect(store, "a")
    store.core.now_ms = lambda: NOW + 60_000
    second = write_delete_collect(store, "b")
    store.checkpoint()
    assert changed_heads(store, first) == {b"a\0l", b"b\0l"} and rows_of(store) == {}
    store.core.now_ms = lambda: NOW + 101_000
    collect(store)
    with pytest.raises(TokenTooOld):
        changed_heads(store, first)
    assert changed_heads(store, second) == {b"b\0l"}
    store.checkpoint()
    assert len(table.database(DELETIONS)) == 1 and not store.checkpointer.is_dirty()


def test_size_limit_drops_the_oldest_entries_across_a_restart() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, feed_bytes_max=1000)
    clocks = [write_delete_collect(store, f"key{number}") for number in range(100)]
    store.close()
    store = open_store_on(disk, table, feed_bytes_max=1000)
    assert 900 < store.core.deletions.bytes <= 1000 and len(table.database(DELETIONS)) < 20
    assert len(changed_heads(store, clocks[-10])) == 10
    with pytest.raises(TokenTooOld):
        changed_heads(store, clocks[-30])


def test_scan_fails_when_its_entries_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "WINDOW", 1)
    store = open_store(feed_retention=1.0)
    scan = LogScan(store, BUCKET, b"", False, write_delete_collect(store, "a", "b"), 10)
    scan.fill()
    scan.advance(1)
    store.core.now_ms = lambda: NOW + 2000
    collect(store)
    with pytest.raises(TokenTooOld):
        scan.fill()


@pytest.mark.parametrize("way", ["delta", "snapshot", "resync"])
@pytest.mark.parametrize("crash", [False, True])
def test_member_that_never_held_the_tombstone_rejects_an_older_token(way: str, crash: bool) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    member, late = open_store(seed=2, name="member"), open_store_on(disk, table, name="late")
    publish(member, late)
    member.transact(BUCKET, lambda txn: add(txn, "s", 1))
    if way == "resync":
        pull(late, member)
        late.resync.begin(BUCKET)
    before = write_delete_collect(member, "gone")
    versions: Any = (member.buckets.clock(BUCKET), member.buckets.floor(BUCKET), member.buckets.stamp_floor(BUCKET))
    staged = late.applier.decode(BUCKET, member.deltas.scan(BUCKET, b"", PART)[0])
    if way == "delta":
        pull(late, member)
    elif way == "snapshot":
        late.staging.add(BUCKET, versions[0], staged, b"")
        late.installer.finish(BUCKET, [], *versions)
    else:
        late.installer.replace(BUCKET, [staged], *versions, versions[0])
    if crash:
        late.abandon()
        late = open_store_on(disk, table, seed=5, name="late")
    with pytest.raises(TokenTooOld):
        changed_heads(late, before)
    assert changed_heads(late, versions[0]) == set()


@pytest.mark.parametrize("crash", [False, True])
def test_snapshot_from_two_members_rejects_a_token_older_than_either_horizon(crash: bool) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    first, late = open_store(seed=2, name="first"), open_store_on(disk, table, name="late")
    publish(first, late)
    first.transact(BUCKET, lambda txn: add(txn, "s", 1))
    before = write_delete_collect(first, "gone")
    clock, staged = first.buckets.clock(BUCKET), late.applier.decode(BUCKET, first.deltas.scan(BUCKET, b"", PART)[0])
    late.staging.add(BUCKET, clock, staged, b"", first.buckets.floor(BUCKET))
    if crash:
        late.flush()
        late.abandon()
        late = open_store_on(disk, table, seed=5, name="late")
    late.installer.finish(BUCKET, [], clock, {}, 0)  # from a member that has collected nothing
    with pytest.raises(TokenTooOld):
        changed_heads(late, before)
    assert changed_heads(late, clock) == set()


def test_snapshot_transfer_keeps_the_deletion_log() -> None:
    member, store = open_store(seed=2, name="member"), open_store()
    publish(member, store)
    before = write_delete_collect(store, "gone")
    pull(member, store)
    member.transact(BUCKET, lambda txn: add(txn, "s", 1))
    store.staging.add(
        BUCKET,
        member.buckets.clock(BUCKET),
        store.applier.decode(BUCKET, member.deltas.scan(BUCKET, b"", PART)[0]),
        b"",
    )
    store.installer.finish(
        BUCKET, [], member.buckets.clock(BUCKET), member.buckets.floor(BUCKET), member.buckets.stamp_floor(BUCKET)
    )
    assert changed_heads(store, before) == {b"gone\0l", b"s\0o"}


def test_resync_that_discards_writes_rejects_tokens_that_cover_them() -> None:
    member, store = open_store(seed=2, name="member"), open_store()
    publish(member, store)
    member.transact(BUCKET, lambda txn: add(txn, "s", 1))
    pull(store, member)
    store.transact(BUCKET, lambda txn: add(txn, "unsent", 1))
    seen, clock = store.buckets.clock(BUCKET), member.buckets.clock(BUCKET)
    store.resync.begin(BUCKET)
    store.installer.replace(
        BUCKET, [store.applier.decode(BUCKET, member.deltas.scan(BUCKET, b"", PART)[0])], clock, {}, 0, clock
    )
    with pytest.raises(TokenTooOld):
        changed_heads(store, seen)
    assert changed_heads(store, clock) == set()


@pytest.mark.parametrize("database", [DELETIONS, META])
def test_corrupt_deletion_log_rejects_old_tokens_and_recovers(database: str) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    before = write_delete_collect(store, "a")
    store.close()
    key = next(iter(table.database(DELETIONS))) if database == DELETIONS else STATE + BUCKET.encode()
    table.database(database)[key] += b"x"
    store = open_store_on(disk, table)
    with pytest.raises(TokenTooOld):
        changed_heads(store, before)
    assert store.counters["deletion_log_damaged"] == 1
    later = write_delete_collect(store, "b")
    store.close()
    assert changed_heads(open_store_on(disk, table), later) == {b"b\0l"}


def test_long_keys_and_a_corrupt_event_log_hide_no_changes() -> None:
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table)
    store.transact(BUCKET, lambda txn: [add(txn, "a", 1), add(txn, "long", "x" * 900), add(txn, "c", 1)])
    store.checkpoint()
    assert changed_heads(store, {}) == {b"a\0o", b"long\0o", b"c\0o"}
    table.database(LOG)[next(iter(table.database(LOG)))] += b"x"
    store.core.renew_reader()
    assert changed_heads(store, {}) == {b"a\0o", b"long\0o", b"c\0o"}
