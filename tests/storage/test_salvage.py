"""`accept_damage` on a corrupt table keeps what is readable, reports what is missing, and invents nothing."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from crdtsync.errors import RowDamaged, StoreDamaged
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.check import check
from crdtsync.storage.integrity.lmdb_pages import HEADER, OVERFLOW
from crdtsync.storage.store import Store
from crdtsync.storage.table.block_layout import block_pairs
from tests.storage.helpers import (
    add,
    bucket_of,
    check_invariants,
    open_store,
    overwrite_page,
    publish,
    remove,
    rows_of,
    state_of,
)

PAGE = 4096
LOST = b"s\0o\xabelement 200"  # a row key


def make_store(path: Path, published: bool = True) -> tuple[dict[bytes, bytes], dict[int, int]]:
    """Create and close a store with several pages of rows, tombstones, overflow pages and long keys.

    Return its rows and its version vector.
    """
    store = open_store(path, seed=1)
    if published:
        publish(store)
    store.transact("default", lambda txn: [add(txn, "s", f"element {n}") for n in range(400)])
    store.transact("default", lambda txn: [remove(txn, "s", f"element {n}") for n in range(0, 400, 9)])
    store.transact("default", lambda txn: [add(txn, "long", "x" * 600 + str(n)) for n in range(5)])
    store.transact("second", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    rows, clock = rows_of(store), store.buckets.clock("default")
    store.close()
    return rows, clock


@pytest.mark.long
def test_readable_rows_are_kept_whichever_page_is_lost(tmp_path: Path) -> None:
    rows, clock = make_store(tmp_path / "sound")
    expected = state_of(store := open_store(tmp_path / "sound"))
    store.close()
    rng, outcomes = random.Random(3), {"whole": 0, "in part": 0, "refused": 0}
    for page in range((tmp_path / "sound" / "table.mdb").stat().st_size // PAGE):
        path = tmp_path / f"page{page}"
        shutil.copytree(tmp_path / "sound", path)
        overwrite_page(path / "table.mdb", page, rng)
        damaged = (path / "table.mdb").read_bytes()
        try:
            store = open_store(path, accept_damage=True)
        except StoreDamaged as error:
            outcomes["refused"] += 1
            assert "beyond what can be salvaged" in str(error) and "peer or a backup" in str(error)
            assert (path / "table.mdb").read_bytes() == damaged, "nothing is changed"
            continue
        bucket = bucket_of(store)
        assert store.buckets.clock("default") == clock
        quarantined = set(bucket.damaged.values())
        if b"" in quarantined or quarantined:
            outcomes["in part"] += 1
        else:
            outcomes["whole"] += 1
            assert state_of(store) == expected
            check_invariants(store)
        found = {}
        for key in rows:
            try:
                found[key] = bucket.get(key)
            except RowDamaged:
                assert key in quarantined or (len(key) > 506 and b"" in quarantined), (
                    "a long key can be lost with its row"
                )
        missing = {key for key, image in found.items() if image is None}
        assert not missing or b"" in quarantined, "a missing row is quarantined, or the bucket reports unknown losses"
        assert all(image == rows[key] for key, image in found.items() if image is not None)
        store.close()
        assert not clean_shutdown.problems(path / "table.mdb")
        shutil.rmtree(path)
    assert min(outcomes.values()) > 0, outcomes


def lose_leaf(path: Path, keep_log: bool) -> None:
    """Overwrite the page that holds the row LOST and, unless `keep_log` is set, every page that refers to it."""
    table = path / "table.mdb"
    data, rng = table.read_bytes(), random.Random(1)
    for page in range(2, len(data) // PAGE):
        pairs = block_on(data[page * PAGE : (page + 1) * PAGE])
        if any(LOST in key or (LOST in value and not keep_log) for key, value in pairs):
            overwrite_page(table, page, rng)


def block_on(page: bytes) -> list[tuple[bytes, bytes]]:
    """Return the entries of the block on an overflow page, or none for any other page."""
    try:
        return block_pairs(page[HEADER.size :]) if HEADER.unpack_from(page)[2] == OVERFLOW else []
    except ValueError:
        return []


def repair(store: Store, peer: Store) -> None:
    """Repair as the replication engine does: apply the peer's rows and then a delta, under one hold of the lock."""
    keys = store.repair.damaged_keys("default")
    with store.lock:
        store.repair.apply("default", keys, peer.repair.rows_at("default", keys))
        answer = peer.deltas.read("default", store.buckets.clock("default"), 1 << 20, 1 << 40)
        assert answer is not None
        staged = [store.applier.decode("default", part) for part in answer.parts]
        store.applier.apply("default", staged, answer.target, answer.floor, answer.stamp_floor)


def test_lost_rows_listed_in_the_event_log_are_repaired_from_a_peer(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s")
    shutil.copytree(tmp_path / "s", tmp_path / "peer")
    lose_leaf(tmp_path / "s", keep_log=True)
    with pytest.raises(StoreDamaged, match="opening it would crash LMDB"):
        open_store(tmp_path / "s")
    store = open_store(tmp_path / "s", seed=5, accept_damage=True)
    assert store.counters["tables_salvaged"] == 1
    quarantined = store.buckets.damaged("default")
    assert quarantined and b"" not in quarantined and (tmp_path / "s" / "table.mdb.damaged").exists()
    with pytest.raises(RowDamaged):
        bucket_of(store).get(LOST)
    peer = open_store(tmp_path / "peer", seed=6)
    repair(store, peer)
    assert not store.buckets.damaged("default")
    assert rows_of(store) == rows
    check_invariants(store)
    store.checkpoint()
    check_invariants(store)
    store.close()
    report = check(tmp_path / "s")
    assert report.ok, report.lines()
    peer.close()


def test_unidentifiable_lost_rows_require_a_full_resync(tmp_path: Path) -> None:
    make_store(tmp_path / "s")
    lose_leaf(tmp_path / "s", keep_log=False)
    store = open_store(tmp_path / "s", seed=5, accept_damage=True)
    assert b"" in store.buckets.damaged("default"), "unrepairable, so the engine does a full resync"
    store.resync.begin("default")
    kept = len(bucket_of(store).scan(b"", b"", 10_000, skip_damaged=True))
    assert store.installer.replace("default", [], {}, {}, 0, {}).rescued == kept > 100
    assert not store.buckets.damaged("default")
    store.close()


def test_unpublished_store_continues_with_the_remaining_rows(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s", published=False)
    lose_leaf(tmp_path / "s", keep_log=True)
    store = open_store(tmp_path / "s", seed=5, accept_damage=True)
    left = rows_of(store)
    assert 100 < len(left) < len(rows) and left.items() < rows.items()
    assert store.counters["rows_forgotten"] == len(rows) - len(left)
    assert not store.buckets.damaged("default")
    store.transact("default", lambda txn: add(txn, "s", "element 200"))
    check_invariants(store)
    store.checkpoint()
    store.close()
    assert check(tmp_path / "s").ok


def test_wal_is_replayed_on_top_of_the_salvaged_table(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s")
    store = open_store(tmp_path / "s", seed=4)
    store.transact("default", lambda txn: [add(txn, "s", "element 200"), add(txn, "after", 1)])
    store.abandon()
    lose_leaf(tmp_path / "s", keep_log=True)
    store = open_store(tmp_path / "s", seed=5, accept_damage=True, verify_on_open="always")
    assert bucket_of(store).get(b"after\0o\x01") is not None
    assert bucket_of(store).get(LOST) is not None, "a WAL record holds the complete row"
    assert LOST not in store.buckets.damaged("default")
    assert set(store.buckets.damaged("default")) < set(rows)
    store.close()
