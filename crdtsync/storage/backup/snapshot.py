"""A point-in-time state of a store, which a backup reads while writers continue.

A checkpoint brings the row table up to date. An LMDB snapshot then holds the rows, dot index and version vectors of one
WAL position, and reading it takes none of the store's locks. The cost is disk space: LMDB cannot reuse freed pages
while the snapshot is open. Its age is therefore limited by `backup_time_max`. It is also closed when the table has to
grow, which LMDB can do only without readers.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple, NoReturn

from crdtsync.clocks.vector import Clock, join
from crdtsync.errors import BackupExpired, Closed, CrdtsyncError, RowDamaged, StoreDamaged, WaitTimeout
from crdtsync.kernels import LOG_KEY, pairs_take, row_log_dots
from crdtsync.membership.records import MemberRecord
from crdtsync.rows.packed import Row
from crdtsync.storage.actors import Actors
from crdtsync.storage.bucket import HIDDEN, LIVE
from crdtsync.storage.checkpointer import MEMBERS, Checkpointer
from crdtsync.storage.core import Core
from crdtsync.storage.table.encoding import (
    BUCKETS,
    LOG,
    LOOKUP_BATCH,
    META,
    ROWS,
    decode_log,
    decode_meta,
    decode_row,
    number_of,
    read_rows,
    unflat,
)
from crdtsync.storage.table.kv import READ_BYTES_MAX, Snapshot
from crdtsync.storage.util.forks import Forks, check_fork
from crdtsync.storage.wal.record_types import members_of
from crdtsync.support.clock import monotonic

SLICE = 1_000  # rows read in one hold of the snapshot's own lock
POLL = 0.05  # seconds between checks whether a replication snapshot has been installed


class SnapshotBucket(NamedTuple):
    """A bucket as of the snapshot. Version vectors are {actor id: seq}."""

    number: int
    name: str
    clock: Clock
    floor: Clock
    stamp_floor: int
    digest: int | None  # None if unknown
    rows: int


class BackupSnapshot:
    """The rows and version vectors of one moment. One thread at a time may read; any thread may close it."""

    def __init__(self, snapshot: Snapshot, actors: Actors, deadline: float) -> None:
        """`deadline` is the monotonic time at which the snapshot expires."""
        self._lock = threading.Lock()
        self._snapshot: Snapshot | None = snapshot
        self._actors, self._deadline = actors, deadline
        self._generation = Forks.generation
        self._ended: CrdtsyncError = Closed("The backup snapshot has been closed.")
        self.unfinished = False  # True if a replication snapshot was half installed: rows may be ahead of the vectors
        self.buckets: list[SnapshotBucket] = []
        self.members: list[MemberRecord] = []

    def begin(self) -> None:
        """Read the members and buckets. Raises RowDamaged, StoreDamaged, BackupExpired, Closed."""
        with self._lock:
            snapshot = self._open()
            members = snapshot.get(META, MEMBERS)
            if members is not None:
                self.members = members_of(decode_meta(MEMBERS, members, "members"))
            for key, value in snapshot.range(BUCKETS, b""):
                self._add_bucket(key, value)
            self.buckets.sort(key=lambda bucket: bucket.name)

    def _add_bucket(self, key: bytes, value: bytes) -> None:
        number = number_of(key)
        record = decode_meta(key, value, f"record of bucket {number}")
        digest, rows, _, name, state, clock, floor, stamp_floor, damaged, scan = record
        if state == HIDDEN and scan and scan["finish"]:
            self.unfinished = True
        if state == LIVE and damaged:
            raise RowDamaged(f"{len(damaged) // 2} rows of bucket {name!r} fail their checksums.")
        if state == LIVE and clock:
            known = None if digest is None else int.from_bytes(digest, "big")
            outward = self._actors.to_ids
            self.buckets.append(
                SnapshotBucket(number, name, outward(unflat(clock)), outward(unflat(floor)), stamp_floor, known, rows)
            )

    # -- reading

    def _open(self) -> Snapshot:
        check_fork(self._generation)
        if self._snapshot is None:
            raise self._ended
        return self._snapshot

    def rows(self, bucket: SnapshotBucket) -> Iterator[Row]:
        """Yield all rows in key order, with local actor indexes. Raises RowDamaged, BackupExpired, Closed, Forked."""
        start, more = b"", True
        while more:
            with self._lock:
                found, more = pairs_take(
                    read_rows(self._open(), bucket.number, start, None, _refuse_row), SLICE, READ_BYTES_MAX
                )
            yield from found
            start = found[-1][0] + b"\0" if found else b""

    def rows_beyond(self, bucket: SnapshotBucket, clock: Clock) -> Iterator[Row]:
        """Yield each row with a maximal event beyond `clock` ({actor id: seq}) once, in the order of the dot index.

        Raises what `rows` raises, and StoreDamaged for an index entry that is corrupt or points to no row.
        """
        known = self._actors.to_indexes(clock)
        for actor, seq in sorted(self._actors.to_indexes(bucket.clock).items()):
            if seq > known.get(actor, 0):
                yield from self._rows_of(bucket, actor, known)

    def _rows_of(self, bucket: SnapshotBucket, actor: int, known: Clock) -> Iterator[Row]:
        """Yield the rows whose least unknown event is by `actor`. The index lists a row once for each event."""
        start = LOG_KEY.pack(bucket.number, actor, known.get(actor, 0) + 1)
        stop = LOG_KEY.pack(bucket.number, actor + 1, 0)
        while True:
            with self._lock:
                snapshot = self._open()
                entries = list(islice(snapshot.range(LOG, start, stop), LOOKUP_BATCH))
                found = [(key, _row_of(snapshot, key, value)) for key, value in entries]
            for key, row in found:
                dots = [dot for dot in row_log_dots(row[1]) if dot[1] > known.get(dot[0], 0)]
                if dots and min(dots) == LOG_KEY.unpack(key)[1:]:
                    yield row
            if len(entries) < LOOKUP_BATCH:
                return
            start = entries[-1][0] + b"\0"

    # -- closing

    def close(self) -> None:
        """Release the snapshot. Idempotent."""
        self.end(self._ended)

    def end(self, reason: CrdtsyncError) -> None:
        """Release the snapshot. Later reads raise `reason`."""
        with self._lock:
            if self._snapshot is not None:
                self._snapshot.close()
                self._snapshot, self._ended = None, reason

    def expire(self) -> None:
        """End the snapshot if its deadline has passed."""
        if monotonic() > self._deadline:
            self.end(BackupExpired("A backup has held its snapshot of the row table for backup_time_max."))

    @property
    def closed(self) -> bool:
        """Whether the snapshot has been released."""
        return self._snapshot is None


def _refuse_row(key: bytes, value: bytes) -> NoReturn:
    raise RowDamaged(f"The row under {key[4:]!r} fails its checksum.")


def _row_of(snapshot: Snapshot, key: bytes, value: bytes) -> Row:
    """Return the row that an entry of the dot index points to."""
    physical = decode_log(key, value)
    held = None if physical is None else snapshot.get(ROWS, physical)
    if physical is None or held is None:  # a missing row means that its key is corrupt
        raise StoreDamaged(
            "An entry of the row table's dot index is corrupt or points to no row.", hint="Make a full backup instead."
        )
    row = decode_row(physical, held)
    if row is None:
        _refuse_row(physical, held)
    return row


class BackupSource:
    """Takes the snapshots that backups read."""

    def __init__(self, core: Core, checkpointer: Checkpointer) -> None:
        self._core, self._checkpointer = core, checkpointer
        self._taken: dict[str, Clock] = {}  # by bucket, the events of the snapshots since the store was opened

    def last_event(self, bucket: str, actor: int) -> int:
        """Return an actor's last event that a backup made since the store was opened may have, or 0."""
        return self._taken.get(bucket, {}).get(actor, 0)

    def snapshot(self) -> BackupSnapshot:
        """Return the current state, which includes every write that returned before this call.

        Waits up to `write_stall_max` while a replication snapshot is being installed. Raises WaitTimeout, RowDamaged,
        DiskFull, TableFailed, StoreDamaged, Closed.
        """
        deadline = monotonic() + self._core.config.write_stall_max
        while True:
            taken = self._snapshot_now()
            if not taken.unfinished:
                return taken
            taken.close()
            if monotonic() > deadline:
                raise WaitTimeout("A snapshot from a peer is being installed.", hint="Try again when it is done.")
            time.sleep(POLL)

    def _snapshot_now(self) -> BackupSnapshot:
        core = self._core
        self._checkpointer.checkpoint()
        # Register it under the lock, so that a checkpoint that must grow the table finds it.
        with self._checkpointer.between_checkpoints():
            core.wal.check_usable()
            taken = BackupSnapshot(core.table.snapshot(), core.actors, monotonic() + core.config.backup_time_max)
            core.readers.add_backup(taken)
        try:
            taken.begin()
            with core.lock:
                self._taken |= {each.name: join(self._taken.get(each.name, {}), each.clock) for each in taken.buckets}
        except BaseException:
            taken.close()
            raise
        return taken
