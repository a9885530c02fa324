"""Dropping a bucket, and keeping one that a full resync had marked."""

from __future__ import annotations

import pytest

from crdtsync.membership.records import MEMBER, Holding, MemberRecord
from crdtsync.storage.table import checkpoint_encode
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk

from .helpers import add, element, open_store_on

RECORD = MemberRecord("n1", 1, MEMBER, holding=Holding(("kept",), ("kept",), 2, 1, ("gone",)))


@pytest.fixture
def machine():
    return MemoryDisk(), MemoryMap()


def filled(machine):
    """Return a store whose buckets have rows in the table and in the memtable."""
    store = open_store_on(*machine)
    store.identity.publish(7)
    for part in range(2):
        store.checkpoint()
        for bucket in ("gone", "kept"):
            store.transact(bucket, lambda txn, part=part: [add(txn, "s", 20 * part + n) for n in range(20)])
    return store


@pytest.mark.parametrize("checkpoints", range(3))
def test_a_drop_survives_a_crash_and_checkpoints_free_its_rows(machine, monkeypatch, checkpoints):
    monkeypatch.setattr(checkpoint_encode, "DROP_ROWS", 8)
    store, changes = filled(machine), []
    store.staging.add("gone", {5: 1}, None, b"k")
    actor = store.identity.actor()
    store.core.on_change.append(lambda *change: changes.append(change))
    store.holdings.drop(["gone"], RECORD)
    assert store.buckets.names() == ["kept"] and not store.staging.names() and not changes
    store.transact("gone", lambda txn: add(txn, "again", 1))
    assert list(store.buckets.clock("gone").values()) == [1] and store.identity.actor() != actor
    for _ in range(checkpoints):
        store.checkpoint()
    store.flush()
    store.abandon()

    store = open_store_on(*machine, seed=2)
    assert store.identity.members() == {"n1": RECORD} and not store.staging.names()
    assert [key for key, _ in store.buckets.get("gone").all_rows()] == [element("again", 1)]
    while store.checkpoint():
        pass
    assert len(machine[1].database("rows")) == 41 and len(store.core.numbered) == 2 and store.core.dirty == 0


@pytest.mark.parametrize("checkpoint", [False, True])
def test_a_kept_bucket_stays_unmarked_after_a_crash(machine, checkpoint):
    store = filled(machine)
    for bucket in ("gone", "kept"):
        store.resync.begin(bucket)
    store.checkpoint()
    store.holdings.keep("kept")
    if checkpoint:
        store.checkpoint()
    store.flush()
    store.abandon()
    store = open_store_on(*machine, seed=2)
    assert [store.resync.is_pending(bucket) for bucket in ("gone", "kept")] == [True, False]
    assert store.buckets.get("kept").count() == 40
