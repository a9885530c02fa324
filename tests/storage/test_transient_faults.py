"""Transient disk faults: operations fail while the fault lasts, and succeed again afterwards."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from crdtsync.errors import CrdtsyncError, DiskFull, JournalFailed, RowDamaged, TableFailed
from crdtsync.storage.background import Background
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import Changes, MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.support.portable import files
from tests.platforms.marks import needs
from tests.storage.helpers import (
    add,
    begin_segment,
    bucket_of,
    check_invariants,
    element,
    open_store,
    open_store_on,
    rows_of,
    set_register,
    state_of,
)
from tests.storage.interrupting import Interrupted
from tests.storage.test_damage import damaged_pair, repair
from tests.storage.test_wal_sync import SMALL, SlowDisk
from tests.system.integration.waiting import until

SEGMENT = 1 << 16


@contextmanager
def no_new_files(monkeypatch: pytest.MonkeyPatch, number: int) -> Iterator[None]:
    """Make every file creation fail with errno `number`."""
    opener, name = (files.windows, "open_file") if sys.platform == "win32" else (os, "open")
    real_open = getattr(opener, name)

    def refuse(path: Any, flags: int, *rest: Any, **more: Any) -> int:
        if flags & os.O_CREAT:
            raise OSError(number, os.strerror(number), str(path))
        return real_open(path, flags, *rest, **more)

    with monkeypatch.context() as patch:
        patch.setattr(opener, name, refuse)
        yield


def fill(store: Store) -> None:
    """Write more than one segment of data."""
    for number in range(SEGMENT // 3000 + 1):
        store.transact("default", lambda txn, number=number: set_register(txn, f"r{number}", "x" * 3000))


@pytest.mark.parametrize(
    ("number", "error"),
    [(errno.ENOSPC, DiskFull), (errno.EDQUOT, DiskFull), (errno.EMFILE, JournalFailed), (errno.EIO, JournalFailed)],
)
def test_segment_creation_failure_blocks_writes_only_while_it_lasts(
    number: int, error: type[CrdtsyncError], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFS cannot create a directory entry on a full disk, and a busy server may run out of file descriptors."""
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT)
    with no_new_files(monkeypatch, number):
        with pytest.raises(error):
            fill(store)
        before = state_of(store)
        with pytest.raises(error):
            store.wal.prepare()
        store.flush()
        assert state_of(store) == before and not store.wal.failure()
    fill(store)
    after = state_of(store)
    store.abandon()
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT)
    assert state_of(store) == after
    store.close()


def test_flusher_survives_a_segment_creation_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.storage.background.PAUSE", 0.0)
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT, checkpoint_interval=3600.0)
    background = Background(store)
    background.start()
    with no_new_files(monkeypatch, errno.EMFILE):
        store.transact("default", lambda txn: set_register(txn, "r", "x" * (SEGMENT // 2)))
        until(lambda: store.counters["journal_failed"] > 0)
    store.transact("default", lambda txn: add(txn, "s", 1))
    until(lambda: store.wal.synced_record == store.wal.last_record and not store.wal.journal.wants_spare())
    background.stop()
    store.close()


def descriptor_of_meta_pages(table: Path) -> int:
    """Return the O_DSYNC file descriptor through which LMDB writes the meta page that completes a commit."""
    import fcntl

    for name in os.listdir("/proc/self/fd"):
        try:
            same = os.path.samefile(f"/proc/self/fd/{name}", table)
        except OSError:  # the descriptor of the directory listing itself
            continue
        if same and fcntl.fcntl(int(name), fcntl.F_GETFL) & os.O_DSYNC:
            return int(name)
    raise AssertionError("LMDB has no such descriptor")


def fail_to_commit(store: Store, table: Path) -> None:
    """Run a checkpoint whose meta page write fails with ENOSPC."""
    meta = descriptor_of_meta_pages(table)
    kept, full = os.dup(meta), os.open("/dev/full", os.O_RDWR)
    os.dup2(full, meta)
    with pytest.raises((TableFailed, DiskFull)):
        store.checkpoint()
    os.dup2(kept, meta)
    os.close(kept)
    os.close(full)


@needs("/proc")
def test_table_is_usable_again_after_a_failed_meta_page_write(tmp_path: Path) -> None:
    """After such a failure LMDB rejects all operations, including reads, until the file is reopened."""
    store = open_store(tmp_path / "s")
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    store.transact("default", lambda txn: add(txn, "s", 2))
    fail_to_commit(store, tmp_path / "s" / "table.mdb")
    assert len(rows_of(store)) == 2
    store.transact("default", lambda txn: add(txn, "s", 3))
    assert store.checkpoint()
    check_invariants(store)
    after = state_of(store)
    store.close()
    store = open_store(tmp_path / "s")
    assert state_of(store) == after
    store.close()


@needs("/proc")
@pytest.mark.parametrize("reader", ["backup", "transfer"])
def test_failed_table_is_reopened_despite_an_open_reader(reader: str, tmp_path: Path) -> None:
    """A backup may take hours, and may be what filled the disk. Reads and checkpoints cannot wait for it."""
    store = open_store(tmp_path / "s")
    for number in range(3000):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
    store.checkpoint()
    held = store.backups.snapshot() if reader == "backup" else store.deltas.stream("default", {}, 1000)
    store.transact("default", lambda txn: add(txn, "s", -1))
    fail_to_commit(store, tmp_path / "s" / "table.mdb")
    assert store.checkpoint()
    assert len(rows_of(store)) == 3001
    del held
    store.close()


class UndeletableDisk(MemoryDisk):
    """A disk that fails to delete files while `undeletable` is set."""

    undeletable = False

    def remove(self, name: str) -> None:
        if self.undeletable:
            raise OSError(errno.EIO, os.strerror(errno.EIO), name)
        super().remove(name)


def test_checkpoint_succeeds_even_if_old_segments_cannot_be_deleted() -> None:
    """Otherwise closing the store would fail and leave its directory locked."""
    disk, table = UndeletableDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SEGMENT)
    fill(store)
    old = disk.list()
    disk.undeletable = True
    assert store.checkpoint() and not store.checkpointer.is_dirty()
    store.transact("default", lambda txn: add(txn, "s", 1))
    after = state_of(store)
    store.close()
    assert set(old) <= set(disk.list())
    disk.undeletable = False
    store = open_store_on(disk, table, segment_bytes=SEGMENT)
    assert state_of(store) == after and not set(old) & set(disk.list())
    store.close()


class ShortSegment:
    """A segment whose writes can stop halfway, as when preallocated space is not really there, or on Ctrl-C."""

    def __init__(self, disk: ShortDisk, name: str, content: bytearray) -> None:
        self.disk, self.name, self.size, self.content = disk, name, len(content), content

    def write(self, offset: int, data: bytes) -> None:
        taken = len(data) // 2 if self.disk.short else len(data)
        self.content[offset : offset + taken] = data[:taken]
        if self.disk.short:
            raise self.disk.short

    def sync(self) -> None:
        """Do nothing, like any in-memory segment."""

    def close(self) -> None:
        """Do nothing, like any in-memory segment."""


class ShortDisk(MemoryDisk):
    short: BaseException | None = None

    def create(self, name: str, size: int, head: bytes = b"") -> ShortSegment:
        super().create(name, size, head)
        return ShortSegment(self, name, self.files[name])


@pytest.mark.parametrize("error", [DiskFull("no room"), Interrupted()])
def test_partly_written_record_does_not_truncate_the_wal(error: BaseException) -> None:
    """Smaller records overwrite the start of the partial one, and the next record goes to a new segment."""
    disk, table = ShortDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SEGMENT)
    fill_to = SEGMENT - 5000
    while store.wal.journal.tail.offset < fill_to - 1100:
        store.transact("default", lambda txn: set_register(txn, "r", "x" * 1000))
    disk.short = error
    room = SEGMENT - store.wal.journal.tail.offset
    with pytest.raises(type(error)):
        store.transact("default", lambda txn: set_register(txn, "r", "x" * (room - 200)))
    disk.short = None
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.transact("default", lambda txn: set_register(txn, "r", "y" * (room - 50)))
    store.flush()
    store.transact("default", lambda txn: add(txn, "s", 2))
    after = state_of(store)
    store.abandon()
    assert state_of(open_store_on(disk, table, segment_bytes=SEGMENT)) == after


class FillingMap(MemoryMap):
    """A table that is full after `room` commits."""

    room = 1 << 30

    def commit(self, changes: Changes) -> None:
        if not self.room:
            raise DiskFull("no room")
        self.room -= 1
        super().commit(changes)


def test_table_that_fills_after_a_wal_failure_refers_to_no_missing_segment() -> None:
    """A partly committed checkpoint must not point to a segment that was never synced."""
    disk, table = SlowDisk(), FillingMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    begin_segment(store)

    def refuse() -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    disk.meanwhile, table.room = refuse, 1
    for _ in range(3):
        with suppress(JournalFailed, DiskFull):
            store.checkpoint()
    state = state_of(store)
    store.abandon()
    table.room = 1 << 30
    assert state_of(open_store_on(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_rows_repaired_during_a_checkpoint_are_counted_correctly_after_a_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The table still has the old rows at that point, and replaying the repair must not count them twice."""
    key = element("s", 3)
    a, b, seam = damaged_pair([key])
    with pytest.raises(RowDamaged):
        bucket_of(a).get(key)
    writing = a.checkpointer._write_buckets

    def meanwhile(*args: Any) -> Any:
        assert repair(a, b) == 1
        return writing(*args)

    monkeypatch.setattr(a.checkpointer, "_write_buckets", meanwhile)
    assert a.checkpoint()
    a.abandon()
    again = open_store_on(*seam, seed=9, name="a")
    assert again.buckets.row_counts("default") == {"rows": len(rows_of(again)), "dead_rows": 0}
    check_invariants(again)


def test_write_during_close_is_durable(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, table = SlowDisk(), MemoryMap()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 1))
    checkpoint = store.checkpoint

    def last() -> bool:
        done = checkpoint()
        store.transact("default", lambda txn: add(txn, "s", 2))  # as if from another thread
        return done

    monkeypatch.setattr(store, "checkpoint", last)
    store.close()
    assert len(rows_of(open_store_on(disk.cut_power(), table))) == 2


def test_creating_a_store_raises_disk_full_if_no_file_can_be_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with no_new_files(monkeypatch, errno.ENOSPC), pytest.raises(DiskFull):
        open_store(tmp_path / "s")
    open_store(tmp_path / "s").close()


@pytest.mark.parametrize("where", ["note", "checkpoint"])
def test_close_releases_the_directory_despite_errors(
    where: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writing the clean-shutdown state needs a file descriptor, and a checkpoint needs memory."""
    store = open_store(tmp_path / "s")
    store.transact("default", lambda txn: add(txn, "s", 1))

    def refuse(*_: Any) -> Any:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE)) if where == "note" else MemoryError

    with monkeypatch.context() as patch:
        if where == "note":
            patch.setattr(clean_shutdown, "open", refuse, raising=False)
        else:
            patch.setattr(store.core.table, "commit", refuse)
        store.close()
    again = open_store(tmp_path / "s")
    assert len(rows_of(again)) == 1
    again.close()
