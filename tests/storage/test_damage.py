"""Rows that fail their checksum: set aside, refused, repaired."""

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
    check_inner,
    element,
    increment,
    lacking,
    on_seams,
    open_store,
    publish,
    pull,
    remove,
    rows_of,
    set_register,
)


def damaged_pair(keys: list[bytes], seed: int = 1) -> tuple[Store, Store, tuple[MemoryDisk, MemoryMap]]:
    """Two equal stores; the rows under `keys` of the first fail their checksums."""
    disk, table = MemoryDisk(), MemoryMap()
    a, b = on_seams(disk, table, seed=seed, name="a"), open_store(seed=seed + 1, name="b")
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
    return on_seams(disk, table, seed=seed + 2, name="a"), b, (disk, table)


def repair(a: Store, b: Store) -> int:
    keys = a.repair.damaged_keys("default")
    rows = b.repair.rows_at("default", keys)
    with a.lock:
        mended = a.repair.apply("default", keys, rows)
        pull(a, b)
    return mended


def test_a_damaged_row_is_set_aside_and_the_bucket_serves_nothing() -> None:
    key = element("s", 3)
    a, b, _ = damaged_pair([key])
    bucket = bucket_of(a)
    for call in (
        lambda: bucket.get(key),
        lambda: bucket.scan(b"s\0"),
        lambda: a.transact("default", lambda txn: add(txn, "s", 3)),
        lambda: lacking(a, "default", {}, PART, NO_BOUND),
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


def test_damage_is_remembered_over_a_start() -> None:
    key = element("s", 3)
    a, _, seam = damaged_pair([key])
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    a.close()
    assert on_seams(*seam, seed=9, name="a").buckets.damaged("default") == [key]


@pytest.mark.parametrize("checkpoint", [True, False])
@pytest.mark.parametrize("change", ["nothing", "write", "remove", "collect"])
def test_repair_brings_the_row_of_a_member(change: str, checkpoint: bool) -> None:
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
    check_inner(a)
    a.abandon()
    again = on_seams(*seam, seed=9, name="a")
    assert bucket_of(again).digest() == bucket_of(b).digest()
    assert again.buckets.damaged("default") == []
    check_inner(again)
    again.checkpoint()
    assert bucket_of(again).rows == len(rows_of(again))


def test_a_transfer_from_who_has_all_mends_what_it_brings() -> None:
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
    check_inner(a)


def spoil_key(table: MemoryMap, key: bytes) -> None:
    """A row of bucket 1 stands under another key than was written."""
    rows = table.database(ROWS)
    rows[physical(1, b"x" + key)] = rows.pop(physical(1, key))


def test_a_row_whose_key_is_damaged_does_not_read_as_if_it_were_not_there() -> None:
    lost, there, new = element("s", 3), element("s", 4), element("s", 11)
    a, _, (_, table) = damaged_pair([])
    spoil_key(table, lost)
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
    assert a.repair.damaged_keys("default").count == 0  # it cannot be asked for
    assert a.buckets.damaged("default") == [b"", b""]  # where it stands, and where it belongs


@pytest.mark.parametrize("item", [3, "x" * 600], ids=["plain", "long"])
@pytest.mark.parametrize("other", ["in the table", "just written", "still to come"])
def test_a_row_whose_key_has_become_that_of_another_is_missed(other: str, item: int | str) -> None:
    """Also once the other has a new image, and nothing fails its checksum any more."""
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
    again = on_seams(disk, table, seed=3, name="a")
    assert bucket_of(again).get(element("s", taken))
    with pytest.raises(RowDamaged):
        bucket_of(again).get(element("s", item))
    assert again.buckets.damaged("default") == [b""]  # mended by starting over


def test_a_damaged_value_sets_no_other_row_aside() -> None:
    """Whichever events it now seems to hold."""
    _, _, (_, table) = damaged_pair([])
    with closing(table.snapshot()) as snapshot:
        for value in table.database(ROWS).values():
            for at in range(len(value)):
                assert displaced(snapshot, 1, value[:at]) is None
                for bit in range(8):
                    assert displaced(snapshot, 1, value[:at] + bytes([value[at] ^ 1 << bit]) + value[at + 1 :]) is None


def test_a_counter_whose_key_is_damaged_does_not_begin_anew() -> None:
    """Its new cell would pass for the later state of the old one everywhere.  Other counters go on, without a peer."""
    table = MemoryMap()
    store = on_seams(MemoryDisk(), table)
    for _ in range(3):
        store.transact("default", lambda txn: increment(txn, "c"))
    store.checkpoint()
    spoil_key(table, b"c\0p" + bytes(4))
    bucket_of(store).scan(b"", skip_damaged=True)
    with pytest.raises(RowDamaged):
        store.transact("default", lambda txn: increment(txn, "c"))
    store.transact("default", lambda txn: increment(txn, "d"))
    store.checkpoint()
    assert len(bucket_of(store).scan(b"d\0")) == 1


def test_a_row_whose_key_is_damaged_may_be_any_where_the_log_does_not_name_it() -> None:
    lost = element("s", 3)
    a, _, (_, table) = damaged_pair([])
    spoil_key(table, lost)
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


def test_a_row_whose_key_is_damaged_can_be_read_again_once_the_journal_has_brought_it() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = on_seams(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 3))
    store.checkpoint()
    store.transact("default", lambda txn: add(txn, "s", 3))
    store.flush()
    store.abandon()
    spoil_key(table, element("s", 3))
    again = on_seams(disk, table, seed=2)
    bucket_of(again).scan(b"", skip_damaged=True)
    assert again.buckets.damaged("default")
    assert len(bucket_of(again).scan(b"s\0")) == 1


@pytest.mark.parametrize("few", [delta_reader.LOCKED_SLICES, 0])
@pytest.mark.parametrize("item", [3, "x" * 600])
def test_a_row_whose_key_is_damaged_is_missed_by_who_serves_it(
    item: Any, few: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody had looked, and the others took the claim without the row: it was gone for good."""
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", few)
    a, b, (_, table) = damaged_pair([])
    a.transact("default", lambda txn: [add(txn, "t", item), add(txn, "t", 4)])
    a.checkpoint()
    bucket_of(a).cache.clear()
    spoil_key(table, element("t", item))
    before = b.buckets.clock("default")
    with closing(a.backups.snapshot()) as cut, pytest.raises(StoreDamaged, match="leads to no row"):
        list(cut.rows_beyond(cut.buckets[0], before))  # an incremental backup
    with pytest.raises(RowDamaged):
        pull(b, a)
    assert a.buckets.damaged("default") and b.buckets.clock("default") == before


def test_a_row_set_aside_is_not_written_to_by_what_was_remembered_of_it() -> None:
    key = element("s", 3)
    disk, table = MemoryDisk(), MemoryMap()
    store = on_seams(disk, table, seed=1, name="a")
    publish(store)
    store.transact("default", lambda txn: [add(txn, "s", n) for n in range(10)])
    store.checkpoint()
    assert bucket_of(store).get(key) is not None  # from the table, into the cache
    rows, at = table.database(ROWS), physical(1, key)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    with pytest.raises(RowDamaged):
        bucket_of(store).scan(b"s\0")
    with pytest.raises(RowDamaged):
        store.transact("default", lambda txn: add(txn, "s", 3))


def test_a_row_damaged_behind_the_cache_is_set_aside_by_whoever_serves_it() -> None:
    key = element("s", 3)
    a, b, (_, table) = damaged_pair([])
    whole = bucket_of(a).get(key)
    rows, at = table.database(ROWS), physical(1, key)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    assert bucket_of(a).get(key) == whole
    with closing(View(bucket_of(a), a.core.table.snapshot())) as view, pytest.raises(RowDamaged):
        list(view.rows_beyond({}))
    assert a.buckets.damaged("default") == [key]
    assert repair(a, b) == 1
    with closing(View(bucket_of(a), a.core.table.snapshot())) as view:
        assert whole in [image for rows in view.rows_beyond({}) for _, image in rows]


def test_a_row_whose_log_entries_are_damaged_too_is_sought_where_all_of_them_are() -> None:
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


def test_a_damaged_log_is_read_around() -> None:
    a, _, (_, table) = damaged_pair([])
    log = table.database(LOG)
    for at in list(log)[::3]:
        log[at] = b"\0\0\0\0" + log[at][4:]
    check_inner(a)


def test_random_flips_in_the_table_never_show_wrong_rows() -> None:
    rng = random.Random(6)
    for seed in range(20):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table, seed=seed)
        for _ in range(10):
            batch(store, rng, 6)
        expected = rows_of(store)
        store.close()
        rows = table.database(ROWS)
        at = rng.choice(list(rows))
        value = bytearray(rows[at])
        value[rng.randrange(len(value))] ^= 1 << rng.randrange(8)
        rows[at] = bytes(value)
        store = on_seams(disk, table, seed=seed)
        refused = 0
        for key, image in expected.items():
            try:
                assert bucket_of(store).get(key) == image
            except RowDamaged:
                refused += 1
        assert refused == 1


def test_restamp_lifts_registers_over_the_floor() -> None:
    store = open_store(actors_per_part_max=1)  # a joiner writes them all the same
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
