"""A table of blocks behaves like any ordered map, stays compact, and does not hide a corrupt block."""

from __future__ import annotations

import random
import shutil
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.errors import RowDamaged, StoreDamaged, TableFailed
from crdtsync.kernels import block_head
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.check import check
from crdtsync.storage.integrity.salvage_blocks import block_entries
from crdtsync.storage.table import blocks, lmdb_kv
from crdtsync.storage.table.block_layout import block_pairs, stored_entries
from crdtsync.storage.table.blocks import LAST, PACKED
from crdtsync.storage.table.encoding import LOG, ROWS, decode_row
from crdtsync.storage.table.flipped_bits import corrected
from crdtsync.storage.table.kv import Changes, MemoryMap, OrderedMap, Pairs
from crdtsync.storage.table.lmdb_kv import LmdbMap
from tests.kernels.encodings import encode_row
from tests.lengths import cases
from tests.storage.helpers import add, bucket_of, open_store, rows_of
from tests.storage.test_salvage import LOST, make_store, repair

STEMS = st.sampled_from([b"a", b"b" * 40, b"\xff" * 510])
RUNS = st.builds(
    lambda stem, start, count, step: [stem + bytes((n,)) for n in range(start, 256, step)[:count]],
    STEMS,
    st.integers(0, 255) | st.sampled_from([0, 255]),
    st.integers(1, 200),
    st.sampled_from([1, 1, 2, 17]),
)
SIZES = st.sampled_from([0, 1, 20, 20, 20, 150, 5000])
COMMITS = st.lists(st.tuples(st.lists(st.tuples(RUNS, SIZES), max_size=3), st.lists(RUNS, max_size=2)), max_size=6)


def commit(table: OrderedMap, puts: Pairs, deletes: list[bytes] | None = None) -> None:
    changes = Changes()
    changes.put(ROWS, puts)
    changes.delete(ROWS, deletes or [])
    table.commit(changes)


def stored(table: LmdbMap, name: str = ROWS) -> dict[bytes, bytes]:
    """Return the blocks of a database by their LMDB keys."""
    with table.physical(exclusive=True) as (env, databases), env.begin() as txn:
        return dict(txn.cursor(databases[PACKED[name]])) if databases else {}


@settings(max_examples=cases(50))
@given(COMMITS, st.sampled_from([256, 4072]), st.sampled_from([3, 2048]), RUNS)
def test_blocks_agree_with_the_map_in_memory(commits: list, size: int, most: int, probes: list[bytes]) -> None:  # type: ignore[type-arg]
    with tempfile.TemporaryDirectory() as place, pytest.MonkeyPatch.context() as patch:
        patch.setattr(lmdb_kv, "block_size", lambda env: size)
        patch.setattr(blocks, "SLICE", most)
        patch.setattr(blocks, "SLICE_BYTES", 4 * size)
        patch.setattr(blocks, "RUN", 4 * most)
        model, touched = MemoryMap(), set[bytes]()
        with closing(LmdbMap(Path(place) / "m", 1 << 28)) as table:
            table.on_write = lambda _, keys: touched.update(keys)
            for turn, (runs, gone) in enumerate(commits):
                puts = [(key, bytes((turn + at,)) * length) for at, (run, length) in enumerate(runs) for key in run]
                before = stored(table)
                touched.clear()
                with closing(table.snapshot()) as old:
                    expected = list(model.snapshot().range(ROWS, b""))
                    for each in (table, model):
                        commit(each, puts, [key for run in gone for key in run])
                    assert list(old.range(ROWS, b"")) == expected
                assert {key for key, _ in before.items() ^ stored(table).items()} <= touched
                with closing(table.snapshot()) as ours:
                    theirs = model.snapshot()
                    for span in ((b"", None), (probes[0], probes[-1]), (probes[-1] + b"\0", None)):
                        assert list(ours.range(ROWS, *span)) == list(theirs.range(ROWS, *span))
                    assert ours.get_many(ROWS, probes[::-1]) == theirs.get_many(ROWS, probes[::-1])
        assert not clean_shutdown.problems(Path(place) / "m")


@pytest.mark.parametrize("per_commit", [20, 2000])
def test_blocks_stay_full_under_random_changes(tmp_path: Path, per_commit: int) -> None:
    rng, keys = random.Random(1), [b"key %06d" % number for number in range(6000)]
    rng.shuffle(keys)
    with closing(LmdbMap(tmp_path / "m", 1 << 28)) as table:
        for start in range(0, len(keys), per_commit):
            commit(table, [(key, bytes(50)) for key in keys[start : start + per_commit]])
        assert len(stored(table)) < 1.6 * len(keys) * 57 / 4072
        commit(table, [], keys[100:])
        assert len(stored(table)) <= 3
        commit(table, [], keys)
        assert [block_head(block) for block in stored(table).values()] == [(b"", b"", 0)]


@pytest.mark.parametrize("key", [b"", LAST + b"x"])
def test_a_key_that_lmdb_cannot_hold_fails_the_commit(tmp_path: Path, key: bytes) -> None:
    with closing(LmdbMap(tmp_path / "m", 1 << 24)) as table:
        with pytest.raises(TableFailed):
            commit(table, [(b"a", b"1"), (key, b"2")])
        with closing(table.snapshot()) as snapshot:
            assert snapshot.get(ROWS, b"a") is None and not list(snapshot.range(ROWS, b""))


@pytest.mark.parametrize("closing_the_file", [False, True])
def test_readers_fail_cleanly_after_a_close(tmp_path: Path, closing_the_file: bool) -> None:
    with closing(LmdbMap(tmp_path / "m", 1 << 24)) as table:
        commit(table, [(b"a", b"1"), (b"b", b"2")])
        snapshot = table.snapshot()
        find, pairs = snapshot.finder(ROWS), snapshot.range(ROWS, b"")
        assert find(b"a") == b"1" and next(pairs) == (b"a", b"1")
        (table if closing_the_file else snapshot).close()
        with pytest.raises(lmdb.Error, match="closed"):
            find(b"b")
        with pytest.raises(StoreDamaged, match="closed"):
            next(pairs)


def test_a_snapshot_does_not_use_a_database_that_was_created_after_it_began(tmp_path: Path) -> None:
    began, committed, reads = threading.Event(), threading.Event(), []
    with closing(LmdbMap(tmp_path / "m", 1 << 24)) as table, ThreadPoolExecutor(1) as pool:
        env = table._env

        def read() -> bytes | None:
            with closing(table.snapshot()) as snapshot:
                return snapshot.get(ROWS, b"absent")

        def open_db(name: bytes, create: bool) -> Any:
            reads.append(pool.submit(read))
            began.wait(0.1)  # times out if the snapshot has to wait
            return env.open_db(name, create=create)

        def begin(**options: bool) -> Any:
            txn = env.begin(**options)
            if "write" not in options:
                began.set()
                committed.wait(0.1)
            return txn

        table._opened = Mock(wraps=env, open_db=open_db, begin=begin)
        commit(table, [(b"a", b"1")])
        committed.set()
        assert [each.result() for each in reads] == [None]


@pytest.mark.long
def test_salvage_loses_few_entries_to_any_flipped_byte_and_invents_none(tmp_path: Path) -> None:
    keys = [b"\0\0\0\1object:%04d" % number for number in range(300)]
    with closing(LmdbMap(tmp_path / "m", 1 << 24)) as table:
        commit(table, [(key, encode_row(key, bytes(100))) for key in keys])
        bound, block = list(stored(table).items())[1]
    intact = block_pairs(block)
    for at in range(len(block) - sum(len(value) for _, value in intact)):
        for mask in (6, 255):
            flipped = bytearray(block)
            flipped[at] ^= mask
            found = block_entries(bound, bytes(flipped), decode_row)
            assert set(found) <= set(intact) and len(found) >= len(intact) - 2, (at, mask)


def values_start(block: bytes) -> int:
    return len(block) - sum(len(entry.value) for entry in stored_entries(block))


@pytest.mark.parametrize("sizes", [[], [40_000], [0, 3, 20]])
def test_any_one_bit_before_the_values_is_corrected_but_never_two(tmp_path: Path, sizes: list[int]) -> None:
    with closing(LmdbMap(tmp_path / "m", 1 << 24)) as table:
        commit(table, [(b"gone", b"")])
        commit(table, [(b"key %d" % size, bytes(size)) for size in sizes], [b"gone"])
        (block,) = stored(table).values()
    bits = 8 * values_start(block)
    for bit in range(bits):
        flipped = bytearray(block)
        flipped[bit // 8] ^= 1 << bit % 8
        assert corrected(bytes(flipped)) == block
        if bit % 50 == 49:
            flipped[0] ^= 1
            assert corrected(bytes(flipped)) == flipped


def flip_in_block(path: Path, distance: int, mask: int = 4) -> None:
    """Flip bits in the block that holds the row LOST, but leave the shutdown marker valid, as a disk fault would."""
    with closing(LmdbMap(path / "table.mdb", 1 << 24)) as table:
        block = next(block for bound, block in stored(table).items() if bound >= b"\0\0\0\1" + LOST)
    content = bytearray((path / "table.mdb").read_bytes())
    assert content.count(block) == 1
    content[content.index(block) + distance % len(block)] ^= mask
    (path / "table.mdb").write_bytes(content)
    clean_shutdown.mark_closed(path / "table.mdb")


def test_a_flipped_bit_in_a_value_quarantines_one_row(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s")
    flip_in_block(tmp_path / "s", -1)
    with closing(open_store(tmp_path / "s", verify_on_open="always")) as store:
        (damaged,) = store.buckets.damaged("default")
        with pytest.raises(RowDamaged):
            bucket_of(store).get(damaged)
        assert all(bucket_of(store).get(key) == image for key, image in rows.items() if key != damaged)


@pytest.mark.parametrize("distance", [0, 4, 40, 400])
def test_a_flipped_bit_in_a_block_is_corrected_while_the_store_is_open(tmp_path: Path, distance: int) -> None:
    rows, _ = make_store(tmp_path / "s")
    flip_in_block(tmp_path / "s", distance)
    assert "one flipped bit" in check(tmp_path / "s").problems[0]
    with closing(open_store(tmp_path / "s")) as store:
        assert rows_of(store) == rows and not store.buckets.damaged("default")
        assert store.counters["blocks_corrected"] == 1
        store.transact("second", lambda txn: add(txn, "s", 2))
    assert check(tmp_path / "s").ok


def test_a_commit_corrects_a_flipped_bit_that_no_reader_has_seen(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s")
    flip_in_block(tmp_path / "s", 40)
    with closing(LmdbMap(tmp_path / "s" / "table.mdb", 1 << 24)) as table:
        key = b"\0\0\0\1" + LOST
        commit(table, [(key, encode_row(key, rows[LOST]))])
        assert table.counters["blocks_corrected"] == 1
    assert check(tmp_path / "s").ok


@pytest.mark.parametrize("name", [ROWS, LOG])
def test_a_verifying_start_corrects_a_flipped_bit(tmp_path: Path, name: str) -> None:
    rows, _ = make_store(tmp_path / "s")
    file = tmp_path / "s" / "table.mdb"
    with closing(LmdbMap(file, 1 << 24)) as table:
        block = min(stored(table, name).items())[1]
    file.write_bytes(file.read_bytes().replace(block, block[:9] + bytes((block[9] ^ 1,)) + block[10:]))
    with closing(open_store(tmp_path / "s", verify_on_open="always")) as store:
        assert store.counters["blocks_corrected"] == 1 and rows_of(store) == rows
    assert check(tmp_path / "s").ok


def test_a_corrupt_block_is_reported_then_salvaged_and_repaired(tmp_path: Path) -> None:
    rows, _ = make_store(tmp_path / "s")
    shutil.copytree(tmp_path / "s", tmp_path / "peer")
    flip_in_block(tmp_path / "s", 40, mask=6)
    assert "row-blocks: a block of entries fails its checksum" in check(tmp_path / "s").problems[0]
    with closing(open_store(tmp_path / "s")) as store:
        with pytest.raises(StoreDamaged, match=r"fails its checksum.*accept_damage"):
            bucket_of(store).get(LOST)
        with pytest.raises(StoreDamaged, match="fails its checksum"):
            store.transact("default", lambda txn: add(txn, "s", "element 200"))
        store.transact("second", lambda txn: add(txn, "s", 2))
    with pytest.raises(StoreDamaged, match="would lose rows"):  # although it was closed cleanly
        open_store(tmp_path / "s")
    with (
        closing(open_store(tmp_path / "s", accept_damage=True)) as store,
        closing(open_store(tmp_path / "peer")) as peer,
    ):
        assert 1 <= len(store.buckets.damaged("default")) <= 2
        repair(store, peer)
        assert rows_of(store) == rows
    assert check(tmp_path / "s").ok


def test_a_commit_does_not_rewrite_a_corrupt_block(tmp_path: Path) -> None:
    make_store(tmp_path / "s")
    flip_in_block(tmp_path / "s", 40, mask=6)
    with closing(LmdbMap(tmp_path / "s" / "table.mdb", 1 << 24)) as table:
        before = stored(table)
        with pytest.raises(TableFailed, match=r"fails its checksum.*accept_damage"):
            commit(table, [(b"\0\0\0\1a", b"new"), (b"\0\0\0\1" + LOST, b"new")])
        assert stored(table) == before
    assert clean_shutdown.read_marker(tmp_path / "s" / "table.mdb") is None


def count_failed_reads(path: Path, count: int) -> int:
    """Assert that a node misreads no counter, record or listing. Return how many reads report corruption instead."""
    failed = 0
    with crdtsync.open(path, verify_on_open="never") as node:
        reads: list[tuple[Callable[[], object], object]] = [(lambda: len(list(node.keys())), 2 * count)]
        for n in range(count):
            reads.append((partial(getattr, node.gcounter(f"c{n}"), "value"), n + 1))
            reads.append((partial(getattr, node.map(f"m{n}"), "value"), {"a": n, "b": "text"}))
        for read, expected in reads[::-1]:
            try:
                assert read() == expected
            except (StoreDamaged, RowDamaged):
                failed += 1
    return failed


@pytest.mark.long
def test_a_node_never_misreads_a_block_with_a_flipped_bit(tmp_path: Path) -> None:
    """The table is not verified at open, so the readers themselves have to notice."""
    with crdtsync.open(tmp_path / "sound") as node:
        for n in range(100):
            node.gcounter(f"c{n}").increment(n + 1)
            node.map(f"m{n}").update({"a": n, "b": "text"})
    content = (tmp_path / "sound" / "table.mdb").read_bytes()
    with closing(LmdbMap(tmp_path / "sound" / "table.mdb", 1 << 24)) as table:
        targets = [(name, block) for name in PACKED for block in stored(table, name).values()]
    rng, path = random.Random(2), tmp_path / "damaged"
    for _ in range(cases(40)):
        name, block = rng.choice(targets)
        at, flipped = rng.randrange(min(len(block), rng.choice((20, 600, 4096)))), bytearray(block)
        flipped[at] ^= 1 << rng.randrange(8)
        shutil.copytree(tmp_path / "sound", path)
        (path / "table.mdb").write_bytes(content.replace(block, flipped))
        assert not check(path).ok, (name, at)
        with suppress(StoreDamaged):  # opening reads some rows too
            failed = count_failed_reads(path, 100)
            assert name != ROWS or bool(failed) == (at >= values_start(block)), at
        shutil.rmtree(path)
