"""Idempotency keys: a write is applied once, its key is stored atomically with it, and retention is bounded."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb
import pytest

from crdtsync.devtools.sim.disk import SimCrash, SimDisk
from crdtsync.errors import BatchMisuse, BatchTooLarge, JournalFailed, Overloaded, StoreDamaged, TableFailed
from crdtsync.storage.idempotency_table import DIGEST_BYTES, Request, WriteOutcome
from crdtsync.storage.integrity.check import check
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import REQUESTS, encode_meta
from crdtsync.storage.table.kv import Changes, MemoryMap
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NOW,
    add,
    config,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    remove,
    requests_of,
    rows_of,
    set_register,
)

Ops = Callable[[Txn], object]

OVERHEAD = 200  # bytes that an id counts for, beyond its text


def write_once(
    store: Store, id: str, ops: Ops | None = None, bucket: str = "default", digest: bytes = b"same ops"
) -> WriteOutcome:
    return store.writes.transact_once(bucket, Request(id, digest), ops or (lambda txn: increment(txn, "c")))


def count(store: Store, bucket: str = "default") -> int:
    """Return the number of increments in the store."""
    return sum(store.buckets.clock(bucket).values())


def open_with_clock(now: list[int], disk: MemoryDisk, table: MemoryMap, **settings: Any) -> Store:
    """Open a store whose clock reads now[0]."""
    return Store.open(
        None, config(**settings), disk=disk, maps=lambda: table, random=random.Random(1), now_ms=lambda: now[0]
    )


def test_repeated_key_writes_nothing_and_returns_the_first_result() -> None:
    store = open_store()
    publish(store)
    first = write_once(store, "a")
    assert (first.repeated, first.seq, store.core.actors.ids[first.actor]) == (False, 1, store.identity.actor())
    store.transact("default", lambda txn: increment(txn, "c"))
    records = store.wal.last_record
    assert write_once(store, "a") == first._replace(repeated=True)
    assert write_once(store, "a", lambda txn: 1 / 0) == first._replace(repeated=True), "the operations are not even run"
    assert (store.wal.last_record, count(store), store.counters["requests_repeated"]) == (records, 2, 2)
    assert not write_once(store, "b").repeated and not write_once(store, "a", bucket="other").repeated
    assert store.stats()["requests"] == 3
    assert store.stats()["request_bytes"] == 3 * (OVERHEAD + 36 + 2) + 2 * len("default") + len("other")


def test_reusing_a_key_for_different_operations_is_rejected() -> None:
    store = open_store()
    first = write_once(store, "a")
    with pytest.raises(BatchMisuse, match="'a' of bucket 'default'"):
        write_once(store, "a", digest=b"another!")
    assert (count(store), store.counters["batch_misuse"]) == (1, 1)
    assert write_once(store, "a") == first._replace(repeated=True)


def test_key_of_a_no_op_write_is_remembered_and_creates_no_bucket() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    assert write_once(store, "a", lambda txn: remove(txn, "s", 1)) == WriteOutcome(0, 0)
    assert store.buckets.names() == []
    store.transact("default", lambda txn: add(txn, "s", 1))
    for _ in range(2):
        assert write_once(store, "a", lambda txn: remove(txn, "s", 1)) == WriteOutcome(0, 0, repeated=True)
        store.abandon()
        store = open_store_on(disk, table)
        assert store.checkpoint() in (True, False) and len(rows_of(store)) == 1


def test_rejected_write_leaves_no_key() -> None:
    store = open_store()
    with pytest.raises(KeyError):
        write_once(store, "a", lambda txn: [increment(txn, "c"), {}["absent"]])
    with pytest.raises(BatchTooLarge):
        write_once(store, "a", lambda txn: [set_register(txn, f"r{n}", "x" * 1_000_000) for n in range(5)])
    store.wal.journal.failed = "the test says so"
    for _ in range(2):
        with pytest.raises(JournalFailed):
            write_once(store, "a", lambda txn: None)
        with pytest.raises(JournalFailed):
            write_once(store, "a")
    store.wal.journal.failed = ""
    assert requests_of(store) == {} and count(store) == 0
    assert not write_once(store, "a").repeated


def test_keys_survive_crashes_checkpoints_and_reopening(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s")
    answers = {}
    for turn in range(12):
        answers[f"r{turn}"] = write_once(store, f"r{turn}", None if turn % 3 else lambda txn: None)
        if turn in (4, 9):
            store.checkpoint()
        if turn in (2, 6, 10):
            store.abandon()
            store = open_store(tmp_path / "s", seed=turn + 2)
    known = requests_of(store)
    store.close()
    assert check(tmp_path / "s").figures["requests"] == 12
    store = open_store(tmp_path / "s")
    assert requests_of(store) == known and list(known) == [f"default/r{turn}" for turn in range(12)]
    for id, answer in answers.items():
        assert write_once(store, id) == answer._replace(repeated=True)
    assert count(store) == 8


def test_count_limit_evicts_the_oldest_keys_from_memory_and_the_table() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, requests_kept=5)
    for turn in range(20):
        write_once(store, f"r{turn}")
        if turn % 4 == 0:
            store.checkpoint()
        if turn % 7 == 0:
            store.abandon()
            store = open_store_on(disk, table, requests_kept=5)
        assert list(requests_of(store)) == [f"default/r{n}" for n in range(max(0, turn - 4), turn + 1)]
    store.checkpoint()
    assert len(table.database(REQUESTS)) == len(store.core.requests) == 5
    assert not write_once(store, "r14").repeated and write_once(store, "r19").repeated
    assert store.core.requests.bytes == sum(OVERHEAD + 36 + len(key) for key in requests_of(store))
    store.close()
    store = open_store_on(disk, table, requests_kept=2)
    assert list(requests_of(store)) == ["default/r19", "default/r14"]
    assert len(table.database(REQUESTS)) == 2


def test_keys_expire_by_age() -> None:
    disk, table, now = MemoryDisk(), MemoryMap(), [NOW]
    store = open_with_clock(now, disk, table, request_age_max=10.0)
    write_once(store, "old")
    now[0] += 6_000
    write_once(store, "young")
    store.checkpoint()
    now[0] += 4_001
    assert write_once(store, "young").repeated
    assert list(requests_of(store)) == ["default/young"]
    assert store.stats()["request_age"] == 4.001
    store.checkpoint()
    assert len(table.database(REQUESTS)) == 1
    store.abandon()
    now[0] += 10_000
    store = open_with_clock(now, disk, table, request_age_max=10.0)
    assert not write_once(store, "young").repeated
    assert not write_once(store, "old").repeated
    now[0] += 20_000
    store.maintain()
    assert len(store.core.requests) == 0 and store.checkpointer.is_dirty() and store.stats()["request_age"] is None
    store.checkpoint()
    assert len(table.database(REQUESTS)) == 0 and not store.checkpointer.is_dirty()


def test_evicted_and_reused_key_replays_correctly_under_a_higher_limit() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, requests_kept=2)
    for id in ("a", "b", "c", "a", "d", "b"):
        assert not write_once(store, id).repeated
    store.abandon()
    store = open_store_on(disk, table, requests_kept=100)
    assert list(requests_of(store)) == ["default/c", "default/a", "default/d", "default/b"]
    assert requests_of(store)["default/a"].seq == 4 and store.core.requests.bytes == 4 * (OVERHEAD + 36 + 9)
    store.checkpoint()
    store.abandon()
    assert list(requests_of(open_store_on(disk, table))) == ["default/c", "default/a", "default/d", "default/b"]


class FailingMap(MemoryMap):
    """A table whose commit fails, either before or after it takes effect."""

    refuse: str = ""
    passes = 0  # number of commits that succeed first

    def commit(self, changes: Changes) -> None:
        refuse, self.passes = "" if self.passes else self.refuse, max(self.passes - 1, 0)
        if refuse != "before":
            super().commit(changes)
        if refuse:
            raise OSError(5, "Input/output error")


@pytest.mark.parametrize("when", ["before", "after"])
def test_failed_checkpoint_keeps_keys_consistent(when: str) -> None:
    """The retry writes the state that the first attempt froze, and a crash may follow either attempt."""
    disk, table = MemoryDisk(), FailingMap()
    store = open_store_on(disk, table, requests_kept=4)
    for turn in range(30):
        write_once(store, f"r{turn}")
        table.refuse = when if turn % 3 else ""
        if turn % 2 == 0:
            try:
                store.checkpoint()
            except Exception:
                assert table.refuse
        table.refuse = ""
        if turn % 5 == 4:
            known, dirty = requests_of(store), store.core.dirty
            assert dirty >= 0
            store.abandon()
            store = open_store_on(disk, table, requests_kept=4)
            assert requests_of(store) == known
            assert count(store) == turn + 1
    store.checkpoint()
    assert len(table.database(REQUESTS)) == 4
    assert store.core.dirty == 0


@pytest.mark.parametrize("seed", range(8))
def test_no_key_reaches_the_table_before_its_write(seed: int) -> None:
    """A checkpoint retry writes an earlier frozen state, and then a power cut drops the unsynced part of the WAL."""
    disk, table = SimDisk(random.Random(seed)), FailingMap()
    store = open_store_on(disk, table)
    write_once(store, "a")
    table.refuse = "before"
    with pytest.raises(TableFailed):
        store.checkpoint()
    write_once(store, "b")
    table.refuse, table.passes = "before", 1
    with pytest.raises(TableFailed):
        store.checkpoint()
    disk.crash()
    table.refuse = ""
    store = open_store_on(disk, table, seed=2)
    assert count(store) == len(requests_of(store))
    assert write_once(store, "a").repeated
    write_once(store, "b")
    assert count(store) == 2


def test_keys_awaiting_a_checkpoint_count_as_dirty_bytes() -> None:
    store = open_store(dirty_bytes_max=4_000, write_stall_max=0.01)
    sent = 0
    with pytest.raises(Overloaded):
        while sent < 1_000:
            write_once(store, f"r{sent}", lambda txn: None)
            sent += 1
    assert 10 < sent < 20
    assert write_once(store, "r3").repeated, "a repeated request needs no memtable space"
    store.checkpoint()
    assert store.core.dirty == 0
    assert not write_once(store, "one more").repeated


def test_full_resync_keeps_the_keys_of_the_bucket() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store, other = open_store_on(disk, table), open_store(seed=2, name="n2")
    publish(store, other)
    first = write_once(store, "a")
    store.resync.begin("default")
    store.installer.replace("default", [], {}, {}, 0, {})
    assert write_once(store, "a") == first._replace(repeated=True)
    other.transact("default", lambda txn: increment(txn, "c"))
    pull(store, other)
    for _ in range(2):
        assert write_once(store, "a") == first._replace(repeated=True)
        assert count(store) == 1
        store.checkpoint()
        store.abandon()
        store = open_store_on(disk, table)


def test_concurrent_requests_with_one_key_write_once() -> None:
    store, ready, answers = open_store(), threading.Barrier(8), []

    def work() -> None:
        ready.wait(10)
        answers.extend(write_once(store, f"r{turn}") for turn in range(50))

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (len(answers), sum(not answer.repeated for answer in answers), count(store)) == (400, 50, 50)
    assert store.counters["requests_repeated"] == 350


@pytest.mark.long
@pytest.mark.parametrize("power", [False, True])
def test_crash_at_any_disk_operation_keeps_write_and_key_together(power: bool) -> None:
    """After any crash, both the write and its key survive or neither does, so a retry applies it exactly once."""
    ended = 0
    for steps in range(1, 120):
        disk = SimDisk(random.Random(steps))
        store = open_store_on(disk, disk.map, segment_bytes=1 << 11)
        sent = acknowledged = 0
        disk.end_after(steps, power)
        try:
            while sent < 30:
                sent += 1
                write_once(store, f"r{sent}", lambda txn, n=sent: increment(txn, "c") if n % 3 else None)  # type: ignore[misc]
                acknowledged = sent
                if sent % 5 == 0:
                    store.flush()
                if sent % 11 == 0:
                    store.checkpoint()
        except SimCrash as gone:
            ended += 1
            disk.crash() if gone.power else disk.next_process()
        else:
            disk.next_process()
        store = open_store_on(disk, disk.map, segment_bytes=1 << 11, seed=2)
        known = requests_of(store)
        assert count(store) == sum(entry.seq > 0 for entry in known.values())
        if not power:
            assert acknowledged <= len(known) <= sent
        for turn in range(1, sent + 1):
            answer = write_once(store, f"r{turn}", lambda txn, n=turn: increment(txn, "c") if n % 3 else None)  # type: ignore[misc]
            assert answer.repeated == (f"default/r{turn}" in known)
        assert count(store) == sent - sent // 3
    assert ended > 20


def tamper_with_keys(path: Path, change: Callable[[dict[bytes, bytes]], None]) -> None:
    """Create a store with three idempotency keys, and then modify their table entries directly."""
    store = open_store(path)
    for id in "abc":
        write_once(store, id)
    store.close()
    with lmdb.open(str(path / "table.mdb"), subdir=False, max_dbs=16, map_size=1 << 26) as env:
        handle = env.open_db(REQUESTS.encode())
        with env.begin(write=True) as txn:
            held = {bytes(key): bytes(value) for key, value in txn.cursor(handle)}
            change(held)
            txn.drop(handle, delete=False)
            for key, value in held.items():
                txn.put(key, value, db=handle)


def flip(held: dict[bytes, bytes]) -> None:
    key = min(held)
    held[key] = held[key][:-1] + bytes((held[key][-1] ^ 1,))


def test_corrupt_entry_is_reported_and_not_silently_lost(tmp_path: Path) -> None:
    tamper_with_keys(tmp_path, flip)
    assert [p for p in check(tmp_path).problems if "entry of request 0 fails its checksum" in p]
    with pytest.raises(StoreDamaged, match="entry of request 0"):
        open_store(tmp_path)
    store = open_store(tmp_path, accept_damage=True)
    assert store.counters["damage_accepted"] == 1
    assert list(requests_of(store)) == ["default/b", "default/c"]
    assert not write_once(store, "a").repeated and write_once(store, "c").repeated
    store.close()
    assert check(tmp_path).ok


def test_check_finds_entries_that_contradict_each_other(tmp_path: Path) -> None:
    def twice(held: dict[bytes, bytes]) -> None:
        _, second, third = sorted(held)
        held[second] = encode_meta(second, [1, "default", "a", bytes(DIGEST_BYTES), NOW, 0, 1])
        held[third] = encode_meta(third, [2, "default", "c", bytes(DIGEST_BYTES), NOW, 9, 1])

    tamper_with_keys(tmp_path, twice)
    problems = check(tmp_path).problems
    assert len(problems) == 2 and "request 1, 'a'" in problems[0] and "request 2, 'c'" in problems[1]
