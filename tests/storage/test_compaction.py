"""Compaction shrinks the table's file and changes no data, whatever happens beside it."""

from __future__ import annotations

import errno
import os
import random
import shutil
import signal
import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice, pairwise, takewhile
from pathlib import Path
from typing import Any

import lmdb
import pytest

import crdtsync
from crdtsync.config import MIB
from crdtsync.errors import Closed, DiskFull, StoreDamaged, StoreInUse, TableFailed
from crdtsync.storage import compaction
from crdtsync.storage.compaction import PAUSE_MAX, PAUSE_MIN, Schedule, compact_directory
from crdtsync.storage.integrity.check import check
from crdtsync.storage.store import Store
from crdtsync.storage.table import lmdb_copy
from crdtsync.storage.table.kv import Changes, MemoryMap
from crdtsync.storage.table.lmdb_copy import TableCopy
from crdtsync.storage.table.lmdb_kv import LmdbMap
from tests.archives import unpack
from tests.platforms.marks import needs
from tests.storage.helpers import batch, check_invariants, open_store, set_register, state_of
from tests.storage.test_full_disk import small_disk  # noqa: F401
from tests.system.integration.waiting import until

SECONDS = 60.0
GOLDEN = Path(__file__).parents[1] / "golden"


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_copy, "STEP_SECONDS", 0.0)
    monkeypatch.setattr(lmdb_copy, "BATCH_BYTES", 32 << 10)
    monkeypatch.setattr(lmdb_copy, "MAP_BYTES", 64 << 10)
    monkeypatch.setattr(compaction, "READERS_WAIT", 0.0)


def write(store: Store, numbers: range, size: int) -> None:
    for number in numbers:
        store.transact("default", lambda txn, number=number: set_register(txn, f"r{number}", "x" * size))
    store.checkpoint()


def sparse_store(path: Path, **settings: Any) -> Store:
    """Open a store whose table has about 100 KB of data in a file of 1 MB."""
    store = open_store(path, **settings)
    write(store, range(300), 3000)
    write(store, range(300), 200)
    return store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(sparse_store(tmp_path / "store")) as opened:
        yield opened


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "store" / "table.mdb"


def between_steps(monkeypatch: pytest.MonkeyPatch, call: Callable[[], object]) -> None:
    step = TableCopy.step

    def stepping(copy: TableCopy) -> bool:
        if step(copy):
            return True
        call()
        return False

    monkeypatch.setattr(TableCopy, "step", stepping)


def leftovers(directory: Path) -> list[Path]:
    return list(directory.glob("table.mdb.*"))


def deleted_but_open(file: Path) -> bool:
    return f"{file} (deleted)" in Path("/proc/self/maps").read_text()


def assert_reopens(directory: Path, state: tuple[Any, ...]) -> None:
    with closing(open_store(directory, verify_on_open="always")) as reopened:
        assert state_of(reopened) == state
    assert check(directory).ok and not leftovers(directory)


@needs("online compaction")
def test_the_file_shrinks_and_keeps_its_data_mode_and_owner(store: Store, file: Path) -> None:
    file.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(file, 1234, 1235)
    state, before, stats = state_of(store), file.stat(), store.stats()
    assert stats["table_free_bytes"] > stats["table_bytes"] / 2
    done, after = store.compact(), file.stat()
    assert done.before_bytes == stats["table_bytes"] and done.after_bytes == after.st_size < before.st_size / 3
    assert store.stats()["table_free_bytes"] < stats["table_free_bytes"] / 8
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)
    assert state_of(store) == state and store.counters["compactions"] == 1
    assert not leftovers(file.parent) and not deleted_but_open(file)
    write(store, range(290, 310), 10)
    check_invariants(store)
    state = state_of(store)
    store.close()
    assert_reopens(file.parent, state)


@needs("online compaction")
@pytest.mark.parametrize("end", [Store.close, Store.abandon])
def test_the_next_open_trusts_the_new_file(store: Store, file: Path, end: Callable[[Store], None]) -> None:
    store.compact()
    end(store)
    with closing(open_store(file.parent)) as reopened:
        assert not reopened.counters["tables_verified"]


@pytest.mark.parametrize("seed", range(3))
def test_commits_between_steps_reach_the_copy(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_copy, "BATCH_ENTRIES", 8)
    rng, model, steps = random.Random(seed), MemoryMap(), 0
    names = ["rows", "log", "dead", "meta"]

    def commit(count: int) -> None:
        both = Changes(), Changes()
        for name in names:
            keys = [b"%08d" % number for number in rng.sample(range(600), count)]
            pairs = [(key, rng.randbytes(rng.choice((0, 30, 300, 9000)))) for key in keys[count // 3 :]]
            for changes in both:
                changes.delete(name, keys[: count // 3])
                changes.put(name, pairs)
        table.commit(both[0])
        model.commit(both[1])

    with closing(LmdbMap(tmp_path / "table.mdb", 1 << 26)) as table, closing(TableCopy(table)) as copy:
        commit(150)
        while not copy.step():
            steps += 1
            names += ["actors"] * (steps == 5)  # a new database, which sorts before the copied ones
            commit(3)
        assert steps > 20 and copy.replaced is not None
        copy.replaced.close()
        with closing(table.snapshot()) as snapshot:
            for name in names:
                assert list(snapshot.range(name, b"")) == list(model.snapshot().range(name, b""))


@pytest.mark.long
def test_writers_and_checkpoints_continue(tmp_path: Path) -> None:
    stop, counts = threading.Event(), [0, 0]

    def run(index: int) -> None:
        while not stop.wait(0.0005):
            node.lwwregister(f"w{index}:{counts[index] % 500}").set("x" * 200)
            counts[index] = node.pncounter(f"count{index}").add(1)

    with crdtsync.open(tmp_path, checkpoint_interval=0.005) as node:
        threads = [threading.Thread(target=run, args=(index,)) for index in range(2)]
        for thread in threads:
            thread.start()
        try:
            for goal in range(100, 600, 100):
                until(lambda goal=goal: min(counts) > goal, SECONDS)
                node.compact()
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        digest = node.digest()
    assert check(tmp_path).ok
    with crdtsync.open(tmp_path) as node:
        assert node.digest() == digest and [node.pncounter(f"count{index}").value for index in range(2)] == counts


@needs("online compaction")
def test_a_backup_keeps_reading_the_old_file(tmp_path: Path) -> None:
    file = tmp_path / "store" / "table.mdb"
    with crdtsync.open(file.parent) as node:
        for number in range(300):
            node.lwwregister(f"r{number}").set(random.Random(number).randbytes(3000))
        digest = node.digest()
        with node.backup_stream() as stream:
            pieces = [next(stream)]
            for number in range(2):
                node.delete(f"r{number}")
                node.compact()
            node._store.maintain()
            assert deleted_but_open(file)
            pieces += stream
        node._store.maintain()
        assert not deleted_but_open(file)
    (tmp_path / "backup").write_bytes(b"".join(pieces))
    with crdtsync.open(None) as other:
        other.restore(tmp_path / "backup")
        assert other.digest() == digest


@pytest.mark.long
def test_a_kill_at_any_line_loses_nothing(store: Store, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy of the directory is what a kill would leave. One is taken whenever a line has changed the files."""
    rng, images, seen, state = random.Random(1), [], [None], [state_of(store)]

    def change() -> None:
        sys.settrace(None)
        batch(store, rng)
        store.checkpoint()
        batch(store, rng)
        state[0] = state_of(store)
        sys.settrace(trace)

    def trace(frame: Any, event: str, argument: Any) -> Any:
        if not frame.f_code.co_filename.endswith(("lmdb_copy.py", "lmdb_kv.py", "compaction.py", "clean_shutdown.py")):
            return None
        files = [(each.name, each.inode(), each.stat().st_size) for each in os.scandir(file.parent)]
        if files != seen[0]:
            seen[0], image = files, file.parent.with_name(f"image-{len(images)}")
            subprocess.run(["cp", "-r", file.parent, image], check=True)  # closing a file here would drop LMDB's locks
            images.append((image, state[0]))
        return trace

    between_steps(monkeypatch, change)
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        store.compact()
    finally:
        sys.settrace(previous)
    found = {tuple(sorted(path.name for path in leftovers(image))) for image, _ in images}
    assert found == {(), ("table.mdb.new", "table.mdb.new-lock"), ("table.mdb.new-lock",)}
    for image, expected in images:
        assert_reopens(image, expected)
        shutil.rmtree(image)


@needs("online compaction")
def test_nothing_is_committed_until_the_rename_is_durable(
    store: Store, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(path: str) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(lmdb_copy, "sync_directory", fail)
    with pytest.raises(TableFailed, match="cannot be compacted"):
        store.compact()
    with pytest.raises(TableFailed):
        write(store, range(1), 10)
    state, synced = state_of(store), []
    store.abandon()
    monkeypatch.setattr(lmdb_copy, "sync_directory", synced.append)
    assert_reopens(file.parent, state)
    assert synced == [str(file.parent)]


@needs("online compaction")
@pytest.mark.parametrize("call", ["os.replace", "os.chmod", "crdtsync.storage.table.lmdb_copy.sync_directory"])
def test_the_store_works_on_after_an_io_error(store: Store, file: Path, call: str) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    store.wal.journal.prepare()  # the next segment, which the compaction begins, is renamed into place too
    with pytest.MonkeyPatch.context() as patch, pytest.raises(TableFailed, match="Input/output error"):
        patch.setattr(call, fail)
        store.compact()
    write(store, range(5), 10)
    assert store.counters["compactions_failed"] == 1 and not leftovers(file.parent)
    store.compact()
    state = state_of(store)
    store.close()
    assert_reopens(file.parent, state)


@needs("online compaction")
@pytest.mark.parametrize("when", ["before", "between steps", "within a step"])
def test_a_full_disk(small_disk: Path, when: str, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    def fill() -> None:
        with open(small_disk / "filler", "ab") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small_disk).free)

    monkeypatch.setattr(compaction, "ROOM_FOR_ERRORS", 64 << 10)
    with closing(sparse_store(small_disk / "store")) as store:
        state, write_batch = state_of(store), TableCopy._write
        with pytest.MonkeyPatch.context() as patch, pytest.raises(DiskFull, match="no room to compact"):
            if when == "before":
                fill()
            elif when == "between steps":
                between_steps(patch, fill)
            else:
                patch.setattr(TableCopy, "_write", lambda *given, **named: fill() or write_batch(*given, **named))
            store.compact()
        assert state_of(store) == state and not leftovers(small_disk / "store")
        (small_disk / "filler").unlink()
        write(store, range(5), 10)
        done, state = store.compact(), state_of(store)
        assert done.after_bytes < done.before_bytes / 3
    assert_reopens(small_disk / "store", state)


@needs("online compaction")
def test_closing_cancels_a_compaction(store: Store, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state, closer = state_of(store), threading.Thread(target=store.close)

    def close() -> None:
        assert store.stats()["compacting"]
        closer.start()
        assert store.compactor._stopping.wait(SECONDS)

    between_steps(monkeypatch, close)
    with pytest.raises(Closed, match="during the compaction"):
        store.compact()
    closer.join()
    assert not leftovers(file.parent)
    assert_reopens(file.parent, state)


def test_keys_out_of_order_are_not_dropped(tmp_path: Path) -> None:
    file = tmp_path / "table.mdb"
    with lmdb.open(str(file), subdir=False, max_dbs=1, lib_version=0) as env:
        handle = env.open_db(b"dead")
        with env.begin(handle, write=True) as txn:
            txn.cursor().putmulti([(b"key-%d" % number, b"") for number in range(5)])
    file.write_bytes(file.read_bytes().replace(b"key-3", b"key-0"))
    with closing(LmdbMap(file, 1 << 26)) as table, closing(TableCopy(table)) as copy:
        with pytest.raises(StoreDamaged, match="out of order"):
            copy.step()
        assert copy.replaced is None


@needs("online compaction")
def test_a_linked_table_is_refused(store: Store, file: Path, tmp_path: Path) -> None:
    file.symlink_to(file.rename(tmp_path / "elsewhere"))
    with pytest.raises(TableFailed, match="symbolic link"):
        store.compact()


@pytest.mark.parametrize("end", [Store.close, Store.abandon])
def test_a_stopped_store(store: Store, file: Path, end: Callable[[Store], None]) -> None:
    with pytest.raises(StoreInUse):
        compact_directory(file.parent)
    batch(store, random.Random(1))  # in the WAL only, if the store is abandoned
    state = state_of(store)
    end(store)
    done = compact_directory(file.parent)
    assert done.after_bytes == file.stat().st_size < done.before_bytes / 3
    assert_reopens(file.parent, state)


@pytest.mark.parametrize("name", ["storage-v1.4", "storage-v1.5"])
def test_a_stopped_store_keeps_its_earlier_format(tmp_path: Path, name: str) -> None:
    with tarfile.open(GOLDEN / name / "store.tar.gz") as archive:
        unpack(archive, tmp_path)
    (marker,) = tmp_path.rglob("CRDTSYNC")
    text, figures = marker.read_text(), check(marker.parent).figures
    compact_directory(marker.parent)
    report = check(marker.parent)
    assert report.ok and (marker.read_text(), report.figures) == (text, figures)


@needs("online compaction")
@pytest.mark.parametrize("enabled", [True, False])
def test_maintenance_compacts_a_mostly_free_table(
    tmp_path: Path, enabled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "FREE_MIN", 1)
    with closing(sparse_store(tmp_path, auto_compact=enabled)) as store:
        store.maintain()
        store.maintain()
        for thread in threading.enumerate():
            if thread.name.startswith("crdtsync-compactor"):
                thread.join()
        assert store.counters["compactions"] == enabled


@pytest.mark.parametrize(
    ("before", "now", "due"),
    [
        ((1000, 600), (1000, 600), True),
        ((1000, 600), (1000, 590), True),
        ((1000, 500), (1000, 500), False),  # not mostly free
        ((40, 30), (40, 30), False),  # too little to gain
        ((1000, 490), (1000, 510), False),  # only just
        ((1000, 800), (1000, 700), False),  # a load is using the free pages
        ((1000, 600), (1001, 601), False),  # the file is growing
        ((1000, 600), (1000, 800), False),  # deletes are freeing more
    ],
)
def test_when_a_compaction_is_due(before: tuple[int, int], now: tuple[int, int], due: bool) -> None:
    schedule = Schedule()
    assert not schedule.is_due(0, before[0] * MIB, before[1] * MIB)
    assert schedule.is_due(60, now[0] * MIB, now[1] * MIB) == due


def test_a_file_that_keeps_growing_back_is_compacted_ever_less_often() -> None:
    schedule = Schedule()

    def pauses(start: int) -> list[int]:
        times = [now for now in range(start, start + 400_000, 60) if schedule.is_due(now, 1000 * MIB, 600 * MIB)]
        return [later - earlier for earlier, later in pairwise(times)]

    first = pauses(0)
    assert first[:3] == [PAUSE_MIN, 2 * PAUSE_MIN, 4 * PAUSE_MIN] and first[-2:] == [PAUSE_MAX, PAUSE_MAX]
    assert pauses(1_200_000) == first  # after a quiet time


WRITER = """
import os, sys, threading, crdtsync
node = crdtsync.open(sys.argv[1], checkpoint_interval=0.01)
def compact():
    try:
        while True:
            node.compact()
            os.write(1, b"compacted\\n")
    finally:
        os._exit(1)
threading.Thread(target=compact).start()
while True:
    count = node.pncounter("count").value + 1
    with node.batch():
        node.lwwregister(f"r{count * 7919 % 5000}").set(f"{count:500}")
        node.pncounter("count").increment()
    os.write(1, b"%d\\n" % count)
"""


@pytest.mark.long
def test_real_kills_while_writing_and_compacting(tmp_path: Path) -> None:
    rng = random.Random(1)
    for _ in range(25):
        with subprocess.Popen([sys.executable, "-c", WRITER, tmp_path], stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None
            lines = list(takewhile("compacted\n".__ne__, child.stdout))
            lines += islice(child.stdout, rng.randrange(100, 3000))
            child.kill()
            returned = max(int(line) for line in (*lines, *child.stdout) if line != "compacted\n")
        assert child.returncode == -signal.SIGKILL
        with crdtsync.open(tmp_path) as node:
            count = node.pncounter("count").value
            assert returned <= count <= returned + 1
            for number in range(max(count - 4999, 1), count + 1):
                assert node.lwwregister(f"r{number * 7919 % 5000}").value == f"{number:500}"
        assert check(tmp_path).ok and not leftovers(tmp_path)
