"""Garbage collection removes only tombstones that are stable and not future-dated, and advances the GC horizon."""

from __future__ import annotations

import random

import pytest

from crdtsync.kernels import LATEST, row_covered, row_dead, row_kind, row_latest
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.edges import BUCKET, NEVER, Machine, Time, gossip
from tests.storage.helpers import (
    NOW,
    add,
    batch,
    bucket_of,
    check_invariants,
    increment,
    open_store,
    open_store_on,
    register,
    remove,
    reset,
    rows_of,
    set_register,
    state_of,
)


@pytest.mark.parametrize("seed", range(10))
def test_collects_exactly_what_a_full_scan_would(seed: int) -> None:
    rng, seam = random.Random(seed), (MemoryDisk(), MemoryMap())
    store = open_store_on(*seam)
    store.transact("default", lambda txn: add(txn, "s", 0))
    for step in range(60):
        batch(store, rng, 4)
        if rng.random() < 0.3:
            store.checkpoint()
        if rng.random() < 0.4:
            clock = store.buckets.clock("default")
            stable = {actor: rng.randint(0, seq) for actor, seq in clock.items()} if rng.random() < 0.5 else clock
            now = (NOW << 16) + rng.choice([-1, 1 << 30])
            before, floor = rows_of(store), store.buckets.floor("default")
            stable_by_index = store.core.actors.to_indexes(stable)
            dead = {key: image for key, image in before.items() if row_dead(image)}
            ready = {key for key, image in dead.items() if row_covered(image, stable_by_index)}
            past = {key for key in ready if row_kind(dead[key]) != LATEST or row_latest(dead[key])[0] <= now}
            done = store.gc.collect("default", stable, now)
            assert (done.rows, done.waiting, done.future) == (len(past), len(dead) - len(ready), len(ready - past))
            assert rows_of(store) == {key: image for key, image in before.items() if key not in past}
            assert all(seq >= floor.get(actor, 0) for actor, seq in store.buckets.floor("default").items())
            check_invariants(store)
        if rng.random() < 0.1:
            kept = state_of(store)
            store.abandon()
            store = open_store_on(*seam, now=NOW + step)
            assert state_of(store) == kept
    store.checkpoint()
    assert bucket_of(store).dead == sum(map(row_dead, rows_of(store).values()))


def test_future_dated_tombstone_waits_and_raises_the_stamp_floor_when_collected() -> None:
    store = open_store()
    store.transact("default", lambda txn: set_register(txn, "r", 1))
    store.transact("default", lambda txn: set_register(txn, "r", None, delete=True))
    stamp = row_latest(rows_of(store)[register("r")])[0]
    assert store.gc.collect("default", store.buckets.clock("default"), stamp - 1).future == 1
    assert store.buckets.stamp_floor("default") == 0
    assert store.gc.collect("default", store.buckets.clock("default"), stamp).rows == 1
    assert store.buckets.stamp_floor("default") == stamp
    store.transact("default", lambda txn: set_register(txn, "r", 2))
    assert row_latest(rows_of(store)[register("r")])[0] == stamp + 1


def test_waiting_tombstones_are_reported_every_time_but_examined_once() -> None:
    store = open_store()
    store.transact("default", lambda txn: [add(txn, "s", n) for n in range(30)])
    store.transact("default", lambda txn: [remove(txn, "s", n) for n in range(30)])
    store.checkpoint()
    for _ in range(3):
        assert store.gc.collect("default", {}, 0).waiting == 30
    assert bucket_of(store).examined is not None
    assert store.gc.collect("default", store.buckets.clock("default"), 0).rows == 30
    assert store.gc.collect("default", store.buckets.clock("default"), 0).waiting == 0


def test_collected_row_can_be_written_again() -> None:
    seam = MemoryDisk(), MemoryMap()
    store = open_store_on(*seam)
    for turn in range(4):
        store.transact("default", lambda txn: add(txn, "s", 1))
        store.transact("default", lambda txn: remove(txn, "s", 1))
        store.checkpoint() if turn % 2 else None
        assert store.gc.collect("default", store.buckets.clock("default"), 0).rows == 1
    assert rows_of(store) == {}
    assert bucket_of(store).digest() == 0
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    assert len(rows_of(store)) == 1
    check_invariants(store)


def test_removal_that_finds_no_row_enters_the_horizon_once_it_is_stable() -> None:
    time = Time()
    server, edge = Machine("server", time), Machine("edge", time, role="edge")
    server.write(increment, "sold")
    gossip(server, edge)
    edge.write(reset, "sold")
    server.write(reset, "sold")
    gossip(server, edge)
    assert server.collect() == 1
    before = server.clock
    gossip(edge, server)
    assert rows_of(server.store) == {}

    def tombstones_at_the_edge(stable: dict[int, int]) -> int:
        server.store.gc.collect(BUCKET, stable, NEVER)
        gossip(server, edge)
        edge.store.gc.collect(BUCKET, edge.store.buckets.floor(BUCKET), NEVER)
        return len(rows_of(edge.store))

    assert tombstones_at_the_edge(before) == 1
    assert tombstones_at_the_edge(server.clock) == 0
    server.restart()
    assert server.store.buckets.floor(BUCKET) == server.clock
