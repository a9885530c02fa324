"""What a store keeps count of stays right: dirty bytes, what is synced, what a checkpoint still has to write."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from crdtsync.clocks.vector import covers
from crdtsync.errors import Closed, DiskFull, RowDamaged, StoreDamaged
from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import LOG, ROWS, physical
from crdtsync.storage.table.kv import Changes, MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk, Segment
from crdtsync.storage.wal.framing import HEADER_SIZE, decode_header, segment_name, segment_number
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    bucket_of,
    check_inner,
    increment,
    lacking,
    on_seams,
    open_store,
    publish,
    rows_of,
    set_register,
)


class Meddled(MemoryMap):
    """A map that does something before each commit."""

    before: Callable[[], None] | None = None

    def commit(self, changes: Changes) -> None:
        if self.before is not None:
            self.before()
        super().commit(changes)


def staged_reader(**settings: Any) -> tuple[Store, Store]:
    """A store with a staged scan of everything that another one has, and rows of its own."""
    server, reader = open_store(seed=1, name="s"), open_store(seed=2, name="r", **settings)
    publish(server, reader)
    for n in range(300):
        server.transact("default", lambda txn, n=n: add(txn, "s", n))  # type: ignore[misc]
    reader.transact("default", lambda txn: add(txn, "s", "mine"))
    reader.checkpoint()
    part, after = server.deltas.scan("default", b"", PART)
    reader.staging.add("default", server.buckets.clock("default"), reader.applier.decode("default", part), after)
    return server, reader


def test_rows_of_a_dropped_scan_are_not_dirty_any_more() -> None:
    _, reader = staged_reader()
    assert reader.core.dirty > 300 * 300
    reader.staging.drop("default")
    assert reader.core.dirty == 0
    reader.checkpoint()
    assert reader.core.dirty == 0


def test_rows_of_a_finished_scan_are_counted_once() -> None:
    server, reader = staged_reader()
    reader.installer.finish("default", [], server.buckets.clock("default"), {}, 0)
    assert len(rows_of(reader)) == 301
    reader.checkpoint()
    assert reader.core.dirty == 0


def test_rows_of_a_bucket_that_starts_over_are_not_dirty_any_more() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = on_seams(disk, table)
    publish(store)
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.resync.begin("default")
    store.installer.replace("default", [], {}, {}, 0, {})
    assert store.core.dirty == 0
    store.abandon()
    store = on_seams(disk, table)
    assert store.core.dirty == 0
    assert rows_of(store) == {}


def test_a_scan_with_a_damaged_row_is_dropped() -> None:
    server, reader = staged_reader()
    reader.checkpoint()
    reader.core.renew_reader()
    hidden = next(bucket for bucket in reader.core.numbered.values() if bucket.staged is not None)
    hidden.cache.clear()
    rows = reader.core.table.database(ROWS)  # type: ignore[attr-defined]
    key = physical(hidden.number, next(iter(rows_of(server))))
    rows[key] = rows[key][:-1] + bytes((rows[key][-1] ^ 1,))
    with pytest.raises(RowDamaged):
        reader.installer.finish("default", [], server.buckets.clock("default"), {}, 0)
    assert reader.staging.progress("default") is None  # or every pull from now on would come to the same end
    assert len(rows_of(reader)) == 1


def test_a_checkpoint_within_a_sync_does_not_take_back_what_is_synced() -> None:
    class SlowDisk(MemoryDisk):
        meanwhile: Callable[[], None] | None = None

        def create(self, name: str, size: int, head: bytes = b"") -> Segment:
            segment, disk = super().create(name, size, head), self

            def sync() -> None:
                run, disk.meanwhile = disk.meanwhile, None
                if run is not None:
                    run()

            segment.sync = sync  # type: ignore[method-assign]
            return segment

    disk = SlowDisk()
    store = on_seams(disk, MemoryMap())
    store.transact("default", lambda txn: increment(txn, "c"))

    def meanwhile() -> None:
        store.transact("default", lambda txn: increment(txn, "c"))
        store.core.writer.syncing = False  # a checkpoint waits for the sync at its very end; it would go on after it
        store.checkpoint()

    disk.meanwhile = meanwhile
    store.flush()
    store.flush()
    assert store.buckets.synced_clock("default") == store.buckets.clock("default") == {0: 2}


def test_a_failed_checkpoint_of_members_alone_is_tried_again() -> None:
    disk, table = MemoryDisk(), Meddled()
    store = on_seams(disk, table)

    def full() -> None:
        raise DiskFull("no room")

    table.before = full
    store.identity.put_members([MemberRecord("n2", 1, MEMBER)])
    with pytest.raises(DiskFull):
        store.checkpoint()
    assert store.checkpointer.is_dirty()
    table.before = None
    assert store.checkpoint()
    assert not store.checkpoint()


def test_a_checkpoint_lets_go_of_what_it_has_written() -> None:
    store = open_store()
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    assert store.checkpointer._frozen == []


def test_a_new_start_does_not_claim_that_what_it_has_read_is_synced() -> None:
    """After `kill -9` the records are in the page cache alone; if the power then goes, a torn tail is no damage."""
    disk, table = MemoryDisk(), Meddled()
    store = on_seams(disk, table)
    store.transact("default", lambda txn: increment(txn, "c"))
    store.flush()
    known = store.wal.synced_record
    store.transact("default", lambda txn: increment(txn, "c"))
    store.abandon()
    headers = []

    def look() -> None:
        name = segment_name(max(number for number in map(segment_number, disk.list()) if number is not None))
        header = decode_header(disk.read(name)[:HEADER_SIZE])
        assert header is not None
        headers.append(header.synced)

    table.before = look
    store = on_seams(disk, table)
    assert headers[0] == known
    assert store.wal.synced_record == store.wal.last_record


def test_repairing_one_row_leaves_the_damaged_log_entry_of_another() -> None:
    table = MemoryMap()
    store = on_seams(MemoryDisk(), table)
    publish(store)
    store.transact("default", lambda txn: set_register(txn, "a", 1))
    store.transact("default", lambda txn: set_register(txn, "b", 1))
    store.checkpoint()
    bucket = bucket_of(store)
    bucket.cache.clear()
    store.core.renew_reader()
    log, rows = table.database(LOG), table.database(ROWS)
    at = next(at for at, value in log.items() if value[4:] == b"b\0l")
    log[at] = bytes((log[at][0] ^ 1,)) + log[at][1:]
    key = physical(bucket.number, b"a\0l")
    image = rows[key][5:]
    rows[key] = rows[key][:-1] + bytes((rows[key][-1] ^ 1,))
    with pytest.raises(RowDamaged):
        bucket.get(b"a\0l")
    store.repair._replace(bucket, {b"a\0l": image})
    store.checkpoint()
    parts = lacking(store, "default", {}, PART, NO_BOUND)
    assert parts is not None
    assert sum(part.count for part in parts) == 2
    assert covers(store.buckets.clock("default"), store.buckets.synced_clock("default"))


def test_a_reader_that_comes_too_late_is_told_that_the_store_is_closed(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    store.transact("default", lambda txn: set_register(txn, "a", 1))
    store.checkpoint()
    bucket = bucket_of(store)
    store.close()
    bucket.cache.clear()
    with pytest.raises(Closed):
        bucket.get(b"a\0l")
    with pytest.raises(Closed):
        bucket.scan(b"")
    with pytest.raises(Closed):
        store.stats()


def test_a_repair_that_the_table_cannot_be_read_for_changes_nothing() -> None:
    table = MemoryMap()
    store = on_seams(MemoryDisk(), table)
    store.transact("default", lambda txn: set_register(txn, "a", 1))
    store.transact("default", lambda txn: set_register(txn, "b", 1))
    store.checkpoint()
    bucket, rows = bucket_of(store), table.database(ROWS)
    bucket.cache.clear()
    key = physical(bucket.number, b"a\0l")
    image = rows[key][5:]
    rows[key] = rows[key][:-1] + bytes((rows[key][-1] ^ 1,))
    with pytest.raises(RowDamaged):
        bucket.get(b"a\0l")
    snapshot = store.core.reader()

    def unreadable(database: str, key: bytes) -> None:
        raise StoreDamaged("no such page")

    snapshot.get = unreadable  # type: ignore[method-assign]
    with pytest.raises(StoreDamaged):
        bucket.clear_damaged(key)
    del snapshot.get  # type: ignore[method-assign]
    store.repair._replace(bucket, {b"a\0l": image})
    store.checkpoint()
    check_inner(store)
    assert store.buckets.row_counts("default") == {"rows": 2, "dead_rows": 0}
