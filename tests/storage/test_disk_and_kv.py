"""Contract tests for every implementation of Disk and OrderedMap, including the in-memory ones."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path

import lmdb
import pytest

from crdtsync.devtools.bench.drivers.footprint import anonymous
from crdtsync.errors import DiskFull, StoreDamaged
from crdtsync.storage.table.kv import Changes, MemoryMap, OrderedMap, Snapshot
from crdtsync.storage.table.lmdb_kv import LARGE_COMMIT, LmdbMap
from crdtsync.storage.wal.disk import Disk, MemoryDisk
from crdtsync.storage.wal.mmap_disk import MappedDisk, PlainDisk, open_disk
from crdtsync.support.portable import file_system
from crdtsync.support.portable.allocators import malloc_trim
from crdtsync.support.portable.host import c_function
from tests.platforms.marks import needs
from tests.storage.helpers import open_store, rows_of, set_register
from tests.storage.interrupting import Interrupted, interrupted

TRIMS = c_function("malloc_trim") is not None
DISKS: dict[str, Callable[[Path], Disk]] = {
    "memory": lambda path: MemoryDisk(),
    "plain": lambda path: PlainDisk(path / "d"),
    "mapped": lambda path: MappedDisk(path / "d"),
}
MAPS: dict[str, Callable[[Path], OrderedMap]] = {
    "memory": lambda path: MemoryMap(),
    "lmdb": lambda path: LmdbMap(path / "m", 1 << 26),
}


@pytest.fixture(params=DISKS)
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Disk:
    return DISKS[request.param](tmp_path)


@pytest.fixture(params=MAPS)
def table(request: pytest.FixtureRequest, tmp_path: Path) -> OrderedMap:
    return MAPS[request.param](tmp_path)


def test_segment_starts_zeroed_and_accepts_writes_at_any_offset(disk: Disk) -> None:
    segment = disk.create("a", 5000)
    assert (segment.name, segment.size) == ("a", 5000)
    assert disk.read("a") == bytes(5000)
    segment.write(10, b"hello")
    segment.write(4995, b"world")
    assert disk.read("a") == bytes(10) + b"hello" + bytes(4980) + b"world"
    segment.sync()
    segment.close()
    assert disk.read("a")[10:15] == b"hello"
    disk.create("b", 100, b"head").close()
    assert disk.read("b") == b"head" + bytes(96)


def test_files_are_listed_put_renamed_and_removed(disk: Disk) -> None:
    disk.create("b", 100).close()
    disk.write("a", b"whole")
    disk.write("a", b"again")
    assert disk.list() == ["a", "b"]
    assert disk.read("a") == b"again"
    disk.rename("a", "b")
    assert disk.list() == ["b"] and disk.read("b") == b"again"
    disk.remove("b")
    disk.remove("b")
    assert disk.list() == []
    with pytest.raises(FileNotFoundError):
        disk.read("b")
    assert disk.free() > 0


def test_a_memory_disk_can_be_full() -> None:
    disk = MemoryDisk(capacity=100)
    disk.create("a", 60)
    with pytest.raises(DiskFull):
        disk.create("b", 41)
    with pytest.raises(DiskFull):
        disk.write("b", bytes(41))
    assert disk.list() == ["a"]


def test_the_disk_follows_the_setting_and_the_file_system(tmp_path: Path) -> None:
    assert type(open_disk(tmp_path / "a", True)) is MappedDisk
    assert type(open_disk(tmp_path / "b", False)) is PlainDisk
    assert type(open_disk(tmp_path / "e", None, each=True)) is PlainDisk
    assert type(open_disk(tmp_path / "f", True, each=True)) is MappedDisk
    automatic = open_disk(tmp_path / "c", None)
    assert isinstance(automatic, MappedDisk) == (
        file_system(tmp_path) in ("ext2", "ext3", "ext4", "xfs", "tmpfs", "overlay")
    )


@needs("/proc")
def test_the_file_system_of_a_path_is_found() -> None:
    assert file_system("/proc") == "proc"


def test_half_created_files_are_deleted_on_open(tmp_path: Path) -> None:
    disk = open_disk(tmp_path / "d", False)
    disk.write("whole", b"x")
    (tmp_path / "d" / "half.new").write_bytes(b"x")
    assert open_disk(tmp_path / "d", False).list() == ["whole"]


def put(table: OrderedMap, pairs: dict[bytes, bytes], delete: list[bytes] = [], name: str = "rows") -> None:  # noqa: B006
    changes = Changes()
    changes.put(name, list(pairs.items()))
    changes.delete(name, delete)
    table.commit(changes)


def test_get_and_ranges(table: OrderedMap) -> None:
    put(table, {b"b": b"2", b"a": b"1", b"c": b"", b"\xff\xff": b"last"})
    snapshot = table.snapshot()
    assert snapshot.get("rows", b"a") == b"1"
    assert snapshot.get("rows", b"c") == b""
    assert snapshot.get("rows", b"d") is None
    assert snapshot.get("nothing", b"a") is None
    assert list(snapshot.range("nothing", b"")) == []
    assert [key for key, _ in snapshot.range("rows", b"")] == [b"a", b"b", b"c", b"\xff\xff"]
    assert list(snapshot.range("rows", b"a\0", b"c")) == [(b"b", b"2")]
    assert list(snapshot.range("rows", b"b", b"b")) == []
    snapshot.close()
    table.close()


def test_deletes_are_applied_before_puts(table: OrderedMap) -> None:
    put(table, {b"a": b"1", b"b": b"1"})
    put(table, {b"a": b"2"}, delete=[b"a", b"b", b"absent"])
    snapshot = table.snapshot()
    assert list(snapshot.range("rows", b"")) == [(b"a", b"2")]
    snapshot.close()
    table.close()


def test_last_put_of_a_duplicate_key_wins(table: OrderedMap) -> None:
    """Covers keys both below and above the largest existing key."""
    for turn in (b"first", b"second"):
        changes = Changes()
        changes.put("log", [(b"a", b"0"), (b"c", b"0"), (b"b", b"0"), (b"a", turn), (b"c", turn), (b"d", b"0")])
        table.commit(changes)
        snapshot = table.snapshot()
        assert list(snapshot.range("log", b"")) == [(b"a", turn), (b"b", b"0"), (b"c", turn), (b"d", b"0")]
        snapshot.close()
    table.close()


def test_snapshot_is_isolated_from_later_commits(table: OrderedMap) -> None:
    rng, model = random.Random(3), {}
    keys = [b"%04d" % n for n in range(700)]
    put(table, dict.fromkeys(keys[::2], b"0"))
    model = dict.fromkeys(keys[::2], b"0")
    for turn in range(8):
        snapshot, expected = table.snapshot(), sorted(model.items())
        running = snapshot.range("rows", b"")
        first = [next(running) for _ in range(10)]
        changed = dict.fromkeys(rng.sample(keys, 60), b"%d" % turn)
        gone = rng.sample(keys, 60)
        put(table, changed, gone)
        put(table, {b"x": b"y"}, name=f"later{turn}")
        assert snapshot.get(f"later{turn}", b"x") is None
        assert first + list(running) == expected
        assert list(snapshot.range("rows", b"0100", b"0500")) == [p for p in expected if b"0100" <= p[0] < b"0500"]
        assert all(snapshot.get("rows", key) == model.get(key) for key in keys)
        snapshot.close()
        model = {**{key: value for key, value in model.items() if key not in gone}, **changed}
    fresh = table.snapshot()
    assert list(fresh.range("rows", b"")) == sorted(model.items())
    fresh.close()
    table.maintain()
    assert table.used() > 0
    table.close()


def test_memory_map_frees_deleted_entries() -> None:
    """The event log is an example: its keys ascend while the oldest are deleted."""
    table, keys = MemoryMap(), [b"%08d" % number for number in range(3000)]
    for at in range(0, len(keys), 100):
        put(table, dict.fromkeys(keys[at : at + 100], b"x"), keys[max(at - 200, 0) : max(at - 100, 0)])
    assert list(table.database("rows")) == keys[-200:]
    assert len(table.database("rows")._blocks) < 12


@pytest.mark.parametrize("held", [4, 40])
@pytest.mark.parametrize("ends", [False, True])
def test_signal_handler_reads_consistent_rows_during_a_memory_map_commit(held: int, ends: bool) -> None:
    """A signal handler must not deadlock with its own thread, and Ctrl-C must not drop keys from later ranges."""
    rows = {b"%04d" % number: b"1" for number in range(held)}
    first, second, *rest = sorted(rows.items())
    for point in count(1):
        table = MemoryMap()
        put(table, rows)
        old = table.snapshot()

        def read_rows(table: MemoryMap = table, old: Snapshot = old, point: int = point) -> None:
            assert list(old.range("rows", b"")) == [first, second, *rest], point
            new = table.snapshot()
            assert set(rest) <= set(new.range("rows", b""))
            if ends:
                raise Interrupted

        def change(table: MemoryMap = table) -> None:
            put(table, {first[0]: b"2", b"last": b"1"}, [second[0]])

        was_interrupted = interrupted(point, change, within="", handler=read_rows)
        with suppress(Interrupted):
            read_rows()
        change()
        assert list(table.snapshot().range("rows", b"")) == [(first[0], b"2"), *rest, (b"last", b"1")]
        assert list(old.range("rows", b"")) == [first, second, *rest]
        if not was_interrupted:
            assert point > 10
            return


@pytest.mark.long
def test_lmdb_map_releases_memory_after_a_large_commit(tmp_path: Path) -> None:
    table = LmdbMap(tmp_path / "m", 1 << 30)
    put(table, {b"few": b"1"})
    assert not table.has_excess_memory()
    expected = {b"%08d" % number: bytes(3000) for number in range(LARGE_COMMIT + 1)}  # one 4 KiB page each
    put(table, expected)
    held = anonymous()
    snapshot = table.snapshot()
    assert table.has_excess_memory()
    table.trim_memory()
    assert table.has_excess_memory() and snapshot.get("rows", b"00000000") == bytes(3000)  # the snapshot is still open
    snapshot.close()
    table.trim_memory()
    malloc_trim()
    assert not table.has_excess_memory()
    if TRIMS:
        assert anonymous() < held - 3000 * LARGE_COMMIT
    put(table, {b"x": b"y"}, name="later")
    put(table, {b"few": b"2"}, [b"00000000"])
    snapshot = table.snapshot()
    assert snapshot.get("later", b"x") == b"y" and snapshot.get("rows", b"few") == b"2"
    del expected[b"00000000"]
    assert list(snapshot.range("rows", b"", b"a")) == list(expected.items())
    snapshot.close()
    table.close()


def test_lmdb_map_retries_a_failed_reopen_on_the_next_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    table = LmdbMap(tmp_path / "m", 1 << 28)
    put(table, {b"%08d" % number: b"1" for number in range(LARGE_COMMIT + 1)})
    real_open = lmdb.open

    def refuse(*args: object, **settings: object) -> None:
        raise lmdb.DiskError("Too many open files")

    monkeypatch.setattr(lmdb, "open", refuse)
    for call in (table.trim_memory, table.snapshot, table.used, lambda: put(table, {b"x": b"1"})):
        with pytest.raises(StoreDamaged, match="Too many open files"):
            call()
    monkeypatch.setattr(lmdb, "open", real_open)
    put(table, {b"x": b"1"})
    snapshot = table.snapshot()
    assert len(list(snapshot.range("rows", b""))) == LARGE_COMMIT + 2
    snapshot.close()
    put(table, {b"%08d" % number: b"2" for number in range(LARGE_COMMIT + 1)})
    table.trim_memory()
    assert not table.has_excess_memory()  # a snapshot that failed to open is not counted as open
    table.close()


@pytest.mark.long
def test_lmdb_map_grows_on_reserve_and_raises_when_full(tmp_path: Path) -> None:
    table = LmdbMap(tmp_path / "m", 1 << 20)
    for turn in range(40):
        table.reserve(100_000)
        put(table, {b"%08d" % (turn * 100 + n): bytes(1000) for n in range(100)})
    huge = {b"huge%d" % n: bytes(1 << 20) for n in range(80)}
    refused = 0
    while True:
        try:
            put(table, huge)
            break
        except DiskFull:
            refused += 1
            table.reserve(0)
    assert refused > 0
    snapshot = table.snapshot()
    assert sum(1 for _ in snapshot.range("rows", b"")) == 4080
    snapshot.close()
    table.close()
    again = LmdbMap(tmp_path / "m", 1 << 20)
    snapshot = again.snapshot()
    assert sum(1 for _ in snapshot.range("rows", b"")) == 4080
    snapshot.close()
    again.close()


@pytest.mark.long
def test_a_store_outgrows_a_small_map(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", map_bytes=1 << 20)
    for turn in range(30):
        store.transact("default", lambda txn, turn=turn: set_register(txn, f"r{turn}", "x" * 500_000))
        assert len(rows_of(store)) == turn + 1
        store.checkpoint()
    store.close()
    store = open_store(tmp_path / "s", map_bytes=1 << 20)
    assert len(rows_of(store)) == 30
    store.close()


def test_lmdb_keeps_what_was_committed(tmp_path: Path) -> None:
    table = LmdbMap(tmp_path / "m", 1 << 24)
    put(table, {b"a": b"1"})
    table.close()
    again = LmdbMap(tmp_path / "m", 1 << 24)
    snapshot = again.snapshot()
    assert snapshot.get("rows", b"a") == b"1"
    snapshot.close()
    again.close()
