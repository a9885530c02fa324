"""The end of the WAL, of which nothing shows that it was synced: corruption is reported, and a crash is not."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

import crdtsync
from crdtsync.devtools.sim.disk import SECTOR
from crdtsync.kernels import SLOTS_SIZE
from crdtsync.storage.integrity.check import check
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.framing import segment_name
from crdtsync.storage.wal.replay import replay
from tests.storage.helpers import add, increment, open_store_on, set_register
from tests.storage.test_runs import counter

WRITES = {
    "counter": lambda txn: increment(txn, "c", 1),
    "zeros": lambda txn: set_register(txn, "r", bytes(40)),
    "element": lambda txn: add(txn, "s", "text"),
}


class Log:
    """A store whose records are not synced."""

    def __init__(self) -> None:
        self.disk = MemoryDisk()
        self.store = open_store_on(self.disk, MemoryMap(), segment_bytes=1 << 13)
        self.start = self.store.wal.journal.position()
        self.name = segment_name(self.start.segment)

    def write(self, ops) -> int:
        """Return the offset after the write."""
        self.store.transact("default", ops)
        return self.store.wal.journal.tail.offset

    def reports(self, changes: dict[int, int]) -> bool:
        disk = MemoryDisk()
        disk.files[self.name] = data = bytearray(self.disk.files[self.name])
        for at, byte in changes.items():
            data[at] = byte
        ending = replay(disk, self.store.core.store_id, self.start, lambda payload: None)
        assert not ending.damaged
        return bool(ending.dropped)


@pytest.mark.parametrize("kind", WRITES)
def test_any_wrong_byte_is_reported_and_no_cut_is(kind: str) -> None:
    log = Log()
    start, end = log.write(WRITES["element"]), log.write(WRITES[kind])
    data = log.disk.files[log.name]
    for at in range(start, end):
        if wrong := data[at] ^ 1 << at % 8:
            assert log.reports({at: wrong}), at - start
        assert not log.reports(dict.fromkeys(range(at, end), 0)), at - start


def test_garbage_is_reported() -> None:
    log = Log()
    start, end = log.write(WRITES["element"]), log.write(lambda txn: set_register(txn, "r", "x" * 5000))
    for at in (start, start + 100, end - 30):
        assert log.reports(dict(enumerate(random.Random(at).randbytes(30), at)))


@pytest.mark.long
def test_a_power_cut_that_loses_any_sector_is_not_reported() -> None:
    for size in range(350, 1100):
        log = Log()
        log.write(lambda txn, size=size: set_register(txn, "r", "x" * size))
        end = log.write(lambda txn: set_register(txn, "s", "y" * 600))
        for sector in range(SECTOR, end, SECTOR):
            assert not log.reports(dict.fromkeys(range(sector, sector + SECTOR), 0)), (size, sector)


def test_a_wrong_byte_in_the_last_step_of_a_run_is_reported_and_a_torn_step_is_not() -> None:
    log = Log()
    handle, _ = counter(log.store)
    for _ in range(5):
        handle.increment()
    data, end = log.disk.files[log.name], log.store.wal.journal.tail.offset
    before = bytes(data)
    handle.increment()
    changed = [at for at in range(end - SLOTS_SIZE, end) if data[at] != before[at]]
    assert all(log.reports({at: data[at] ^ 0x80 or 1}) for at in changed)
    old_step = {at: before[at] for at in changed}
    assert not log.reports({at: old_step[at] for at in changed[2:]})
    log.write(WRITES["element"])
    assert not log.reports(old_step)


def test_the_node_keeps_the_bytes_and_warns_until_they_are_deleted(tmp_path: Path, caplog) -> None:
    with crdtsync.open(tmp_path / "open", durability="os", checkpoint_interval=600) as node:
        node.lwwregister("first").set("kept")
        node.lwwregister("last").set("an acknowledged write")
        path = Path(shutil.copytree(tmp_path / "open", tmp_path / "killed"))
    segment = next(each for each in (path / "journal").glob("segment-*") if b"acknowledged" in each.read_bytes())
    segment.write_bytes(segment.read_bytes().replace(b"acknowledged", b"acknowledgeX"))
    assert "last writes may be lost" in check(path).problems[0]

    crdtsync.open(path).close()
    assert "last writes may be lost" in caplog.text
    with crdtsync.open(path) as node:
        assert (node.get("first"), node.get("last")) == ("kept", None)
        (kept,), (warning,) = (path / "journal").glob("*.damaged"), node.status()["warnings"]
        assert b"an acknowledgeX write" in kept.read_bytes() and kept.name in warning["remedy"]
        kept.unlink()
        assert node.warnings() == []
