"""Finds the rows of a backup that the cluster may have deleted, or counted already, since the backup was made."""

from __future__ import annotations

from functools import cached_property

from crdtsync.clocks.hybrid import written_ms
from crdtsync.clocks.vector import Clock
from crdtsync.kernels import row_cell, row_context, row_dead, row_latest
from crdtsync.rows.keys import object_prefix
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.retired import add_entries
from crdtsync.storage.sync.replay_folds import OWNER_BYTES, is_late_reset


class BackupDoubts:
    """Compares a backup's rows with the live bucket. Actors are indexes. The caller holds the store's lock."""

    def __init__(self, core: Core, bucket: Bucket, clock: Clock) -> None:
        """`clock` is the backup's version vector."""
        self._core, self._bucket, self._clock = core, bucket, clock
        rows, listed = bucket.retired.rows, Clock()
        add_entries(listed, rows, rows)
        self._retired, self._markers = core.actors.to_indexes(listed), core.actors.to_indexes(dict.fromkeys(rows, 1))

    def is_seen_in_part(self, cell: bytes) -> bool:
        """Return whether the bucket has had some, but not all, of the increments that count in a cell."""
        owner, start, seq, _, _, base_seq, _, _ = row_cell(cell)
        return max(start, base_seq + 1) <= self._bucket.clock.get(owner, 0) < seq and not row_dead(cell)

    def meets_fold(self, key: bytes, cell: bytes) -> bool:
        """Return whether a cell has a reset that the bucket lacks, and its counter a fold that the backup lacks."""
        if not is_late_reset(cell, self._bucket.clock, self._retired):
            return False
        cells = (image for other, image in rows_below(self._bucket, key[:-OWNER_BYTES]) if len(other) == len(key))
        events = (event for image in cells if not row_dead(image) for event in row_context(image))
        return any(actor in self._markers and seq > self._clock.get(actor, 0) for actor, seq in events)

    def may_be_deleted(self, key: bytes, register: bytes) -> bool:
        """Return whether a collected deletion of a register may be newer than its write in the backup."""
        if (deletions := self._deletions) is not None:
            return deletions.get(object_prefix(key), -1) >= written_ms(row_latest(register)[0])
        return any(actor in self._bucket.clock for actor, _ in row_context(register))

    @cached_property
    def _deletions(self) -> dict[bytes, int] | None:
        """When each register was last deleted, in ms, if the log has all collected deletions that the backup lacks."""
        log, bucket = self._core.deletions, self._bucket
        if not log.reaches(bucket.name, self._clock, bucket.clock):
            return None
        entries = []
        for actor, until in bucket.clock.items():
            if (after := self._clock.get(actor, 0)) < until:
                entries += log.read(self._core.reader(), bucket.name, actor, after, until, until - after)
        return {entry.head: entry.ms for entry in sorted(entries, key=lambda entry: entry.ms)}
