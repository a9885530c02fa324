"""A snapshot with packed records gives the same rows, event log and digest as one without them."""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from crdtsync.errors import BadTransfer
from crdtsync.kernels import latest_set, records_pack, rows_pack
from crdtsync.rows import values
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal.disk import MemoryDisk
from tests.kernels.encodings import record_pack
from tests.storage.helpers import (
    PART,
    bucket_of,
    check_invariants,
    increment,
    open_store,
    open_store_on,
    publish,
    rows_of,
)
from tests.storage.test_snapshot_transfer import finish

BUCKET = "default"


def write_record(name: str, record: dict[str, object], txn: Txn) -> None:
    """Write fields with consecutive events and one stamp, which is later than those of earlier writes."""
    stamp = txn.next
    for field, value in record.items():
        key = f"{name}\0m{field}\0l".encode()
        txn.put(key, latest_set(txn.get(key), *txn.next_event(), stamp, values.encode(value)))


def write_some(store: Store, rng: random.Random, count: int) -> None:
    """Write and overwrite records: narrow and wide ones, those with long keys, and those with a counter inside."""
    for _ in range(count):
        name = f"k{rng.randrange(60)}" + rng.choice(("",) * 9 + ("x" * 250,))
        fields = rng.sample(("", "a", "b", "y", "z", "f" * 255), rng.randint(1, 6))
        record = {field: rng.choice((1, [2], "text", "v" * 700)) for field in fields}
        store.transact(BUCKET, partial(write_record, name, record))
        if rng.random() < 0.1:
            store.transact(BUCKET, partial(increment, name=f"{name}\0mc"))


def stage(reader: Store, part: PackedRows, t0: dict[int, int], resume: bytes = b"") -> None:
    reader.staging.add(BUCKET, t0, reader.applier.decode(BUCKET, part), resume)


def assert_equal(reader: Store, server: Store) -> None:
    for _ in range(2):
        assert bucket_of(reader).count() == len(rows_of(server))
        assert reader.deltas.scan(BUCKET, b"", 2**30) == server.deltas.scan(BUCKET, b"", 2**30)
        check_invariants(reader)
        reader.checkpoint()


@pytest.mark.parametrize("seed", range(8))
def test_a_copy_is_exact_despite_writes_crashes_and_repeated_chunks(tmp_path: Path, seed: int) -> None:
    rng, disk, table = random.Random(seed), MemoryDisk(), MemoryMap()
    server = open_store(tmp_path / "s" if seed % 4 else None, seed=100, slice_rows=rng.choice((3, 500)))
    reader = open_store_on(disk, table, name="r")
    publish(server, reader)
    write_some(server, rng, 60)
    server.checkpoint()
    write_some(server, rng, 15)
    t0, after, packed = server.buckets.clock(BUCKET), b"\0", 0
    while after:
        part, resume = server.deltas.scan(BUCKET, after, rng.choice((1, 900, 9000)), packed=rng.random() < 0.9)
        after, packed = resume if rng.random() < 0.7 else after, packed + part.record_rows
        stage(reader, part, t0, after)
        write_some(server, rng, 1)
        if rng.random() < 0.3:
            rng.choice((server, reader)).checkpoint()
        if rng.random() < 0.2:
            reader = open_store_on(disk, table, name="r")
    finish(reader, server, t0)
    assert packed
    assert_equal(reader, server)
    server.close()


def test_records_stay_packed_at_the_receiver_and_reach_its_event_log(tmp_path: Path) -> None:
    server, reader = open_store(tmp_path / "s"), open_store(tmp_path / "r", seed=2, name="r")
    publish(server, reader)
    for number in range(40):
        server.transact(BUCKET, partial(write_record, f"k{number}", {"b": number, "a": "text"}))
    server.checkpoint()
    t0, after = server.buckets.clock(BUCKET), b"\0"
    while after:
        part, after = server.deltas.scan(BUCKET, after, 200, packed=True)
        stage(reader, part, t0, after)
    finish(reader, server, t0)
    assert len(bucket_of(reader).active.records) == 40 and not bucket_of(reader).active.loose
    assert_equal(reader, server)
    server.close()
    reader.close()


def record(prefix: bytes = b"k\0m", first: int = 1, names: bytes = b"a b", value: bytes = b"\1") -> Row:
    return prefix, record_pack(0, first, 1, [(name, value) for name in names.split()])


def chunk(*records: Row, rows: tuple[Row, ...] = ()) -> PackedRows:
    return PackedRows((5,), len(rows), *rows_pack(list(rows), {0: 0}), *records_pack(list(records), {0: 0}))


INVALID = {
    "no map": chunk(record(b"k\0l")),
    "system row": chunk(record(b"\0m")),
    "nested map": chunk(record(b"k\0ma\0m")),
    "key name": chunk(record(b"\xff\0m")),
    "field name": chunk(record(names=b"a\0b")),
    "field twice": chunk(record(names=b"a b a")),
    "too wide": chunk(record(names=b" ".join(b"%d" % number for number in range(257)))),
    "value": chunk(record(value=b"\xcc\x01")),
    "record twice": chunk(record(), record(first=3)),
    "event twice": chunk(record(), record(b"l\0m", first=2)),
    "event of a row": chunk(record(), rows=((b"x\0l", latest_set(None, 0, 2, 1, b"\1")),)),
    "map in both forms": chunk(record(), rows=((b"k\0ma\0l", latest_set(None, 0, 9, 1, b"\1")),)),
    "actor": replace(chunk(record()), actors=()),
    "count": replace(chunk(record()), record_rows=3),
}


@pytest.mark.parametrize("fault", INVALID)
def test_invalid_records_are_refused(fault: str) -> None:
    store = open_store()
    assert len(store.applier.decode(BUCKET, chunk(record())).all_rows()) == 2
    with pytest.raises(BadTransfer):
        store.applier.decode(BUCKET, INVALID[fault])


def test_the_events_of_records_are_checked_against_both_version_vectors() -> None:
    store = open_store()
    publish(store)
    store.transact(BUCKET, partial(write_record, "own", {"a": 1}))
    with pytest.raises(BadTransfer, match="never wrote"):
        stage(store, replace(chunk(record()), actors=(store.identity.actor(),)), {5: 1})
    stage(store, chunk(record()), {5: 1})
    with pytest.raises(BadTransfer, match="beyond the sender's version vector"):
        store.installer.finish(BUCKET, [], {5: 1}, {}, 0)


def test_records_beyond_the_limit_of_a_chunk_are_sent_as_rows_and_refused_otherwise() -> None:
    limits = replace(open_store().config.cluster, part_bytes_max=4096, batch_bytes_max=2048, value_bytes_max=512)
    store = open_store(cluster=limits)
    publish(store)
    for number in range(20):
        store.transact(BUCKET, partial(write_record, f"{number:200}", {"a": 1, "b": 2}))
    part, _ = store.deltas.scan(BUCKET, b"", PART, packed=True)
    assert (part.count, part.records) == (40, b"")
    with pytest.raises(BadTransfer, match="part_bytes_max"):
        store.applier.decode(BUCKET, chunk(*(record(b"%200d\0m" % at, 1 + 2 * at) for at in range(30))))


def test_two_chunks_whose_records_share_events_do_not_break_checkpoints(tmp_path: Path) -> None:
    store, t0 = open_store(tmp_path / "s"), {5: 10_000}
    publish(store)
    stage(store, chunk(*(record(b"a%099d\0m" % at, 1 + at, b"a") for at in range(200))), t0, b"a\xff")
    store.checkpoint()
    stage(store, chunk(record(b"b\0m", 63, b"a")), t0, b"b\xff")
    stage(store, chunk(record(b"c\0m", 1, b" ".join(b"%d" % number for number in range(64)))), t0)
    store.installer.finish(BUCKET, [], t0, {}, 0)
    store.checkpoint()
    assert len(rows_of(store)) == 265
    store.close()
