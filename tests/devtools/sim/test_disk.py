"""The simulated disk keeps synced data, may lose unsynced data, and fails on demand."""

from __future__ import annotations

import random
from functools import partial

import pytest

from crdtsync.datatypes import pncounter
from crdtsync.devtools.sim.disk import SECTOR, SimCrash, SimDisk
from crdtsync.devtools.sim.plan import draw
from crdtsync.devtools.sim.settings import node_config
from crdtsync.errors import DiskFull
from crdtsync.rows.keys import top
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import Changes


@pytest.mark.parametrize("seed", range(50))
def test_power_cut_keeps_synced_data_and_may_lose_the_rest(seed: int) -> None:
    disk = SimDisk(random.Random(seed))
    segment = disk.create("a", 4 * SECTOR)
    segment.write(0, b"x" * SECTOR)
    segment.sync()
    segment.write(SECTOR, b"y" * (2 * SECTOR))
    disk.crash()
    content = disk.read("a")
    assert content[:SECTOR] == b"x" * SECTOR
    assert set(content[SECTOR : 3 * SECTOR]) <= set(b"y\0")
    assert content[3 * SECTOR :] == bytes(SECTOR)


def test_sync_does_not_cover_writes_made_after_it_started() -> None:
    found = set()
    for seed in range(20):
        disk = SimDisk(random.Random(seed))
        segment = disk.create("a", 10)
        disk.meanwhile = partial(segment.write, 1, b"2")
        segment.write(0, b"1")
        segment.sync()
        disk.crash()
        found.add(disk.read("a")[:2])
    assert found == {b"1\0", b"12"}


def test_every_outcome_of_an_unsynced_write_occurs() -> None:
    found = set()
    for seed in range(100):
        disk = SimDisk(random.Random(seed))
        disk.create("a", 2 * SECTOR).write(0, b"z" * (2 * SECTOR))
        disk.crash()
        halves = disk.read("a")[:SECTOR], disk.read("a")[SECTOR:]
        found.add(tuple("all" if h == b"z" * SECTOR else "none" if h == bytes(SECTOR) else "torn" for h in halves))
    assert found == {("all", "all"), ("none", "none"), ("all", "none"), ("none", "all")}


def test_write_interrupted_by_a_kill_may_be_partial() -> None:
    found = set()
    for seed in range(100):
        disk = SimDisk(random.Random(seed))
        segment = disk.create("a", 8)
        segment.write(0, b"1234")
        disk.end_after(1, power=False)
        with pytest.raises(SimCrash):
            segment.write(2, b"abcd")
        disk.next_process()
        found.add(disk.read("a"))
    assert found == {b"12" + b"abcd"[:n] + b"34\0\0"[n:] + b"\0\0" for n in range(5)}


def test_a_killed_process_loses_nothing_it_wrote() -> None:
    disk = SimDisk(random.Random(1))
    disk.create("a", 10).write(2, b"abc")
    disk.next_process()
    assert disk.read("a") == b"\0\0abc" + bytes(5)


def test_crashed_process_cannot_write() -> None:
    disk = SimDisk(random.Random(1))
    segment = disk.create("a", 10)
    disk.crash()
    with pytest.raises(AssertionError, match="crashed process"):
        segment.write(0, b"late")


def test_writes_after_the_crash_point_do_not_reach_the_disk() -> None:
    """Code that defers Ctrl-C until it has finished writing defers the simulated crash too."""
    disk = SimDisk(random.Random(1))
    segment = disk.create("a", 10)
    disk.end_after(1, power=False)
    with pytest.raises(SimCrash):
        disk.write("b", b"1")
    segment.write(0, b"late")
    segment.sync()
    disk.create("c", 10).write(0, b"late")
    disk.remove("a")
    changes = Changes()
    changes.put("rows", [(b"k", b"late")])
    disk.map.commit(changes)
    disk.next_process()
    assert (disk.list(), disk.read("a")) == (["a"], bytes(10))
    assert not disk.map.databases().get("rows")


def test_power_fails_at_the_chosen_operation() -> None:
    for steps in range(1, 6):
        disk = SimDisk(random.Random(1))
        segment = disk.create("a", 10)
        disk.end_after(steps, power=True)
        with pytest.raises(SimCrash):
            for _ in range(10):
                segment.write(0, b"1")
                segment.sync()


def test_a_full_disk_refuses_and_recovers() -> None:
    disk = SimDisk(random.Random(1))
    changes = Changes()
    changes.put("rows", [(b"k", b"v")])
    disk.full = True
    with pytest.raises(DiskFull):
        disk.create("a", 10)
    with pytest.raises(DiskFull):
        disk.map.commit(changes)
    assert disk.list() == [] and disk.free() == 0
    disk.full = False
    disk.map.commit(changes)
    assert disk.map.snapshot().get("rows", b"k") == b"v"


def test_failed_sync_raises_and_leaves_the_data_unsynced() -> None:
    disk = SimDisk(random.Random(1))
    segment = disk.create("a", 10)
    segment.write(0, b"1")
    disk.fail_next_sync = True
    with pytest.raises(OSError, match="sync failed"):
        segment.sync()
    assert disk.files["a"].pending


@pytest.mark.parametrize("synced", [False, True])
def test_bit_flip_looks_like_a_torn_tail_until_a_sync_mark_follows(synced: bool) -> None:
    disk = SimDisk(random.Random(1))
    store = Store.open(None, node_config(draw(1), "n", "127.0.0.1:1", ()), disk=disk, maps=lambda: disk.map)
    store.transact("default", lambda txn: pncounter.ADD.run(txn, top("stock", pncounter.CODE), 1))
    (file,) = disk.files.values()
    if synced:
        store.flush()
    assert not disk.ends_at_a_flip()
    at = file.content.rindex(b"stock")
    file.content[at] ^= 1
    disk.flipped.append((disk.list()[0], at))
    assert disk.ends_at_a_flip() == (not synced)


def test_a_copy_is_independent() -> None:
    disk, copy = SimDisk(random.Random(1)), SimDisk(random.Random(2))
    disk.create("a", 10).write(0, b"1")
    copy.copy_from(disk)
    disk.next_process()
    disk.write("a", b"other")
    assert copy.read("a")[:1] == b"1"
