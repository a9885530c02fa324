"""After Ctrl-C or a MemoryError at any point of a checkpoint, the next one writes everything exactly once."""

from __future__ import annotations

import threading
import time
from itertools import count

import pytest

from crdtsync.errors import DiskFull
from crdtsync.kernels import row_dead
from crdtsync.storage import memtable
from crdtsync.storage.idempotency_table import Request
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal.disk import MemoryDisk
from tests.lengths import fault_points
from tests.platforms.marks import needs
from tests.storage.helpers import (
    FullMap,
    add,
    check_invariants,
    increment,
    open_store_on,
    remove,
    requests_of,
    rows_of,
    set_register,
    state_of,
)
from tests.storage.interrupting import Interrupted, interrupted, raising_signal
from tests.system.integration.waiting import until

NAMES = ("a", "b")


def write(store: Store, turn: int) -> None:
    """Add, change and delete rows in two buckets, write with an idempotency key, and abandon a snapshot transfer."""

    def ops(txn: Txn) -> None:
        add(txn, "s", turn)
        set_register(txn, "r", turn)
        remove(txn, "s", turn - 1)

    for name in NAMES:
        store.transact(name, ops)
    store.writes.transact_once("a", Request(f"id{turn}", b"12345678"), lambda txn: increment(txn, "c"))
    store.staging.add("a", {}, None, b"x")
    store.staging.drop("a")


def check(store: Store) -> None:
    """After a checkpoint, check the store's bookkeeping and compare it with a second store on the same table."""
    assert store.core.dirty == 0 and not store.checkpointer.is_dirty()
    table, states = store.core.table, {name: state_of(store, name) for name in NAMES}
    again = open_store_on(store.core.disk, table)  # type: ignore[arg-type]
    for name in NAMES:
        check_invariants(store, name)
        dead = sum(map(row_dead, rows_of(store, name).values()))
        assert (
            store.buckets.row_counts(name)
            == again.buckets.row_counts(name)
            == {"rows": len(rows_of(store, name)), "dead_rows": dead}
        )
        assert state_of(again, name) == states[name]
    assert requests_of(again) == requests_of(store)
    assert again.core.numbered.keys() == store.core.numbered.keys()


@pytest.mark.long
@pytest.mark.fault_matrix
@pytest.mark.parametrize("again", [False, True])
def test_interrupt_at_any_point_of_a_checkpoint_is_harmless(again: bool) -> None:
    """With `again`, the interrupted checkpoint is the retry of one that failed."""
    for point in fault_points():
        store = open_store_on(MemoryDisk(), table := FullMap())
        write(store, 1)
        store.checkpoint()
        write(store, 2)
        if again:
            table.refuse = True
            with pytest.raises(DiskFull):
                store.checkpoint()
            table.refuse = False
            write(store, 3)
        done = not interrupted(point, store.checkpoint)
        assert not store.checkpointer.running, point
        write(store, 4)
        store.checkpoint()
        check(store)
        if done:
            assert point > 100
            return


@needs("signals")
def test_checkpoint_interrupted_in_its_final_lock_wait_wakes_the_next_one() -> None:
    """At that point it only has old segments to delete, and other checkpoints may be waiting for it."""
    store = open_store_on(disk := MemoryDisk(), MemoryMap())
    store.transact("a", lambda txn: add(txn, "s", 0))
    waiting, taken = threading.Thread(target=store.checkpoint, daemon=True), threading.Event()

    def hold() -> None:
        with store.lock:
            taken.set()
            time.sleep(0.05)
            interrupt()
            time.sleep(0.05)

    def meanwhile() -> list[str]:
        del disk.list  # type: ignore[method-assign]
        waiting.start()
        until(lambda: bool(store.core.changed._waiters))  # type: ignore[attr-defined]
        holder.start()
        taken.wait()
        return disk.list()

    holder, disk.list = threading.Thread(target=hold), meanwhile  # type: ignore[method-assign]
    with raising_signal() as interrupt, pytest.raises(Interrupted):
        store.checkpoint()
    holder.join()
    waiting.join(5)
    assert not waiting.is_alive()
    store.close()


def test_interrupted_digest_computation_leaves_the_digest_correct(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memtable, "FOLD", 1)
    for point in count(1):
        store = open_store_on(MemoryDisk(), MemoryMap())
        write(store, 1)
        done = not interrupted(point, store.buckets.digest)
        check_invariants(store, "a")
        if done:
            return
