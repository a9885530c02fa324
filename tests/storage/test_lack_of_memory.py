"""Memory that runs out in the middle of something, and is there again: each allocation is refused once."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

import pytest

from crdtsync.errors import JournalFailed
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import add, check_inner, element, on_seams, publish, remove, rows_of, state_of
from tests.storage.test_interrupts import found, merge_a_backup, take_all, with_a_floor, with_much
from tests.storage.test_runs import COMPILED, counter, value
from tests.storage.test_syncing import SlowDisk

testing = pytest.importorskip("_testcapi")
pytestmark = [
    pytest.mark.skipif(
        sys.version_info >= (3, 12), reason="Python 3.12.1 and 3.13.0 crash where a weak reference finds no memory"
    ),
    # Memory is refused to all threads.  When the one that takes a worker's orders dies of it, the run never ends.
    pytest.mark.skipif("PYTEST_XDIST_WORKER" in os.environ, reason="needs a process without other threads: no -n"),
]


@pytest.fixture(autouse=True)
def no_collector() -> Iterator[None]:
    """Python's garbage collector waits: without memory for what it tells its callbacks, it complains of that."""
    gc.disable()
    yield
    gc.enable()


def without_memory(first: int, count: int, run: Callable[[], object]) -> None:
    """Run something whose allocations from the `first` on are refused, `count` of them."""
    testing.set_nomemory(first, first + count)
    try:
        run()
    except MemoryError:
        pass
    finally:
        testing.remove_mem_hooks()


def check_restart(store: Store, disk: MemoryDisk, table: MemoryMap) -> None:
    """The store is sound, and so is the next one, which finds all of it."""
    check_inner(store)
    state = state_of(store)
    store.abandon()
    assert state_of(on_seams(disk, table)) == state


@COMPILED
def test_a_lack_of_memory_after_a_write_was_journaled_uses_no_dot_twice() -> None:
    """The dict of rows takes much at once when it grows; then the journal was ahead, and scans met a key without a row.

    Where memory is short at any of the first allocations of a write.
    """
    refused = 0
    for point in range(30):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table)
        publish(store)
        handles = [counter(store, f"c{number}")[0] for number in range(7)]
        for handle in handles[:5]:  # the next one does not fit into the dict's first eight slots
            handle.increment()
        without_memory(point, 1, handles[5].increment)
        check_inner(store)
        try:
            handles[6].increment()
        except JournalFailed:
            refused += 1
            store.abandon()
            store = on_seams(disk, table)
            assert value(store, "c5") == 1
            counter(store, "c6")[0].increment()
        check_restart(store, disk, table)
    assert refused


@COMPILED
def test_steps_that_memory_was_too_short_for_are_taken_in_later() -> None:
    """Whoever takes the lock takes them in: they were gone from memory, and the next ones used their dots again."""
    for point in range(6):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table)
        publish(store)
        handle, _ = counter(store)
        for _ in range(10):
            handle.increment()
        without_memory(point, 1, lambda store=store: store.lock.acquire() and store.lock.release())
        handle.increment()
        assert value(store) == 11
        check_restart(store, disk, table)


@COMPILED
@pytest.mark.parametrize("way", ["short", "long"])
def test_a_lack_of_memory_that_lasts_uses_no_dot_twice(way: str) -> None:
    """Nor does the journal end for want of the words that say why."""
    for point in range(80):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table)
        publish(store)
        handles = [counter(store, f"c{number}")[0] for number in range(7)]
        for handle in handles[:5]:
            handle.increment()
        long = partial(store.transact, "default", lambda txn: add(txn, "s", 5))
        without_memory(point, 20, handles[5].increment if way == "short" else long)
        with suppress(JournalFailed):
            store.transact("default", lambda txn: add(txn, "s", 6))
            check_restart(store, disk, table)


@COMPILED
@pytest.mark.parametrize("way", ["short", "long"])
@pytest.mark.parametrize("end", ["close", "kill"])
def test_a_write_that_memory_took_in_by_half_does_not_come_to_the_table(way: str, end: str) -> None:
    """The journal has all of it, and a checkpoint passed over that: half a batch was left, under no clock.

    Numbers of records are no small ones here: those take no memory.
    """
    refused = 0
    for point in range(100):
        disk, table = SlowDisk(), MemoryMap()
        store = on_seams(disk, table)
        publish(store)
        for number in range(260):
            store.transact("default", lambda txn, number=number: add(txn, "s", number % 4))
        handle, _ = counter(store)
        long = partial(store.transact, "default", lambda txn: [add(txn, "s", item) for item in (8, 9)])
        without_memory(point, 20, handle.increment if way == "short" else long)
        refused += bool(store.wal.failure())
        if end == "close":
            store.close()
        else:
            with suppress(JournalFailed):
                store.transact("default", lambda txn: add(txn, "s", 5))
            store.abandon()
        store = on_seams(disk.cut_power() if end == "close" else disk, table)
        check_inner(store)
        rows = rows_of(store)
        assert len(rows) >= 4 and (element("s", 8) in rows) == (element("s", 9) in rows)
    assert refused


@COMPILED
def test_a_batch_that_is_taken_in_at_the_second_attempt_is_found_by_scans() -> None:
    """The list of new keys could not grow, and the second attempt took the row for one that was in it."""
    for point in range(90):
        store = on_seams(MemoryDisk(), MemoryMap())
        publish(store)
        for number in range(4):  # as many as that list first has room for
            store.transact("default", lambda txn, number=number: add(txn, "s", number))
        without_memory(point, 1, partial(store.transact, "default", lambda txn: add(txn, "s", 4)))
        check_inner(store)
        store.abandon()


def test_a_lack_of_memory_at_the_end_of_a_sync_ends_it_all_the_same() -> None:
    """Else whoever syncs next would wait for its end for ever, and so would who closes the store."""
    for point in range(20):
        disk = SlowDisk()
        store = on_seams(disk, MemoryMap())
        store.transact("default", lambda txn: add(txn, "s", 1))
        disk.meanwhile = lambda point=point: testing.set_nomemory(point, point + 20)
        with suppress(MemoryError):
            try:
                store.flush()
            finally:
                testing.remove_mem_hooks()
        assert not store.core.writer.syncing
        disk.meanwhile = lambda: None
        store.flush()
        assert store.wal.synced_record == store.wal.last_record
        store.close()


def test_no_row_is_collected_without_the_floor_for_want_of_memory() -> None:
    """Who comes back from before the deletion would not be told to start over, and would bring the row back."""
    for point in range(200):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table)
        publish(store)
        store.transact("default", lambda txn: [add(txn, "s", item) for item in range(6)])
        store.transact("default", lambda txn: [remove(txn, "s", item) for item in range(4)])
        without_memory(point, 1, partial(store.gc.collect, "default", store.buckets.clock("default"), 1 << 62))
        with suppress(JournalFailed):
            store.checkpoint()
        store.abandon()
        store = on_seams(disk, table)
        assert len(rows_of(store)) == 6 or store.buckets.floor("default")
        store.abandon()


@COMPILED
@pytest.mark.parametrize("take", [take_all, merge_a_backup, found])
def test_what_memory_was_too_short_to_take_from_elsewhere_uses_no_dot_twice(take: Callable[..., object]) -> None:
    """A merge writes events of its own; the next write used their dots again.

    A long transfer journals more than msgspec 0.23 has room for at first: without memory for more it ends the process.
    """
    server = with_much()
    for point in range(0, 900, 2):
        disk, table = MemoryDisk(), MemoryMap()
        store = with_a_floor(disk, table)
        without_memory(point, 20, partial(take, store, server))
        with suppress(JournalFailed):
            if not store.resync.is_pending("default"):
                store.transact("default", lambda txn: add(txn, "s", 6))
            store.installer.finish_interrupted()
            state = store.identity.cluster(), state_of(store)
            check_inner(store)
            store.abandon()
            again = on_seams(disk, table, new_cluster=True)
            assert (again.identity.cluster(), state_of(again)) == state, point
