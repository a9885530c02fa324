"""Encodes a checkpoint: turns the frozen state of each bucket into changes for one commit of the row table."""

from __future__ import annotations

from typing import Any, NamedTuple

from crdtsync.clocks.vector import Clock, join
from crdtsync.kernels import Entries, TableChanges, puts_overlap, puts_unpack, table_records, table_rows, table_slices
from crdtsync.storage.bucket import HIDDEN, Bucket
from crdtsync.storage.memtable import ROW_OVERHEAD, Memtable
from crdtsync.storage.table.encoding import BUCKETS, DEAD, LOG, ROWS, encode_meta, physical, prefix
from crdtsync.storage.table.kv import Changes, Snapshot
from crdtsync.storage.util.assign import Attribute

DROP_ROWS = 20_000  # rows of dropped buckets that one checkpoint deletes from each database
DROPPABLE = (ROWS, LOG, DEAD)
ENTRY_BYTES = 16  # that a row's entry has beyond its size in the WAL, generously
LOG_ENTRY_BYTES = 128  # of an entry of the event log, generously
ROW_BYTES_MAX, EXPECTED_BYTES_MAX = 4096, 30 << 20  # that are allocated on an estimate, for one row and for all


class FrozenBucket(NamedTuple):
    """A bucket's state as a checkpoint captures it under the lock."""

    bucket: Bucket
    layer: Memtable
    rows: dict[bytes, bytes | None]  # the memtable's loose rows, records and slices, which readers do not change
    packed: dict[bytes, bytes]
    slices: list[Entries]
    clock: Clock
    durable: Clock  # counts as synced after the commit; empty for a hidden bucket, which may go live meanwhile
    stale: dict[str, list[bytes]]  # database -> keys to delete first
    record: list[Any]  # the bucket's record, with the counts before this checkpoint and without the digest


def freeze(bucket: Bucket) -> tuple[FrozenBucket, list[Attribute]]:
    """Capture a bucket's state. Also return the assignments that freeze its memtable and start a new one."""
    clock = dict(bucket.clock)
    durable = {} if bucket.state == HIDDEN else clock
    layer = bucket.active
    contents = layer.loose, layer.records, list(layer.slices)
    frozen = FrozenBucket(bucket, layer, *contents, clock, durable, bucket.stale, bucket.encode())
    changes: list[Attribute] = [
        (layer, "is_shared", True),
        (bucket, "frozen", layer),
        (bucket, "active", Memtable()),
        (bucket, "stale", {}),
        (bucket, "meta_dirty", False),
    ]
    return frozen, changes


class TableDelta:
    """A checkpoint's changes to a bucket's counts and digest, and the bytes of keys and rows that it writes."""

    __slots__ = ("dead", "digest", "long_keys", "rows", "size")

    def __init__(self) -> None:
        self.rows = self.dead = self.size = 0
        self.digest = 0  # amount to add to the digest
        self.long_keys = False  # whether a row key is too long for the table

    def add(self, rows: int, dead: int, size: int, digest: int) -> None:
        """Add the changes by one part of a memtable."""
        self.rows, self.dead, self.size = self.rows + rows, self.dead + dead, self.size + size
        self.digest = (self.digest + digest) % 2**128


def make_room(buckets: list[FrozenBucket], changes: Changes) -> None:
    """Allocate a commit's puts at once, since growing would copy them. Pages that stay unused cost nothing."""
    count = sum(len(each.rows) + len(each.packed) + sum(map(len, each.slices)) for each in buckets)
    logged = sum(max(each.layer.size - ROW_OVERHEAD * each.layer.row_count(), 0) for each in buckets)
    size = min(logged + ENTRY_BYTES * count, ROW_BYTES_MAX * count, EXPECTED_BYTES_MAX)
    changes.puts[ROWS].expect(count, size)
    changes.puts[LOG].expect(count, min(size, LOG_ENTRY_BYTES * count))


def write_bucket(frozen: FrozenBucket, changes: Changes) -> TableDelta:
    """Add a frozen bucket's rows, event log and tombstone index entries to a commit. Runs without the store's lock."""
    number, rows, origin = frozen.bucket.number, frozen.rows, frozen.layer.origin
    for database, stale in frozen.stale.items():
        changes.delete(database, stale)
    puts, deletes = changes.puts, changes.deletes
    table_changes = TableChanges(puts[ROWS], puts[LOG], puts[DEAD], deletes[ROWS], deletes[LOG], deletes[DEAD])
    tally = TableDelta()

    def long_key(number: int, rowkey: bytes) -> bytes:
        tally.long_keys = True
        return physical(number, rowkey)

    tally.add(*table_rows(number, rows, origin, table_changes, long_key))
    if frozen.slices:
        tally.add(*table_slices(number, frozen.slices, table_changes, long_key))
    fields, size, digest = table_records(number, frozen.packed, puts[ROWS], puts[LOG])
    tally.add(fields, 0, size, digest)
    return tally


def separate_events(buckets: list[FrozenBucket], changes: Changes) -> None:
    """Unpack the puts to the event log if they overlap, which would fail this commit and every later attempt.

    That takes a faulty peer, which has sent one event in two chunks of a snapshot. Each chunk is valid by itself.
    """
    if any(each.layer.has_received_records for each in buckets):
        changes.puts[LOG].sort()
        if puts_overlap(changes.puts[LOG]):
            changes.puts[LOG] = puts_unpack(changes.puts[LOG])


def write_record(frozen: FrozenBucket, tally: TableDelta, digest: int | None, changes: Changes) -> None:
    """Add the bucket's record to a commit."""
    key = prefix(frozen.bucket.number)
    digest_bytes = None if digest is None else digest.to_bytes(16, "big")
    _, rows, dead, *rest = frozen.record  # not the live counts: rows repaired since the freeze are still in this commit
    record = [digest_bytes, rows + tally.rows, dead + tally.dead, *rest]
    changes.put(BUCKETS, [(key, encode_meta(key, record))])


def finish_checkpoint(frozen: FrozenBucket, tally: TableDelta) -> list[Attribute]:
    """Return the assignments to make in a bucket once its frozen memtable has been committed to the table."""
    bucket = frozen.bucket
    return [
        (bucket, "rows", bucket.rows + tally.rows),
        (bucket, "dead", bucket.dead + tally.dead),
        (bucket, "table_dirty", True),
        (bucket, "table_clock", join(bucket.table_clock, frozen.clock)),
        (bucket, "synced", join(bucket.synced, frozen.durable)),
        *bucket.after_checkpoint(frozen.layer, tally.size),
    ]


def purge_dropped(bucket: Bucket, snapshot: Snapshot, changes: Changes) -> bool:
    """Add deletes for some rows of a dropped bucket to a commit. Return True if that removes the bucket entirely."""
    start, stop, more = prefix(bucket.number), prefix(bucket.number + 1), False
    for database in DROPPABLE:
        keys: list[bytes] = []
        for key, _ in snapshot.range(database, start, stop):
            if len(keys) == DROP_ROWS:
                more = True
                break
            keys.append(key)
        changes.delete(database, keys)
    if more:
        changes.put(BUCKETS, [(start, encode_meta(start, bucket.encode()))])
    else:
        changes.delete(BUCKETS, [start])
    return not more
