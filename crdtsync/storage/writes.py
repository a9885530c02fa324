"""Local transactions, with or without a request id, and backpressure while checkpoints fall behind."""

from __future__ import annotations

from typing import Any

from crdtsync.datatypes import large_strings
from crdtsync.errors import ActorsExhausted, BatchTooLarge, CrdtsyncError, DiskFull, EnvironmentFault, Overloaded
from crdtsync.kernels import Commits
from crdtsync.rows import values
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.idempotency_table import WriteOutcome, forgotten, reused
from crdtsync.storage.identity import Identity
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.support.clock import monotonic
from crdtsync.support.portable.waits import next_slice

LONGEST_DELAY = 0.005  # seconds by which a write is delayed just below dirty_bytes_max
WARN_ACTORS = 0.75  # share of actors_max above which each new actor is logged


class LocalWrites(Commits):
    """Runs transactions. `transact` and `transact_once` are compiled, and leave their rare steps to this class."""

    _core: Core
    _catalog: Catalog

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, checkpointer: Checkpointer) -> None:
        super().__init__(core, catalog, identity, Txn, WriteOutcome, values.encode)
        self._checkpointer = checkpointer

    def _new_bucket(self, name: str) -> Bucket:
        """Return a bucket that enters the catalog once a transaction has written to it."""
        with self._core.errors:
            return self._catalog.new(name)

    def _count(self, error: Exception) -> None:
        if isinstance(error, CrdtsyncError):
            self._core.errors.count(error)

    def _stored_outcome(self, name: str, id: str, digest: bytes, now_ms: int) -> WriteOutcome:
        """Answer a request that is not new."""
        core = self._core
        entry = core.requests.find(name, id, now_ms)
        if entry is None or entry.digest != digest:
            with core.errors:
                raise forgotten(id) if entry is None else reused(name, id)
        core.counters["requests_repeated"] += 1
        return WriteOutcome(entry.actor, entry.seq, True, values.load(entry.result) if entry.result else None)

    def _log_id_only(self, entry: list[Any]) -> None:
        core = self._core

        def apply() -> None:
            core.dirty += core.requests.add(entry, 0, 0)

        with core.errors:
            core.wal.record(record_types.payload(record_types.ANSWER, entry, 0, 0, 0, []), apply)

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
