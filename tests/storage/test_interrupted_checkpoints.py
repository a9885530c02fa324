"""Checkpoints that ^C or a lack of memory ends at any point: the next one brings all of it to the table, once."""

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
from tests.storage.helpers import (
    Refusing,
    add,
    check_inner,
    increment,
    on_seams,
    remove,
    requests_of,
    rows_of,
    set_register,
    state_of,
)
from tests.storage.interrupting import Interrupted, a_signal_that_raises, interrupted
from tests.storage.test_background import wait_for

NAMES = ("a", "b")


def write(store: Store, turn: int) -> None:
    """Rows that are new, changed and dead in two buckets, a write with a request id, and a scan that was given up."""

    def ops(txn: Txn) -> None:
        add(txn, "s", turn)
        set_register(txn, "r", turn)
        remove(txn, "s", turn - 1)

    for name in NAMES:
        store.transact(name, ops)
    store.idempotency.transact_once("a", Request(f"id{turn}", b"12345678"), lambda txn: increment(txn, "c"))
    store.staging.add("a", {}, None, b"x")
    store.staging.drop("a")


def check(store: Store) -> None:
    """After a checkpoint: what the store keeps count of, and what another one finds in its table."""
    assert store.core.dirty == 0 and not store.checkpointer.is_dirty()
    table, states = store.core.table, {name: state_of(store, name) for name in NAMES}
    again = on_seams(store.core.disk, table)  # type: ignore[arg-type]
    for name in NAMES:
        check_inner(store, name)
        dead = sum(map(row_dead, rows_of(store, name).values()))
        assert (
            store.buckets.row_counts(name)
            == again.buckets.row_counts(name)
            == {"rows": len(rows_of(store, name)), "dead_rows": dead}
        )
        assert state_of(again, name) == states[name]
    assert requests_of(again) == requests_of(store)
    assert again.core.numbered.keys() == store.core.numbered.keys()


@pytest.mark.parametrize("again", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_interrupt_at_any_point_of_a_checkpoint_does_no_harm(again: bool) -> None:
    """`again`: it is the second attempt to write a cut."""
    for point in count(1):
        store = on_seams(MemoryDisk(), table := Refusing())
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


def test_an_interrupt_while_a_checkpoint_waits_for_the_lock_at_its_end_wakes_the_next_one() -> None:
    """Nothing but old segments is left to do then, and others may have been waiting."""
    store = on_seams(disk := MemoryDisk(), MemoryMap())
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
        wait_for(lambda: bool(store.core.changed._waiters))  # type: ignore[attr-defined]
        holder.start()
        taken.wait()
        return disk.list()

    holder, disk.list = threading.Thread(target=hold), meanwhile  # type: ignore[method-assign]
    with a_signal_that_raises() as interrupt, pytest.raises(Interrupted):
        store.checkpoint()
    holder.join()
    waiting.join(5)
    assert not waiting.is_alive()
    store.close()


def test_an_interrupt_of_a_digest_leaves_it_right(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memtable, "FOLD", 1)
    for point in count(1):
        store = on_seams(MemoryDisk(), MemoryMap())
        write(store, 1)
        done = not interrupted(point, store.buckets.digest)
        check_inner(store, "a")
        if done:
            return
