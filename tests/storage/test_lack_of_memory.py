"""Transient out-of-memory errors: each allocation of an operation is made to fail in turn."""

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
from tests.lengths import STRIDE
from tests.storage.helpers import add, check_invariants, element, open_store_on, publish, remove, rows_of, state_of
from tests.storage.test_interrupts import (
    apply_delta,
    found_cluster,
    merge_a_backup,
    populated_server,
    store_with_gc_horizon,
)
from tests.storage.test_runs import counter, value
from tests.storage.test_wal_sync import SlowDisk

testing = pytest.importorskip("_testcapi")
pytestmark = [
    pytest.mark.skipif(
        sys.version_info >= (3, 12), reason="Python 3.12.1 and 3.13.0 crash if allocating a weak reference fails"
    ),
    # Allocations fail in all threads. If that kills an xdist worker's control thread, the run hangs.
    pytest.mark.skipif("PYTEST_XDIST_WORKER" in os.environ, reason="needs a process without other threads: no -n"),
]


@pytest.fixture(autouse=True)
def no_collector() -> Iterator[None]:
    """Disable Python's garbage collector, which warns when it cannot allocate the arguments of its callbacks."""
    gc.disable()
    yield
    gc.enable()


def without_memory(first: int, count: int, run: Callable[[], object]) -> None:
    """Call `run` while `count` allocations fail, starting with allocation number `first`."""
    testing.set_nomemory(first, first + count)
    try:
        run()
    except MemoryError:
        pass
    finally:
        testing.remove_mem_hooks()


def check_restart(store: Store, disk: MemoryDisk, table: MemoryMap) -> None:
    """Check the store's invariants, then crash it and check that it recovers the same state."""
    check_invariants(store)
    state = state_of(store)
    store.abandon()
    assert state_of(open_store_on(disk, table)) == state


def test_memory_error_after_the_wal_append_reuses_no_dot() -> None:
    """Growing the row dict can fail after the WAL append. The WAL must not get ahead, nor a key lack its row.

    Each of the first allocations of a write fails in turn.
    """
    refused = 0
    for point in range(30):
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table)
        publish(store)
        handles = [counter(store, f"c{number}")[0] for number in range(7)]
        for handle in handles[:5]:  # the next one does not fit into the dict's first eight slots
            handle.increment()
        without_memory(point, 1, handles[5].increment)
        check_invariants(store)
        try:
            handles[6].increment()
        except JournalFailed:
            refused += 1
            store.abandon()
            store = open_store_on(disk, table)
            assert value(store, "c5") == 1
            counter(store, "c6")[0].increment()
        check_restart(store, disk, table)
    assert refused


def test_increments_delayed_by_a_memory_error_are_applied_later() -> None:
    """Acquiring the lock applies lock-free increments. If they were lost, later ones would reuse their dots."""
    for point in range(6):
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table)
        publish(store)
        handle, _ = counter(store)
        for _ in range(10):
            handle.increment()
        without_memory(point, 1, lambda store=store: store.lock.acquire() and store.lock.release())
        handle.increment()
        assert value(store) == 11
        check_restart(store, disk, table)


@pytest.mark.parametrize("way", ["short", "long"])
def test_sustained_memory_errors_reuse_no_dot(way: str) -> None:
    """The WAL must be marked as failed even if there is no memory for the error message."""
    for point in range(0, 80, STRIDE):
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table)
        publish(store)
        handles = [counter(store, f"c{number}")[0] for number in range(7)]
        for handle in handles[:5]:
            handle.increment()
        slow_write = partial(store.transact, "default", lambda txn: add(txn, "s", 5))
        without_memory(point, 20, handles[5].increment if way == "short" else slow_write)
        with suppress(JournalFailed):
            store.transact("default", lambda txn: add(txn, "s", 6))
            check_restart(store, disk, table)


@pytest.mark.parametrize("way", ["short", "long"])
@pytest.mark.parametrize("end", ["close", "kill"])
@pytest.mark.long
def test_half_applied_write_is_not_checkpointed(way: str, end: str) -> None:
    """The WAL has the complete write. A checkpoint must not replace it with half a batch and no version vector.

    The test uses record numbers above 256, because Python's small integers need no allocation.
    """
    refused = 0
    for point in range(100):
        disk, table = SlowDisk(), MemoryMap()
        store = open_store_on(disk, table)
        publish(store)
        for number in range(260):
            store.transact("default", lambda txn, number=number: add(txn, "s", number % 4))
        handle, _ = counter(store)
        slow_write = partial(store.transact, "default", lambda txn: [add(txn, "s", item) for item in (8, 9)])
        without_memory(point, 20, handle.increment if way == "short" else slow_write)
        refused += bool(store.wal.failure())
        if end == "close":
            store.close()
        else:
            with suppress(JournalFailed):
                store.transact("default", lambda txn: add(txn, "s", 5))
            store.abandon()
        store = open_store_on(disk.cut_power() if end == "close" else disk, table)
        check_invariants(store)
        rows = rows_of(store)
        assert len(rows) >= 4 and (element("s", 8) in rows) == (element("s", 9) in rows)
    assert refused


def test_batch_applied_on_retry_is_visible_to_scans() -> None:
    """If the list of new keys cannot grow, the retry must not assume that the row's key is already in it."""
    for point in range(0, 90, STRIDE):
        store = open_store_on(MemoryDisk(), MemoryMap())
        publish(store)
        for number in range(4):  # the initial capacity of that list
            store.transact("default", lambda txn, number=number: add(txn, "s", number))
        without_memory(point, 1, partial(store.transact, "default", lambda txn: add(txn, "s", 4)))
        check_invariants(store)
        store.abandon()


def test_sync_finishes_despite_a_memory_error_at_its_end() -> None:
    """Otherwise the next sync, and close, would wait for it forever."""
    for point in range(20):
        disk = SlowDisk()
        store = open_store_on(disk, MemoryMap())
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


def test_memory_error_never_collects_a_row_without_raising_the_gc_horizon() -> None:
    """Otherwise a peer that missed the deletion would not do a full resync, and would resurrect the row."""
    for point in range(0, 200, STRIDE):
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table)
        publish(store)
        store.transact("default", lambda txn: [add(txn, "s", item) for item in range(6)])
        store.transact("default", lambda txn: [remove(txn, "s", item) for item in range(4)])
        without_memory(point, 1, partial(store.gc.collect, "default", store.buckets.clock("default"), 1 << 62))
        with suppress(JournalFailed):
            store.checkpoint()
        store.abandon()
        store = open_store_on(disk, table)
        assert len(rows_of(store)) == 6 or store.buckets.floor("default")
        store.abandon()


@pytest.mark.parametrize("take", [apply_delta, merge_a_backup, found_cluster])
def test_memory_error_while_applying_remote_data_reuses_no_dot(take: Callable[..., object]) -> None:
    """A merge creates local events, whose dots the next write must not reuse.

    Snapshot transfers are left out: their records outgrow msgspec 0.23's initial buffer, and msgspec crashes the
    process if it cannot enlarge it.
    """
    server = populated_server()
    for point in range(0, 900, 2 * STRIDE):
        disk, table = MemoryDisk(), MemoryMap()
        store = store_with_gc_horizon(disk, table)
        without_memory(point, 20, partial(take, store, server))
        with suppress(JournalFailed):
            if not store.resync.is_pending("default"):
                store.transact("default", lambda txn: add(txn, "s", 6))
            store.installer.finish_interrupted()
            state = store.identity.cluster(), state_of(store)
            check_invariants(store)
            store.abandon()
            again = open_store_on(disk, table, new_cluster=True)
            assert (again.identity.cluster(), state_of(again)) == state, point
