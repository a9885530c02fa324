"""Garbage collection of tombstones whose entire causal context every member is known to hold.

The GC horizon also rises for a stable reset of a counter cell that this member had already collected. That reset leaves
no tombstone here, but the edge node that made it keeps one until the horizon covers it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol
from weakref import WeakSet

from crdtsync.clocks.vector import Clock
from crdtsync.kernels import LATEST, row_context, row_covered, row_dead, row_kind, row_latest, row_log_dots
from crdtsync.rows.packed import GcResult
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.feed.deletion_log import Deletion, entries_of
from crdtsync.storage.sync.hand_backs import lost_horizon_in
from crdtsync.storage.sync.rescue_file import MARK, is_mark
from crdtsync.storage.table.encoding import DEAD, KEY_MAX, PREFIX, ROWS, flat, physical, prefix, rowkey_of
from crdtsync.storage.wal.record_types import collect_payload

TABLE_ROWS_MAX = 20_000  # tombstones in the table that one collection examines; the next one continues after them
MEMTABLE_ROWS_MAX = 5_000  # the most memtable rows that one collection examines; that blocks writers for about 2 ms


class CollectionObserver(Protocol):
    """A reader of the feed that needs more of a collection than the deletion log keeps."""

    def note_collection(self, bucket: str, rows: dict[bytes, bytes], entries: dict[int, list[Deletion]]) -> None:
        """Called under the store's lock with the tombstones to be collected, and the entries that will replace them."""


class GarbageCollector:
    """Removes tombstones and raises the bucket's GC horizon."""

    def __init__(self, core: Core, catalog: Catalog) -> None:
        self._core, self._catalog = core, catalog
        self.observers: WeakSet[CollectionObserver] = WeakSet()  # guarded by the store's lock

    def collect(self, bucket: str, stable: Clock, now_stamp: int) -> GcResult:
        """Delete the tombstones that `stable` ({actor id: seq}) covers and whose timestamp is at most `now_stamp`.

        Raises DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None or held.damaged:
                return GcResult()
            done = self._collect(held, core.actors.to_indexes(self._catalog.expand(bucket, stable)), now_stamp)
            core.deletions.expire(bucket, core.now_ms())
            return done

    def _collect(self, bucket: Bucket, stable: Clock, now_stamp: int) -> GcResult:
        done = GcResult()
        rows: dict[bytes, bytes] = {}
        for found in (self._tombstones_in_memory(bucket), self._tombstones_in_table(bucket, stable, done)):
            for key, image in found:
                # RULE: a tombstone is collected only if every member has announced all its events
                if not row_covered(image, stable) and not self._is_below_horizon(image, stable):
                    done.waiting += 1
                # RULE: a register's tombstone is kept until its timestamp is in this node's past
                elif row_kind(image) == LATEST and row_latest(image)[0] > now_stamp:
                    done.future += 1
                elif not self._is_needed(key):
                    rows[key] = image
        unstored = {actor: seq for actor, seq in bucket.unstored_removals.items() if seq <= stable.get(actor, 0)}
        if rows or unstored:
            self._delete(bucket, rows, unstored)
            done.rows = len(rows)
        for actor in unstored:
            del bucket.unstored_removals[actor]
        return done

    def _is_below_horizon(self, image: bytes, horizon: Clock) -> bool:
        """Return whether this is an edge node, and its server's horizon covers the events that a delta carries.

        A register's losing writes are not sent, so the horizon may never cover them.
        """
        return self._core.config.is_edge and all(seq <= horizon.get(actor, 0) for actor, seq in row_log_dots(image))

    def _is_needed(self, key: bytes) -> bool:
        """Return whether a row marks the replay of an existing rescue file, which could otherwise count twice."""
        if not key.startswith(MARK):
            return False
        try:
            return is_mark(key, self._core.disk.list())
        except OSError:  # out of file descriptors, for example; assume that the file exists
            return True

    def _delete(self, bucket: Bucket, rows: dict[bytes, bytes], unstored: Clock) -> None:
        """Delete tombstones, and raise the horizon by their events and by `unstored`, which left no tombstone."""
        core = self._core
        floor = dict(unstored)
        stamp_floor = 0
        for image in rows.values():
            for actor, seq in () if core.config.is_edge else row_context(image):  # only a server raises the horizon
                if seq > floor.get(actor, 0):
                    floor[actor] = seq
            if row_kind(image) == LATEST:
                stamp_floor = max(stamp_floor, row_latest(image)[0])
        now = core.now_ms()
        entries, handed_back = entries_of(rows.items(), now), lost_horizon_in(rows.items())
        data = collect_payload(bucket.number, flat(floor), stamp_floor, list(rows), now)
        for observer in self.observers:
            observer.note_collection(bucket.name, rows, entries)

        def apply() -> None:
            core.deletions.add(bucket.name, entries, now)
            core.deletions.raise_horizon(bucket.name, handed_back)
            bucket.install(list(rows), [None] * len(rows), list(rows.values()))
            bucket.raise_floor(floor, stamp_floor)

        core.wal.record(data, apply)
        core.add_dirty(bucket, len(data), len(rows))
        core.counters["rows_collected"] += len(rows)

    def _tombstones_in_memory(self, bucket: Bucket) -> Iterator[tuple[bytes, bytes]]:
        """Yield the tombstones of the active memtable, then of the frozen one.

        Large memtables are skipped: they will soon be in the table, which indexes its tombstones.
        """
        active = bucket.active.loose  # a packed record has no tombstone, and hides none in a memtable
        memtables = [memtable for memtable in (bucket.active, bucket.frozen) if memtable is not None]
        if sum(len(memtable.loose) for memtable in memtables) > MEMTABLE_ROWS_MAX:
            return
        for memtable in memtables:
            for key, image in memtable.loose.items():
                if image is not None and row_dead(image) and (memtable.loose is active or key not in active):
                    yield key, image

    def _tombstones_in_table(self, bucket: Bucket, stable: Clock, done: GcResult) -> Iterator[tuple[bytes, bytes]]:
        """Yield the table's tombstones from where the last collection stopped, unless nothing has changed since."""
        if not bucket.table_dirty:
            return
        if bucket.examined is not None and bucket.examined[:2] == (stable, bucket.table_version):
            done.waiting += bucket.examined[2]
            return
        from_start, before = not bucket.walk, done.waiting
        for key in self._indexed_tombstones(bucket):
            if key not in bucket.active.loose and (bucket.frozen is None or key not in bucket.frozen.loose):
                image = bucket.peek(key)
                if image is not None and row_dead(image):
                    yield key, image
        if bucket.walk:
            done.waiting = max(done.waiting, bucket.dead)
        elif from_start and not done.future:
            bucket.examined = (stable, bucket.table_version, done.waiting - before)

    def _indexed_tombstones(self, bucket: Bucket) -> Iterator[bytes]:
        """Yield a bounded number of row keys from the table's tombstone index."""
        snapshot = self._core.reader()
        start = max(bucket.walk, prefix(bucket.number))
        bucket.walk = b""
        for count, (key, _) in enumerate(snapshot.range(DEAD, start, prefix(bucket.number + 1))):
            if count == TABLE_ROWS_MAX:
                bucket.walk = key
                return
            if len(key) < KEY_MAX:
                yield key[PREFIX:]
            else:
                value = snapshot.get(ROWS, key)
                rowkey = rowkey_of(key, value) if value is not None else None
                if rowkey is not None and physical(bucket.number, rowkey) == key:
                    yield rowkey
