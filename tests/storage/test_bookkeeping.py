"""A store's bookkeeping: dirty bytes, the synced position, and what a checkpoint still has to write."""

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
    check_invariants,
    delta_chunks,
    increment,
    open_store,
    open_store_on,
    publish,
    rows_of,
    set_register,
)


class HookedMap(MemoryMap):
    """A map that calls a hook before each commit."""

    before: Callable[[], None] | None = None

    def commit(self, changes: Changes) -> None:
        if self.before is not None:
            self.before()
        super().commit(changes)


def staged_reader(**settings: Any) -> tuple[Store, Store]:
    """Return a server, and a reader that has rows of its own and has staged a full snapshot of the server."""
    server, reader = open_store(seed=1, name="s"), open_store(seed=2, name="r", **settings)
    publish(server, reader)
    for n in range(300):
        server.transact("default", lambda txn, n=n: add(txn, "s", n))  # type: ignore[misc]
    reader.transact("default", lambda txn: add(txn, "s", "mine"))
    reader.checkpoint()
    part, after = server.deltas.scan("default", b"", PART)
    reader.staging.add("default", server.buckets.clock("default"), reader.applier.decode("default", part), after)
    return server, reader


def test_dropping_a_staged_snapshot_releases_its_dirty_bytes() -> None:
    _, reader = staged_reader()
    assert reader.core.dirty > 300 * 300
    reader.staging.drop("default")
    assert reader.core.dirty == 0
    reader.checkpoint()
    assert reader.core.dirty == 0


def test_rows_of_an_installed_snapshot_are_counted_once() -> None:
    server, reader = staged_reader()
    reader.installer.finish("default", [], server.buckets.clock("default"), {}, 0)
    assert len(rows_of(reader)) == 301
    reader.checkpoint()
    assert reader.core.dirty == 0


def test_full_resync_releases_the_dirty_bytes_of_the_old_bucket() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    publish(store)
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.resync.begin("default")
    store.installer.replace("default", [], {}, {}, 0, {})
    assert store.core.dirty == 0
    store.abandon()
    store = open_store_on(disk, table)
    assert store.core.dirty == 0
    assert rows_of(store) == {}


def test_staged_snapshot_with_a_corrupt_row_is_dropped() -> None:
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
    assert reader.staging.progress("default") is None  # otherwise every later attempt would fail the same way
    assert len(rows_of(reader)) == 1


def test_checkpoint_during_a_sync_does_not_lower_the_synced_version_vector() -> None:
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
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: increment(txn, "c"))

    def meanwhile() -> None:
        store.transact("default", lambda txn: increment(txn, "c"))
        store.core.writer.syncing = False  # a checkpoint waits for the sync only at its end; skip that
        store.checkpoint()

    disk.meanwhile = meanwhile
    store.flush()
    store.flush()
    assert store.buckets.synced_clock("default") == store.buckets.clock("default") == {0: 2}


def test_failed_checkpoint_of_only_member_records_is_retried() -> None:
    disk, table = MemoryDisk(), HookedMap()
    store = open_store_on(disk, table)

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


def test_checkpoint_releases_its_frozen_memtables() -> None:
    store = open_store()
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.checkpoint()
    assert store.checkpointer._frozen == []


def test_recovery_does_not_mark_replayed_records_as_synced_before_syncing_them() -> None:
    """After `kill -9` the records are only in the page cache, so a torn tail after a power cut is not corruption."""
    disk, table = MemoryDisk(), HookedMap()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: increment(txn, "c"))
    store.flush()
    known = store.wal.synced_record
    store.transact("default", lambda txn: increment(txn, "c"))
    store.abandon()
    headers = []

    def record_header() -> None:
        name = segment_name(max(number for number in map(segment_number, disk.list()) if number is not None))
        header = decode_header(disk.read(name)[:HEADER_SIZE])
        assert header is not None
        headers.append(header.synced)

    table.before = record_header
    store = open_store_on(disk, table)
    assert headers[0] == known
    assert store.wal.synced_record == store.wal.last_record


def test_repairing_one_row_keeps_the_corrupt_log_entry_of_another() -> None:
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table)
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
    parts = delta_chunks(store, "default", {}, PART, NO_BOUND)
    assert parts is not None
    assert sum(part.count for part in parts) == 2
    assert covers(store.buckets.clock("default"), store.buckets.synced_clock("default"))


def test_read_after_close_raises_closed(tmp_path: Path) -> None:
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


def test_repair_changes_nothing_if_the_table_is_unreadable() -> None:
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table)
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
    check_invariants(store)
    assert store.buckets.row_counts("default") == {"rows": 2, "dead_rows": 0}
