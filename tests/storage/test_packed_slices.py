"""The rows of a snapshot stay packed at the receiver, which nothing but its memory shows."""

from __future__ import annotations

import random
from functools import partial

import pytest

from crdtsync.errors import DiskFull
from crdtsync.kernels import Entries, latest_set, layer_put_slice, pairs_pack, slice_pack
from crdtsync.storage.cache import Cache
from crdtsync.storage.memtable import Memtable
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    NOW,
    PART,
    FullMap,
    add,
    batch,
    bucket_of,
    delta_chunks,
    element,
    open_store,
    open_store_on,
    publish,
    register,
    rows_of,
    set_register,
)
from tests.storage.test_packed_snapshots import BUCKET, assert_equal, stage
from tests.storage.test_snapshot_transfer import finish

ROW = latest_set(None, 0, 1, 1, b"\1")
LONG = "x" * 250


def filled_server() -> Store:
    """Return a store with registers, a set of several slices, tombstones, counters, and keys too long for LMDB."""
    server, rng = open_store(seed=100), random.Random(1)
    publish(server)
    for number in range(40):
        server.transact(BUCKET, partial(set_register, name=f"k{number:02}", value=number, delete=number % 10 == 9))
        server.transact(BUCKET, partial(add, name="set", item=number))
        batch(server, rng)
    for number in range(3):
        server.transact(BUCKET, partial(add, name=LONG, item=f"{'y' * 400}{number}"))
    return server


def stage_all(reader: Store, server: Store) -> None:
    publish(reader)
    after = b"\0"
    while after:
        part, after = server.deltas.scan(BUCKET, after, 400)
        stage(reader, part, server.buckets.clock(BUCKET), after)


def copy_of(server: Store, disk: MemoryDisk | None = None, table: MemoryMap | None = None) -> Store:
    reader = open_store_on(disk or MemoryDisk(), table or MemoryMap(), name="r", slice_rows=2)
    stage_all(reader, server)
    finish(reader, server, server.buckets.clock(BUCKET))
    assert bucket_of(reader).active.packed_rows == len(rows_of(server)) and not bucket_of(reader).active.loose
    return reader


@pytest.mark.parametrize("then", ["read", "checkpoint", "crash"])
def test_a_copy_is_exact(then: str) -> None:
    server, disk, table = filled_server(), MemoryDisk(), MemoryMap()
    reader = copy_of(server, disk, table)
    if then == "checkpoint":
        reader.checkpoint()
        assert bucket_of(reader).dead == sum(1 for _ in table.snapshot().range("dead", b"")) > 0
    elif then == "crash":
        reader = open_store_on(disk, table, name="r")
    assert bucket_of(reader).digest() == bucket_of(server).digest()
    assert_equal(reader, server)


def test_a_lookup_unpacks_only_the_slices_of_its_key() -> None:
    bucket = bucket_of(copy_of(filled_server()))
    rows = bucket.count()
    assert bucket.get(register("k20")) is not None and len(bucket.active.loose) <= 8
    assert bucket.get(element("set", 3)) is not None and bucket.active.slices
    assert all(element("set", number) in bucket.active.loose for number in range(40)) and bucket.count() == rows


def test_rows_of_a_frozen_memtable_are_read_and_overwritten() -> None:
    server, table = filled_server(), FullMap()
    reader = copy_of(server, table=table)
    table.refuse = True
    with pytest.raises(DiskFull):
        reader.checkpoint()
    table.refuse = False
    reader.transact(BUCKET, partial(set_register, name="k20", value="new"))
    reader.checkpoint()
    delta = delta_chunks(reader, BUCKET, server.buckets.clock(BUCKET), PART, NO_BOUND)
    server.applier.apply(BUCKET, [server.applier.decode(BUCKET, delta[0])], reader.buckets.clock(BUCKET), {}, 0)
    assert_equal(reader, server)


def test_a_delta_unpacks_slices_only_for_a_peer_that_lacks_their_events() -> None:
    server = filled_server()
    reader, clock = copy_of(server), server.buckets.clock(BUCKET)
    reader.transact(BUCKET, partial(set_register, name="a", value=1))
    assert [part.count for part in delta_chunks(reader, BUCKET, clock, PART, NO_BOUND)] == [1]
    assert not bucket_of(reader).active._large and len(bucket_of(reader).active.loose) == 1
    behind = {actor: seq - 2 for actor, seq in clock.items()}
    assert sum(part.count for part in delta_chunks(reader, BUCKET, behind, PART, NO_BOUND)) == 3


def test_tombstones_in_slices_are_collected() -> None:
    server = filled_server()
    reader, clock = copy_of(server), server.buckets.clock(BUCKET)
    assert reader.gc.collect(BUCKET, clock, NOW << 17).rows == server.gc.collect(BUCKET, clock, NOW << 17).rows > 0


def sorted_entries(*keys: bytes) -> Entries:
    rows = Entries([(key, ROW) for key in keys])
    rows.sort()
    return rows


@pytest.mark.parametrize(
    "rows", [Entries(), Entries([(b"z\0l", ROW)]), sorted_entries(b"\0E"), sorted_entries(b"m\0l", b"z\0l")]
)
def test_an_empty_unsorted_or_overlapping_slice_and_a_system_row_are_refused(rows: Entries) -> None:
    layer, objects = Memtable(), Cache(1 << 20).objects
    layer_put_slice(layer, sorted_entries(b"a\0l", b"m\0l"), objects)
    with pytest.raises(ValueError, match="a slice must"):
        layer_put_slice(layer, rows, objects)
    assert layer.row_count() == len(layer.rows) == 2


@pytest.mark.parametrize(("start", "stop"), [(0, 9), (-1, 2), (2, 3), (3, 1)])
def test_a_slice_is_logged_like_ordinary_rows(start: int, stop: int) -> None:
    rows = Entries([(bytes(size % 300), bytes(size)) for size in (0, 255, 256, 65_535, 65_536)])
    assert slice_pack(rows.part(start, stop), b"head") == pairs_pack(*rows.columns(start, stop), b"head")
