"""The slow path of local writes: transactions, and backpressure while checkpoints fall behind."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from crdtsync.datatypes import large_strings
from crdtsync.errors import ActorsExhausted, BatchTooLarge, CrdtsyncError, DiskFull, EnvironmentFault, Overloaded
from crdtsync.kernels import records_rows
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.identity import Identity
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.support.clock import monotonic
from crdtsync.support.portable.waits import next_slice

T = TypeVar("T")
LONGEST_DELAY = 0.005  # seconds by which a write is delayed just below dirty_bytes_max
WARN_ACTORS = 0.75  # share of actors_max above which each new actor is logged


class LocalWrites:
    """Runs transactions. The compiled `Writer` handles simple writes itself and leaves the others to this class."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, checkpointer: Checkpointer) -> None:
        self._core, self._catalog, self._identity, self._checkpointer = core, catalog, identity, checkpointer

    def transact(self, name: str, ops: Callable[[Txn], T], wait: bool = True, ignore_actor_limit: bool = False) -> T:
        """Run `ops` on a bucket. Its writes take effect atomically, or not at all if it raises.

        With durability "each", return once they are on disk. With `wait=False` the caller does that waiting, may hold
        the lock, and must have called `check_not_reentrant`. Raises what `ops` raises, BatchTooLarge, ActorsExhausted,
        DiskFull, JournalFailed, Overloaded, Closed, Forked, SignalMisuse.
        """
        core = self._core
        core.wal.check_usable()
        if wait:
            core.check_not_reentrant()
        with core.lock:
            if core.writer.dirty >= core.writer.dirty_max:
                self.throttle()
            bucket = core.named.get(name)
            new_bucket = bucket is None
            if bucket is None:
                with core.errors:
                    bucket = self._catalog.new(name)
            txn = Txn(bucket, self._identity.next_writer(), core.hybrid, core.node, core.config.is_edge)
            result = ops(txn)
            txn.check()
            if not txn.keys:
                return result
            if txn.first == 1 and not ignore_actor_limit:
                self.check_actors(bucket)
            record = self.commit(bucket, txn, new_bucket)
        if wait and core.config.durability == "each":
            core.wal.wait_durable(record)
        return result

    def commit(self, bucket: Bucket, txn: Txn, new_bucket: bool, request: list[Any] | None = None) -> int:
        """Log and apply a transaction, with its idempotency entry if any. Return the record's number."""
        core = self._core

        def apply() -> None:
            bucket.install_events(txn.actor, txn.first, events, keys, images, before, txn.records)
            if request is not None:
                core.dirty += core.requests.add(request, txn.actor, txn.next - 1)
            if txn.on_commit is not None:
                txn.on_commit(txn)

        try:
            head = (record_types.WRITE,) if request is None else (record_types.ANSWER, request)
            (keys, images, before), events = txn.columns(), txn.events()
            if core.writer.guard is not None:
                core.writer.guard(keys, images)
                core.writer.guard(*records_rows(txn.records))
            items = (*head, bucket.number, txn.actor, txn.next - 1)
            data = record_types.payload_of(keys, images, *items, records=txn.records)
            size = self._checked_size(txn, len(keys), len(data))
            if new_bucket:
                self._catalog.add(bucket)
            if txn.actor != core.writer.own:
                self._identity.claim_writer(txn.actor)
            rows_before = bucket.active.row_count()
            notification = (bucket, events if txn.records else keys, True) if core.on_change else None
            record = core.wal.record(data, apply, notification)
        except CrdtsyncError as error:
            core.errors.count(error)
            raise
        core.add_dirty(bucket, size, bucket.active.row_count() - rows_before)
        if txn.syncs:
            core.wal.sync_under_lock()
        return record

    def _checked_size(self, txn: Txn, loose: int, logged: int) -> int:
        """Return the bytes that a WAL record would have without packing. Raises BatchTooLarge.

        Limits go by that size, because a reader may unpack the records, and peers get their rows in one chunk.
        """
        rows, limit = loose + txn.packed_rows, self._core.config.cluster.batch_bytes_max
        size = logged + txn.saved_bytes
        if txn.records:
            size += len(record_types.rows_head(rows)) - len(record_types.rows_head(loose + len(txn.records)))
        value_max = self._core.config.cluster.value_bytes_max
        if size > limit and size - sum(large_strings.size_in(each, value_max) for each in txn.rows.values()) > limit:
            raise BatchTooLarge.fitting(
                f"A batch of {rows:,} rows takes {size:,} bytes; batch_bytes_max is {limit:,}.", rows * limit / size
            )
        return size

    def check_actors(self, bucket: Bucket) -> None:
        """Raise ActorsExhausted if the bucket's version vector, which all members must accept, has no room left.

        Call before this incarnation's first write to the bucket.
        """
        core = self._core
        count, limit = len(self._catalog.clock(bucket.name)), core.config.actors_max
        if count >= limit:
            with core.errors:
                raise ActorsExhausted(
                    f"{count:,} node incarnations have written to bucket {bucket.name!r}, which is the limit."
                )
        if count >= WARN_ACTORS * limit:
            text = "%s: %d node incarnations have written to bucket %r; the limit is %d"
            log.warning(text, core.node, count, bucket.name, limit)

    def throttle(self) -> None:
        """Delay the writer in proportion to the dirty bytes while a checkpoint runs; block it at `dirty_bytes_max`.

        This gives many short delays instead of one long stall, and the checkpoint gets the processor meanwhile. The
        writer also waits here during a checkpoint's turn.
        """
        core = self._core
        limit, start = core.config.dirty_bytes_max, core.throttle_bytes
        core.turns.wait()
        core.wal.check_usable()
        if core.dirty < start:
            return
        core.turns.throttled = True
        if core.dirty >= limit:
            self._wait_for_room()
        elif self._checkpointer.running:
            core.changed.wait(LONGEST_DELAY * (core.dirty - start) / (limit - start))

    def is_out_of_room(self) -> bool:
        """Return whether writes are being refused because the disk is full. Takes no lock."""
        core = self._core
        no_table_room = core.dirty >= core.config.dirty_bytes_max and isinstance(self._checkpointer.error, DiskFull)
        return no_table_room or core.wal.is_out_of_room()

    def _wait_for_room(self) -> None:
        """Block until a checkpoint has made room. Waiting releases the lock."""
        core = self._core
        core.counters["write_stalls"] += 1
        deadline = monotonic() + core.config.write_stall_max
        while core.dirty >= core.config.dirty_bytes_max:
            left = deadline - monotonic()
            disk_full = isinstance(self._checkpointer.error, DiskFull)
            if disk_full or left <= 0:
                error: EnvironmentFault = Overloaded(
                    f"{core.dirty:,} bytes have waited for a checkpoint for {core.config.write_stall_max} s."
                )
                if disk_full:
                    error = DiskFull("The row table has no room for the earlier writes.")
                core.errors.count(error)
                raise error
            core.changed.wait(next_slice(left))
            core.wal.check_usable()
