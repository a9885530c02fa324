"""WAL syncs concurrent with writes, and how the WAL records which records were synced."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from crdtsync.errors import Closed, JournalFailed, StoreDamaged
from crdtsync.storage.background import Background
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk, MemorySegment
from crdtsync.storage.wal.framing import decode_header
from tests.storage.helpers import add, begin_segment, open_store, open_store_on, rows_of, state_of
from tests.storage.test_recovery import copy_of
from tests.system.integration.waiting import until

SMALL = 1 << 11


class SlowSegment(MemorySegment):
    """A segment for which only the data written before the last sync started is durable."""

    def __init__(self, name: str, content: bytearray, disk: SlowDisk) -> None:
        super().__init__(name, content)
        self.disk = disk

    def sync(self) -> None:
        durable = bytes(self.memory)
        self.disk.meanwhile()
        self.disk.durable[id(self.memory)] = durable


class SlowDisk(MemoryDisk):
    """A disk that calls `meanwhile` in the middle of each sync."""

    def __init__(self) -> None:
        super().__init__()
        self.durable: dict[int, bytes] = {}
        self.meanwhile: Callable[[], object] = lambda: None

    def create(self, name: str, size: int, head: bytes = b"") -> SlowSegment:
        super().create(name, size, head)
        self.durable[id(self.files[name])] = bytes(self.files[name])
        return SlowSegment(name, self.files[name], self)

    def write(self, name: str, data: bytes) -> None:
        super().write(name, data)
        self.durable[id(self.files[name])] = data

    def cut_power(self) -> MemoryDisk:
        """Return a disk with only the durable data: the worst case after a power cut."""
        left = MemoryDisk()
        left.files = {name: bytearray(self.durable[id(content)]) for name, content in self.files.items()}
        return left


def test_a_segment_that_fills_up_while_it_is_synced_is_synced_again() -> None:
    """Records appended during the sync are not covered by it, even though the segment is now full."""
    disk, table = SlowDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    store.transact("default", lambda txn: add(txn, "s", 0))

    def fill() -> None:
        disk.meanwhile = lambda: None
        begin_segment(store)

    disk.meanwhile = fill
    store.flush()
    store.flush()
    state = state_of(store)
    store.abandon()
    assert state_of(open_store_on(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_checkpoint_refers_to_no_unsynced_segment() -> None:
    """Otherwise a power cut would leave a segment without its header, which recovery treats as corruption."""
    disk, table = SlowDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    begin_segment(store)
    store.checkpoint()
    state = state_of(store)
    store.abandon()
    assert state_of(open_store_on(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_checkpoint_starts_even_if_a_segment_fills_up_during_each_sync() -> None:
    """On a disk slower than the writers, the checkpoint must not be delayed until they stall."""
    disk, table = SlowDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    written = 0

    def fill() -> None:
        nonlocal written
        begun = store.wal.journal.segments()
        while store.wal.journal.segments() == begun and not store.lock._is_owned():  # writers would block on it
            written += 1
            assert written < 1000, "the checkpoint never starts"
            store.transact("default", lambda txn, number=written: add(txn, "s", number))

    fill()
    disk.meanwhile = fill
    assert store.checkpoint()


@pytest.mark.parametrize("by_checkpoint", [False, True])
def test_checkpoint_after_a_wal_failure_refers_to_no_unsynced_segment(by_checkpoint: bool) -> None:
    """A segment's first sync fails. A power cut or crash follows, before or after old segments are deleted."""
    disk, table = SlowDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    begin_segment(store)

    def refuse() -> None:
        raise OSError(errno.EIO, "Input/output error")

    disk.meanwhile = refuse
    if by_checkpoint:
        before = disk.cut_power(), copy_of(disk, table)[0]
    else:
        with pytest.raises(JournalFailed):
            store.flush()
        before = disk.cut_power(), copy_of(disk, table)[0]
    assert store.checkpoint() and store.wal.failure()
    state = state_of(store)
    store.abandon()
    for left in (*before, disk.cut_power()):
        assert state_of(open_store_on(left, copy_of(disk, table)[1], segment_bytes=SMALL)) == state


def synced_in_header(store: Store) -> int:
    """Return the synced record number from the header of the current segment."""
    header = decode_header(store.core.disk.read(store.wal.journal._segment.name))
    assert header is not None
    return header.synced


def make_syncs_fail(store: Store) -> None:
    """Put a file behind the WAL's descriptor that no system can sync."""
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), store.wal.journal._segment.file)  # type: ignore[attr-defined]


def write_and_wait(store: Store, count: int) -> None:
    for number in range(count):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
        assert store.wal.synced_record == store.wal.last_record


def test_header_is_not_rewritten_for_each_synced_record(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    before = synced_in_header(store)
    write_and_wait(store, 5)
    assert synced_in_header(store) == before
    background = Background(store)
    background.start()
    until(lambda: synced_in_header(store) == store.wal.last_record)  # the last write triggered a flusher round
    write_and_wait(store, 5)
    until(lambda: synced_in_header(store) == store.wal.last_record)
    background.stop()
    store.close()


def test_flusher_notes_its_last_sync_in_the_header_and_then_rests(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", checkpoint_interval=3600.0)
    background = Background(store)
    background.start()
    for number in range(3):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
        until(lambda: synced_in_header(store) == store.wal.last_record and not store.wal.appended.up)
    background.stop()
    store.close()


@pytest.mark.parametrize("flushed", [False, True])
def test_bad_last_record_is_corruption_once_the_header_marks_it_synced(tmp_path: Path, flushed: bool) -> None:
    """Until then, corruption of everything after the recorded position is indistinguishable from a torn tail."""
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 5)
    if flushed:
        store.flush()
    name, last = store.wal.journal._segment.name, store.wal.journal.tail.offset - 1
    store.abandon()
    with open(tmp_path / "s" / "journal" / name, "r+b") as file:
        file.seek(last)
        byte = file.read(1)[0]
        file.seek(last)
        file.write(bytes([byte ^ 1]))
    if flushed:
        with pytest.raises(StoreDamaged, match="fails its checksum"):
            open_store(tmp_path / "s")
    else:
        assert len(rows_of(open_store(tmp_path / "s"))) == 4


def test_fast_path_sync_needs_a_single_segment_and_no_running_sync(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each", segment_bytes=1 << 12)
    write_and_wait(store, 2)
    assert store.core.writer.sync()
    store.core.writer.syncing = True
    assert not store.core.writer.sync()
    store.core.writer.syncing = False
    segment = store.wal.journal._segment
    while store.wal.journal._segment is segment:
        store.transact("default", lambda txn: add(txn, "s", store.wal.last_record), wait=False)
    assert not store.core.writer.sync()  # there are two files to sync
    write_and_wait(store, 1)
    assert store.core.writer.sync()
    store.close()
    assert not store.core.writer.sync()


def test_failed_fast_path_sync_fails_the_wal(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
    make_syncs_fail(store)
    for _ in range(2):
        with pytest.raises(JournalFailed):
            store.wal.wait_durable(store.wal.last_record)
    assert not store.core.writer.syncing and store.wal.synced_record < store.wal.last_record
    assert store.counters["journal_failed"] == 2
    store.close()


def test_wait_durable_succeeds_after_close_for_a_written_record() -> None:
    """The write is durable, so an error would make the caller repeat it."""
    store = open_store_on(MemoryDisk(), MemoryMap())
    store.transact("a", lambda txn: add(txn, "s", 1))
    record = store.wal.last_record
    store.close()
    store.wal.wait_durable(record)
    with pytest.raises(Closed):
        store.wal.wait_durable(record + 1)
