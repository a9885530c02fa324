"""Garbage collection of tombstones whose entire causal context every member is known to hold.

The GC horizon also rises for a stable reset of a counter cell that this member had already collected. That reset leaves
no tombstone here, but the edge node that made it keeps one until the horizon covers it.
"""

from __future__ import annotations

from itertools import islice
from typing import Protocol
from weakref import WeakSet

from crdtsync.clocks.vector import Clock, join
from crdtsync.errors import RowDamaged
from crdtsync.kernels import keys_between, tombstones_horizon, tombstones_stable
from crdtsync.rows.packed import GcResult
from crdtsync.storage.bucket import Bucket, Examined
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.feed.deletion_log import Deletion, entries_of
from crdtsync.storage.sync import hand_backs
from crdtsync.storage.sync.rescue_file import MARK
from crdtsync.storage.table.encoding import DEAD, KEY_MAX, PREFIX, ROWS, flat, physical, prefix, rowkey_of
from crdtsync.storage.wal.record_types import collect_payload

TABLE_ROWS_MAX = 20_000  # tombstones in the table that one collection examines; the next one continues after them
MEMTABLE_ROWS_MAX = 30_000  # the most memtable rows that one collection examines; that blocks writers for about 2 ms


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
            try:
                done = self._collect(held, core.actors.to_indexes(self._catalog.expand(bucket, stable)), now_stamp)
            except BaseException:
                held.examined = None  # what it has found is still there
                raise
            core.deletions.expire(bucket, core.now_ms())
            return done

    def collect_among(self, bucket: Bucket, rowkeys: list[bytes], stable: Clock, now_stamp: int) -> int:
        """Like `collect`, for only those of some rows that are in the active memtable. Return how many it deleted.

        A tombstone that is collected there never enters the table and its indexes.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            if core.named.get(bucket.name) is not bucket or bucket.damaged:
                return 0
            rows, _, _ = self._sort(bucket.active.loose, core.actors.to_indexes(stable), now_stamp, rowkeys)
            self._spare_marks(rows)
            if rows:
                self._delete(bucket, rows, {})
            return len(rows)

    def _collect(self, bucket: Bucket, stable: Clock, now_stamp: int) -> GcResult:
        done = GcResult()
        rows, done.waiting, future = self._sort(self._rows_in_memory(bucket), stable, now_stamp)
        done.future = len(future)
        if bucket.table_dirty:
            rows |= self._stable_in_table(bucket, stable, now_stamp, done)
        self._spare_marks(rows)
        unstored = {actor: seq for actor, seq in bucket.unstored_removals.items() if seq <= stable.get(actor, 0)}
        if rows or unstored:
            self._delete(bucket, rows, unstored)
            done.rows = len(rows)
        for actor in unstored:
            del bucket.unstored_removals[actor]
        return done

    def _sort(
        self, rows: dict[bytes, bytes | None], stable: Clock, now_stamp: int, among: list[bytes] | None = None
    ) -> tuple[dict[bytes, bytes], int, list[int]]:
        """Return the tombstones to collect, the number that wait for a member, and the stamps in the future.

        RULE: a tombstone is collected only if every member has announced all its events. An edge node goes by its
        server's horizon, which may never cover a register's losing writes, since they are not sent.
        RULE: a register's tombstone is kept until its timestamp is in this node's past.
        """
        return tombstones_stable(rows, stable, now_stamp, self._core.config.is_edge, among)

    def _spare_marks(self, rows: dict[bytes, bytes]) -> None:
        """RULE: the marks of replayed rescue files stay, because a copy of such a file could otherwise count again."""
        for key in _keys_under(list(rows), MARK):
            del rows[key]

    def _delete(self, bucket: Bucket, rows: dict[bytes, bytes], unstored: Clock) -> None:
        """Delete tombstones, and raise the horizon by their events and by `unstored`, which left no tombstone."""
        core = self._core
        covering, stamp_floor = tombstones_horizon(rows)
        floor = unstored if core.config.is_edge else join(unstored, covering)  # only a server raises the horizon
        now, keys = core.now_ms(), list(rows)
        entries = entries_of(rows.items(), now)
        handed_back = hand_backs.lost_horizon_in((key, rows[key]) for key in _keys_under(keys, hand_backs.PREFIX))
        data = collect_payload(bucket.number, flat(floor), stamp_floor, keys, now)
        for observer in self.observers:
            observer.note_collection(bucket.name, rows, entries)

        def apply() -> None:
            core.deletions.add(bucket.name, entries, now)
            core.deletions.raise_horizon(bucket.name, handed_back)
            bucket.install(keys, [None] * len(keys), list(rows.values()), are_collected=True)
            bucket.raise_floor(floor, stamp_floor)

        rows_before = bucket.active.row_count()
        core.wal.record(data, apply)
        core.add_dirty(bucket, len(data), bucket.active.row_count() - rows_before)
        core.counters["rows_collected"] += len(rows)

    def _rows_in_memory(self, bucket: Bucket) -> dict[bytes, bytes | None]:
        """Return the rows of the memtables. A packed record has no tombstone, and hides none in a memtable.

        Large memtables are skipped: they will soon be in the table, which indexes its tombstones.
        """
        layers = [layer for layer in (bucket.active, bucket.frozen) if layer is not None]
        if sum(len(layer.loose) + sum(map(len, layer.slices)) for layer in layers) > MEMTABLE_ROWS_MAX:
            return {}
        for layer in layers:
            layer.unpack_slices()
        active, frozen = bucket.active.loose, {} if bucket.frozen is None else bucket.frozen.loose
        return frozen | active if frozen else active

    def _stable_in_table(self, bucket: Bucket, stable: Clock, now_stamp: int, done: GcResult) -> dict[bytes, bytes]:
        """Continue the pass over the table's tombstones. None begins unless it could find more than the last one."""
        examined, is_first = bucket.examined, not bucket.walk
        if examined is None or examined.stable != stable:
            # A later tombstone has a later event, and the two memtables are in the table after two checkpoints.
            examined = bucket.examined = Examined(stable, bucket.table_version + 2)
        version = (
            bucket.table_version if self._core.config.is_edge else min(bucket.table_version, examined.last_version)
        )
        if is_first and examined.version == version and not (examined.future and examined.future[0] <= now_stamp):
            done.future += len(examined.future)
            done.waiting += max(bucket.dead - len(examined.future) - examined.gone(bucket.table_version), 0)
            return {}
        if is_first:
            examined.version, examined.future = version, []
        keys = self._indexed_tombstones(bucket)
        rows, waiting, future = self._sort(_stored(bucket, keys), stable, now_stamp)
        examined.future = sorted(examined.future + future)
        examined.left = bucket.table_version, examined.gone(bucket.table_version) + len(keys) - waiting - len(future)
        done.future += len(future)
        done.waiting = max(done.waiting + waiting, bucket.dead if bucket.walk else 0)
        return rows

    def _indexed_tombstones(self, bucket: Bucket) -> list[bytes]:
        """Return a bounded number of row keys from the table's tombstone index."""
        snapshot = self._core.reader()
        entries = snapshot.range(DEAD, max(bucket.walk, prefix(bucket.number)), prefix(bucket.number + 1))
        keys = [key for key, _ in islice(entries, TABLE_ROWS_MAX + 1)]
        bucket.walk = keys.pop() if len(keys) > TABLE_ROWS_MAX else b""
        rowkeys = [key[PREFIX:] for key in keys if len(key) < KEY_MAX]
        for key in keys if len(rowkeys) < len(keys) else ():
            value = snapshot.get(ROWS, key) if len(key) >= KEY_MAX else None
            rowkey = rowkey_of(key, value) if value is not None else None
            if rowkey is not None and physical(bucket.number, rowkey) == key:
                rowkeys.append(rowkey)
        return rowkeys


def _keys_under(keys: list[bytes], start: bytes) -> list[bytes]:
    return keys_between(keys, 0, start, start + b"\xff", len(keys))


def _stored(bucket: Bucket, keys: list[bytes]) -> dict[bytes, bytes | None]:
    """Return the table's rows under these keys, except those that a memtable replaces."""
    for layer in filter(None, (bucket.active, bucket.frozen)):
        replaced = layer.rows_among(keys)
        keys = [key for key in keys if key not in replaced]
    try:
        return dict(zip(keys, bucket.below_many(keys), strict=True))
    except RowDamaged:
        return {key: bucket.peek(key) for key in keys}
