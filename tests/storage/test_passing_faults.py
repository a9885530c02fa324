"""Disks that fail for a moment: what cannot be done is refused, and done once it can be."""

from __future__ import annotations

import errno
import fcntl
import os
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
from tests.storage.helpers import (
    add,
    begin_segment,
    bucket_of,
    check_inner,
    element,
    on_seams,
    open_store,
    rows_of,
    set_register,
    state_of,
)
from tests.storage.interrupting import Interrupted
from tests.storage.test_background import wait_for
from tests.storage.test_damage import damaged_pair, repair
from tests.storage.test_syncing import SMALL, SlowDisk

SEGMENT = 1 << 16


@contextmanager
def no_new_files(monkeypatch: pytest.MonkeyPatch, number: int) -> Iterator[None]:
    """Every file that would have to be made is refused with this error."""
    opening = os.open

    def refuse(path: Any, flags: int, *rest: Any, **more: Any) -> int:
        if flags & os.O_CREAT:
            raise OSError(number, os.strerror(number), str(path))
        return opening(path, flags, *rest, **more)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        yield


def fill(store: Store) -> None:
    """More than a segment holds."""
    for number in range(SEGMENT // 3000 + 1):
        store.transact("default", lambda txn, number=number: set_register(txn, f"r{number}", "x" * 3000))


@pytest.mark.parametrize(
    ("number", "error"),
    [(errno.ENOSPC, DiskFull), (errno.EDQUOT, DiskFull), (errno.EMFILE, JournalFailed), (errno.EIO, JournalFailed)],
)
def test_a_segment_that_cannot_be_made_for_now_stops_writes_only_until_it_can(
    number: int, error: type[CrdtsyncError], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFS has no room for a new name on a full disk, and a busy server may have no file descriptor left."""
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


def test_the_flusher_goes_on_when_a_segment_could_not_be_made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.storage.background.PAUSE", 0.0)
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT, checkpoint_interval=3600.0)
    background = Background(store)
    background.start()
    with no_new_files(monkeypatch, errno.EMFILE):
        store.transact("default", lambda txn: set_register(txn, "r", "x" * (SEGMENT // 2)))
        wait_for(lambda: store.counters["journal_failed"] > 0)
    store.transact("default", lambda txn: add(txn, "s", 1))
    wait_for(lambda: store.wal.synced_record == store.wal.last_record and not store.wal.journal.wants_spare())
    background.stop()
    store.close()


def descriptor_of_meta_pages(table: Path) -> int:
    """LMDB writes the page that makes a commit count through a descriptor of its own, which syncs by itself."""
    for name in os.listdir("/proc/self/fd"):
        try:
            same = os.path.samefile(f"/proc/self/fd/{name}", table)
        except OSError:  # that of the listing itself
            continue
        if same and fcntl.fcntl(int(name), fcntl.F_GETFL) & os.O_DSYNC:
            return int(name)
    raise AssertionError("LMDB has no such descriptor")


def fail_to_commit(store: Store, table: Path) -> None:
    """A checkpoint whose last page finds no room."""
    meta = descriptor_of_meta_pages(table)
    kept, full = os.dup(meta), os.open("/dev/full", os.O_RDWR)
    os.dup2(full, meta)
    with pytest.raises((TableFailed, DiskFull)):
        store.checkpoint()
    os.dup2(kept, meta)
    os.close(kept)
    os.close(full)


def test_a_table_whose_last_page_could_not_be_written_is_used_again(tmp_path: Path) -> None:
    """LMDB refuses everything from then on, reads as well, until the file is opened anew."""
    store = open_store(tmp_path / "s")
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    store.transact("default", lambda txn: add(txn, "s", 2))
    fail_to_commit(store, tmp_path / "s" / "table.mdb")
    assert len(rows_of(store)) == 2
    store.transact("default", lambda txn: add(txn, "s", 3))
    assert store.checkpoint()
    check_inner(store)
    after = state_of(store)
    store.close()
    store = open_store(tmp_path / "s")
    assert state_of(store) == after
    store.close()


@pytest.mark.parametrize("reader", ["backup", "transfer"])
def test_a_table_that_has_failed_is_opened_anew_though_somebody_reads_it(reader: str, tmp_path: Path) -> None:
    """A backup may take hours, and may be what has filled the disk: until its end nothing could be read or saved."""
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


class Keeping(MemoryDisk):
    """A disk that cannot delete anything, or not even look, for now."""

    keeping = False

    def remove(self, name: str) -> None:
        if self.keeping:
            raise OSError(errno.EIO, os.strerror(errno.EIO), name)
        super().remove(name)


def test_a_checkpoint_has_come_through_though_old_segments_cannot_be_deleted() -> None:
    """Else a store that is closed would stay open, and its directory locked."""
    disk, table = Keeping(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SEGMENT)
    fill(store)
    old = disk.list()
    disk.keeping = True
    assert store.checkpoint() and not store.checkpointer.is_dirty()
    store.transact("default", lambda txn: add(txn, "s", 1))
    after = state_of(store)
    store.close()
    assert set(old) <= set(disk.list())
    disk.keeping = False
    store = on_seams(disk, table, segment_bytes=SEGMENT)
    assert state_of(store) == after and not set(old) & set(disk.list())
    store.close()


class ShortSegment:
    """A segment of which a write ends with half a record: where room that was taken is none, or at ^C."""

    def __init__(self, disk: ShortDisk, name: str, content: bytearray) -> None:
        self.disk, self.name, self.size, self.content = disk, name, len(content), content

    def write(self, offset: int, data: bytes) -> None:
        taken = len(data) // 2 if self.disk.short else len(data)
        self.content[offset : offset + taken] = data[:taken]
        if self.disk.short:
            raise self.disk.short

    def sync(self) -> None:
        """As for any MemoryDisk."""

    def close(self) -> None:
        """Likewise."""


class ShortDisk(MemoryDisk):
    short: BaseException | None = None

    def create(self, name: str, size: int, head: bytes = b"") -> ShortSegment:
        super().create(name, size, head)
        return ShortSegment(self, name, self.files[name])


@pytest.mark.parametrize("error", [DiskFull("no room"), Interrupted()])
def test_half_a_record_does_not_end_the_journal(error: BaseException) -> None:
    """Smaller ones were written over its beginning, and the next one went into another segment."""
    disk, table = ShortDisk(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SEGMENT)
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
    assert state_of(on_seams(disk, table, segment_bytes=SEGMENT)) == after


class Filling(MemoryMap):
    """A table that has room for so many commits."""

    room = 1 << 30

    def commit(self, changes: Changes) -> None:
        if not self.room:
            raise DiskFull("no room")
        self.room -= 1
        super().commit(changes)


def test_a_table_that_fills_up_after_the_journal_has_failed_names_no_segment_that_is_not_there() -> None:
    """What a checkpoint had begun with came to the table alone, and named a segment that had never been synced."""
    disk, table = SlowDisk(), Filling()
    store = on_seams(disk, table, segment_bytes=SMALL)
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
    assert state_of(on_seams(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_rows_mended_while_a_checkpoint_is_written_are_counted_right_after_a_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The table still has them then, and what the journal tells of their repair counts them again."""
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
    again = on_seams(*seam, seed=9, name="a")
    assert again.buckets.row_counts("default") == {"rows": len(rows_of(again)), "dead_rows": 0}
    check_inner(again)


def test_what_is_written_while_a_store_is_closed_is_on_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, table = SlowDisk(), MemoryMap()
    store = on_seams(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 1))
    checkpoint = store.checkpoint

    def last() -> bool:
        done = checkpoint()
        store.transact("default", lambda txn: add(txn, "s", 2))  # of another thread
        return done

    monkeypatch.setattr(store, "checkpoint", last)
    store.close()
    assert len(rows_of(on_seams(disk.cut_power(), table))) == 2


def test_a_new_store_where_no_file_can_be_made_is_refused_as_on_any_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with no_new_files(monkeypatch, errno.ENOSPC), pytest.raises(DiskFull):
        open_store(tmp_path / "s")
    open_store(tmp_path / "s").close()


@pytest.mark.parametrize("where", ["note", "checkpoint"])
def test_a_store_lets_go_of_its_directory_whatever_goes_wrong_at_its_end(
    where: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A note of how the table was left takes a file descriptor, and a checkpoint memory."""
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
