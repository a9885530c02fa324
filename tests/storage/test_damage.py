"""Rows that fail their checksum are quarantined, raise on access, and can be repaired from a peer."""

from __future__ import annotations

import random
from contextlib import closing
from typing import Any

import pytest

from crdtsync.errors import RowDamaged, StoreDamaged
from crdtsync.kernels import LOG_KEY
from crdtsync.storage.store import Store
from crdtsync.storage.sync import delta_reader
from crdtsync.storage.table.encoding import LOG, ROWS, decode_log, displaced, physical
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.view import View
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    batch,
    bucket_of,
    check_invariants,
    delta_chunks,
    element,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    remove,
    rows_of,
    set_register,
)


def damaged_pair(keys: list[bytes], seed: int = 1) -> tuple[Store, Store, tuple[MemoryDisk, MemoryMap]]:
    """Return two equal stores, and the disk and table of the first, in which the rows at `keys` are corrupt."""
    disk, table = MemoryDisk(), MemoryMap()
    a, b = open_store_on(disk, table, seed=seed, name="a"), open_store(seed=seed + 1, name="b")
    publish(a, b)
    for store in (a, b):
        store.transact("default", lambda txn: [add(txn, "s", n) for n in range(10)])
        store.transact("default", lambda txn: [set_register(txn, "r", "x"), increment(txn, "c")])
    pull(a, b)
    pull(b, a)
    a.close()
    rows = table.database(ROWS)
    for key in keys:
        at = physical(1, key)
        rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    return open_store_on(disk, table, seed=seed + 2, name="a"), b, (disk, table)


def repair(a: Store, b: Store) -> int:
    keys = a.repair.damaged_keys("default")
    rows = b.repair.rows_at("default", keys)
    with a.lock:
        repaired = a.repair.apply("default", keys, rows)
        pull(a, b)
    return repaired


def test_corrupt_row_is_quarantined_and_the_bucket_is_not_served_to_peers() -> None:
    key = element("s", 3)
    a, b, _ = damaged_pair([key])
    bucket = bucket_of(a)
    for call in (
        lambda: bucket.get(key),
        lambda: bucket.scan(b"s\0"),
        lambda: a.transact("default", lambda txn: add(txn, "s", 3)),
        lambda: delta_chunks(a, "default", {}, PART, NO_BOUND),
        lambda: a.deltas.scan("default", b"", PART),
        lambda: b"" if pull(b, a) else None,
    ):
        with pytest.raises(RowDamaged):
            call()
    assert a.buckets.damaged("default") == [key]
    assert a.counters["rows_damaged"] == 1
    assert bucket.get(element("s", 4)) is not None
    assert bucket.scan(b"r\0")
    a.transact("default", lambda txn: add(txn, "s", 4))
    assert len(bucket.scan(b"s\0", skip_damaged=True)) == 9
    assert a.gc.collect("default", a.buckets.clock("default"), 0).rows == 0


def test_quarantine_survives_a_restart() -> None:
    key = element("s", 3)
    a, _, seam = damaged_pair([key])
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    a.close()
    assert open_store_on(*seam, seed=9, name="a").buckets.damaged("default") == [key]


@pytest.mark.parametrize("checkpoint", [True, False])
@pytest.mark.parametrize("change", ["nothing", "write", "remove", "collect"])
def test_repair_copies_the_row_from_a_peer(change: str, checkpoint: bool) -> None:
    key = element("s", 3)
    a, b, seam = damaged_pair([key])
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    dots = a.repair.damaged_clock("default")
    assert dots and all(b.buckets.clock("default").get(actor, 0) >= seq for actor, seq in dots.items())
    if change == "write":
        b.transact("default", lambda txn: add(txn, "s", 3))
    elif change != "nothing":
        b.transact("default", lambda txn: remove(txn, "s", 3))
        if change == "collect":
            assert b.gc.collect("default", b.buckets.clock("default"), 0).rows == 1
    assert repair(a, b) == 1
    assert a.buckets.damaged("default") == []
    if checkpoint:
        a.checkpoint()
    assert (bucket_of(a).get(key) is None) == (change == "collect")
    assert bucket_of(a).digest() == bucket_of(b).digest()
    check_invariants(a)
    a.abandon()
    again = open_store_on(*seam, seed=9, name="a")
    assert bucket_of(again).digest() == bucket_of(b).digest()
    assert again.buckets.damaged("default") == []
    check_invariants(again)
    again.checkpoint()
    assert bucket_of(again).rows == len(rows_of(again))


def test_delta_for_a_quarantined_row_is_rejected_until_the_row_is_repaired() -> None:
    key = element("s", 3)
    a, b, _ = damaged_pair([key])
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    b.transact("default", lambda txn: add(txn, "s", 3))
    a.transact("default", lambda txn: add(txn, "other", 1))
    with pytest.raises(RowDamaged):
        pull(a, b)
    assert a.buckets.damaged("default") == [key]
    repair(a, b)
    assert a.buckets.damaged("default") == []
    check_invariants(a)


def corrupt_key(table: MemoryMap, key: bytes) -> None:
    """Move a row of bucket 1 to a different key, as if its key were corrupt."""
    rows = table.database(ROWS)
    rows[physical(1, b"x" + key)] = rows.pop(physical(1, key))


def test_row_with_a_corrupt_key_does_not_read_as_absent() -> None:
    lost, there, new = element("s", 3), element("s", 4), element("s", 11)
    a, _, (_, table) = damaged_pair([])
    corrupt_key(table, lost)
    bucket = bucket_of(a)
    bucket.scan(b"", skip_damaged=True)
    for call in (
        lambda: bucket.get(lost),
        lambda: bucket.fetch([there, lost]),
        lambda: bucket.scan(b"s\0"),
        lambda: a.transact("default", lambda txn: add(txn, "s", 3)),
    ):
        with pytest.raises(RowDamaged):
            call()
    assert bucket.get(there) and bucket.get(new) is None
    assert bucket.scan(b"c\0") and bucket.scan(b"r\0")
    assert a.repair.damaged_keys("default").count == 0  # it cannot be requested from a peer
    assert a.buckets.damaged("default") == [b"", b""]  # one entry for its current key, one for its original key


@pytest.mark.parametrize("item", [3, "x" * 600], ids=["plain", "long"])
@pytest.mark.parametrize("other", ["in the table", "just written", "still to come"])
def test_row_whose_corrupt_key_equals_another_key_is_detected_as_lost(other: str, item: int | str) -> None:
    """This holds even after the other row is overwritten and no checksum fails any more."""
    a, b, (disk, table) = damaged_pair([])
    taken = 11 if other == "still to come" else 4
    a.transact("default", lambda txn: add(txn, "s", item))
    a.checkpoint()
    if other == "just written":
        a.transact("default", lambda txn: add(txn, "s", taken))
    pull(b, a)
    rows = table.database(ROWS)
    rows[physical(1, element("s", taken))] = rows.pop(physical(1, element("s", item)))
    bucket_of(a).scan(b"", skip_damaged=True)
    b.transact("default", lambda txn: add(txn, "s", taken))
    pull(a, b)
    a.close()
    again = open_store_on(disk, table, seed=3, name="a")
    assert bucket_of(again).get(element("s", taken))
    with pytest.raises(RowDamaged):
        bucket_of(again).get(element("s", item))
    assert again.buckets.damaged("default") == [b""]  # needs a full resync


def test_corrupt_value_quarantines_no_other_row() -> None:
    """This holds whichever dots the corrupt value appears to contain."""
    _, _, (_, table) = damaged_pair([])
    with closing(table.snapshot()) as snapshot:
        for value in table.database(ROWS).values():
            for at in range(len(value)):
                assert displaced(snapshot, 1, value[:at]) is None
                for bit in range(8):
                    assert displaced(snapshot, 1, value[:at] + bytes([value[at] ^ 1 << bit]) + value[at + 1 :]) is None


def test_counter_with_a_corrupt_key_does_not_restart_from_zero() -> None:
    """Every replica would treat a new cell as a later state of the old one. Other counters work, without a peer."""
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table)
    for _ in range(3):
        store.transact("default", lambda txn: increment(txn, "c"))
    store.checkpoint()
    corrupt_key(table, b"c\0p" + bytes(4))
    bucket_of(store).scan(b"", skip_damaged=True)
    with pytest.raises(RowDamaged):
        store.transact("default", lambda txn: increment(txn, "c"))
    store.transact("default", lambda txn: increment(txn, "d"))
    store.checkpoint()
    assert len(bucket_of(store).scan(b"d\0")) == 1


def test_corrupt_key_that_the_log_cannot_identify_makes_absent_rows_raise() -> None:
    lost = element("s", 3)
    a, _, (_, table) = damaged_pair([])
    corrupt_key(table, lost)
    log = table.database(LOG)
    for at in [at for at, value in log.items() if decode_log(at, value) == physical(1, lost)]:
        log[at] = b"\0\0\0\0" + log[at][4:]
    bucket = bucket_of(a)
    bucket.scan(b"", skip_damaged=True)
    for key in (lost, element("s", 11)):
        with pytest.raises(RowDamaged, match="may be one whose key was damaged"):
            bucket.get(key)
    with pytest.raises(RowDamaged):
        bucket.scan(b"c\0")


def test_row_with_a_corrupt_key_is_readable_after_wal_replay_restores_it() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 3))
    store.checkpoint()
    store.transact("default", lambda txn: add(txn, "s", 3))
    store.flush()
    store.abandon()
    corrupt_key(table, element("s", 3))
    again = open_store_on(disk, table, seed=2)
    bucket_of(again).scan(b"", skip_damaged=True)
    assert again.buckets.damaged("default")
    assert len(bucket_of(again).scan(b"s\0")) == 1


@pytest.mark.parametrize("few", [delta_reader.LOCKED_SLICES, 0])
@pytest.mark.parametrize("item", [3, "x" * 600])
def test_row_with_a_corrupt_key_is_detected_when_reading_a_delta(
    item: Any, few: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise peers would accept the version vector without the row, and the row would be lost permanently."""
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", few)
    a, b, (_, table) = damaged_pair([])
    a.transact("default", lambda txn: [add(txn, "t", item), add(txn, "t", 4)])
    a.checkpoint()
    bucket_of(a).cache.clear()
    corrupt_key(table, element("t", item))
    before = b.buckets.clock("default")
    with closing(a.backups.snapshot()) as cut, pytest.raises(StoreDamaged, match="points to no row"):
        list(cut.rows_beyond(cut.buckets[0], before))  # an incremental backup
    with pytest.raises(RowDamaged):
        pull(b, a)
    assert a.buckets.damaged("default") and b.buckets.clock("default") == before


def test_quarantined_row_is_not_written_from_its_cached_copy() -> None:
    key = element("s", 3)
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, seed=1, name="a")
    publish(store)
    store.transact("default", lambda txn: [add(txn, "s", n) for n in range(10)])
    store.checkpoint()
    assert bucket_of(store).get(key) is not None  # loads the row from the table into the cache
    rows, at = table.database(ROWS), physical(1, key)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    with pytest.raises(RowDamaged):
        bucket_of(store).scan(b"s\0")
    with pytest.raises(RowDamaged):
        store.transact("default", lambda txn: add(txn, "s", 3))


def test_cached_row_corrupted_in_the_table_is_quarantined_by_a_delta_read() -> None:
    key = element("s", 3)
    a, b, (_, table) = damaged_pair([])
    original = bucket_of(a).get(key)
    rows, at = table.database(ROWS), physical(1, key)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    assert bucket_of(a).get(key) == original
    with closing(View(bucket_of(a), a.core.table.snapshot())) as view, pytest.raises(RowDamaged):
        list(view.rows_beyond({}))
    assert a.buckets.damaged("default") == [key]
    assert repair(a, b) == 1
    with closing(View(bucket_of(a), a.core.table.snapshot())) as view:
        assert original in [image for rows in view.rows_beyond({}) for _, image in rows]


def test_repair_version_vector_covers_the_corrupt_log_entries_of_a_row() -> None:
    key = element("s", 3)
    a, _, (_, table) = damaged_pair([key])
    log, rows = table.database(LOG), physical(1, key)
    leading = {at for at, value in log.items() if decode_log(at, value) == rows}
    assert leading
    for at in leading:
        log[at] = b"\0\0\0\0" + log[at][4:]
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    wanted = bucket_of(a).damaged_clock()
    for _, actor, seq in map(LOG_KEY.unpack, leading):
        assert wanted[actor] >= seq


def test_reads_work_around_a_corrupt_event_log() -> None:
    a, _, (_, table) = damaged_pair([])
    log = table.database(LOG)
    for at in list(log)[::3]:
        log[at] = b"\0\0\0\0" + log[at][4:]
    check_invariants(a)


def test_random_bit_flips_in_the_table_never_return_wrong_rows() -> None:
    rng = random.Random(6)
    for seed in range(20):
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table, seed=seed)
        for _ in range(10):
            batch(store, rng, 6)
        expected = rows_of(store)
        store.close()
        rows = table.database(ROWS)
        at = rng.choice(list(rows))
        value = bytearray(rows[at])
        value[rng.randrange(len(value))] ^= 1 << rng.randrange(8)
        rows[at] = bytes(value)
        store = open_store_on(disk, table, seed=seed)
        refused = 0
        for key, image in expected.items():
            try:
                assert bucket_of(store).get(key) == image
            except RowDamaged:
                refused += 1
        assert refused == 1


def test_restamp_lifts_registers_above_the_stamp_floor() -> None:
    store = open_store(actors_per_part_max=1)  # a joining node rewrites them regardless of the limit
    store.transact("default", lambda txn: [set_register(txn, "r", 1), set_register(txn, "gone", 1)])
    store.transact("default", lambda txn: set_register(txn, "gone", None, delete=True))
    store.identity.publish(7)
    (private,) = store.buckets.clock("default")
    from crdtsync.kernels import row_latest

    low = row_latest(rows_of(store)[b"r\0l"])[0]
    floor = low + 50
    bucket_of(store).raise_floor({}, floor)
    assert store.rebase.restamp("default", [private], low - 1) == 0
    assert store.rebase.restamp("default", [private], floor) == 1
    stamp, _, _, payload, _ = row_latest(rows_of(store)[b"r\0l"])
    assert stamp > floor and payload == b"\x01"
    assert store.rebase.restamp("default", [private], floor) == 0
