"""Syncs of the journal while writers go on, and what tells later that a record had been synced."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from crdtsync import kernels
from crdtsync.errors import Closed, JournalFailed, StoreDamaged
from crdtsync.storage.background import Background
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk, MemorySegment
from crdtsync.storage.wal.framing import decode_header
from tests.storage.helpers import add, begin_segment, on_seams, open_store, rows_of, state_of
from tests.storage.test_background import wait_for
from tests.storage.test_recovery import copy_of

SMALL = 1 << 11


class SlowSegment(MemorySegment):
    """What its disk is sure to hold is what it was given before the last sync began."""

    def __init__(self, name: str, content: bytearray, disk: SlowDisk) -> None:
        super().__init__(name, content)
        self.disk = disk

    def sync(self) -> None:
        sure = bytes(self.memory)
        self.disk.meanwhile()
        self.disk.sure[id(self.memory)] = sure


class SlowDisk(MemoryDisk):
    """A disk whose syncs take long enough for something else to happen."""

    def __init__(self) -> None:
        super().__init__()
        self.sure: dict[int, bytes] = {}
        self.meanwhile: Callable[[], object] = lambda: None

    def create(self, name: str, size: int, head: bytes = b"") -> SlowSegment:
        super().create(name, size, head)
        self.sure[id(self.files[name])] = bytes(self.files[name])
        return SlowSegment(name, self.files[name], self)

    def write(self, name: str, data: bytes) -> None:
        super().write(name, data)
        self.sure[id(self.files[name])] = data

    def cut_power(self) -> MemoryDisk:
        """What is left of it at the worst."""
        left = MemoryDisk()
        left.files = {name: bytearray(self.sure[id(content)]) for name, content in self.files.items()}
        return left


def test_a_segment_that_fills_up_while_it_is_synced_is_synced_again() -> None:
    """What came into it meanwhile is in no sync yet, though the segment is done with."""
    disk, table = SlowDisk(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SMALL)
    store.transact("default", lambda txn: add(txn, "s", 0))

    def fill() -> None:
        disk.meanwhile = lambda: None
        begin_segment(store)

    disk.meanwhile = fill
    store.flush()
    store.flush()
    state = state_of(store)
    store.abandon()
    assert state_of(on_seams(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_a_checkpoint_names_no_segment_that_the_disk_may_not_have() -> None:
    """A power cut would leave a journal whose header is gone, which is damage."""
    disk, table = SlowDisk(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SMALL)
    begin_segment(store)
    store.checkpoint()
    state = state_of(store)
    store.abandon()
    assert state_of(on_seams(disk.cut_power(), table, segment_bytes=SMALL)) == state


def test_a_checkpoint_begins_though_a_segment_fills_up_during_each_sync() -> None:
    """On a disk that is slower than the writers it waited until those had to stand still."""
    disk, table = SlowDisk(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SMALL)
    written = 0

    def fill() -> None:
        nonlocal written
        begun = store.wal.journal.segments()
        while store.wal.journal.segments() == begun and not store.lock._is_owned():  # others wait for it
            written += 1
            assert written < 1000, "it does not begin"
            store.transact("default", lambda txn, number=written: add(txn, "s", number))

    fill()
    disk.meanwhile = fill
    assert store.checkpoint()


@pytest.mark.parametrize("by_checkpoint", [False, True])
def test_a_checkpoint_of_a_failed_journal_names_no_segment_that_the_disk_may_not_have(by_checkpoint: bool) -> None:
    """Its disk refuses the first sync of a segment; then power or process go, before old ones are deleted or after."""
    disk, table = SlowDisk(), MemoryMap()
    store = on_seams(disk, table, segment_bytes=SMALL)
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
        assert state_of(on_seams(left, copy_of(disk, table)[1], segment_bytes=SMALL)) == state


def noted(store: Store) -> int:
    """What the header of the current segment says has been synced."""
    header = decode_header(store.core.disk.read(store.wal.journal._segment.name))
    assert header is not None
    return header.synced


def write_and_wait(store: Store, count: int) -> None:
    for number in range(count):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
        assert store.wal.synced_record == store.wal.last_record


def test_the_header_is_not_written_for_each_record_that_is_waited_for(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    before = noted(store)
    write_and_wait(store, 5)
    assert noted(store) == before
    background = Background(store)
    background.start()
    wait_for(
        lambda: noted(store) == store.wal.last_record
    )  # the round of the flusher that the last write has called for
    write_and_wait(store, 5)
    wait_for(lambda: noted(store) == store.wal.last_record)
    background.stop()
    store.close()


@pytest.mark.parametrize("told", [False, True])
def test_a_spoilt_last_record_is_damage_once_the_header_tells_of_it(tmp_path: Path, told: bool) -> None:
    """Before that, and when it spoils all that follows the last note, it cannot be told from a torn tail."""
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 5)
    if told:
        store.flush()
    name, last = store.wal.journal._segment.name, store.wal.journal.tail.offset - 1
    store.abandon()
    with open(tmp_path / "s" / "journal" / name, "r+b") as file:
        file.seek(last)
        byte = file.read(1)[0]
        file.seek(last)
        file.write(bytes([byte ^ 1]))
    if told:
        with pytest.raises(StoreDamaged, match="fails its checksum"):
            open_store(tmp_path / "s")
    else:
        assert len(rows_of(open_store(tmp_path / "s"))) == 4


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_the_short_way_takes_one_file_that_nobody_else_syncs(tmp_path: Path) -> None:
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


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_a_sync_that_fails_on_the_short_way_ends_the_journal(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
    reading, writing = os.pipe()
    os.dup2(reading, store.wal.journal._segment.file)  # type: ignore[attr-defined]  # which nothing can sync
    for _ in range(2):
        with pytest.raises(JournalFailed):
            store.wal.wait_durable(store.wal.last_record)
    assert not store.core.writer.syncing and store.wal.synced_record < store.wal.last_record
    assert store.counters["journal_failed"] == 2
    os.close(reading)
    os.close(writing)
    store.close()


def test_who_waits_for_the_disk_while_the_store_is_closed_has_it() -> None:
    """Its write is there after the next start: an error would have it repeated."""
    store = on_seams(MemoryDisk(), MemoryMap())
    store.transact("a", lambda txn: add(txn, "s", 1))
    record = store.wal.last_record
    store.close()
    store.wal.wait_durable(record)
    with pytest.raises(Closed):
        store.wal.wait_durable(record + 1)
