"""Full resync: a bucket stays readable until a member's complete state replaces it.

Local rows that the member lacks go to a rescue file, and then the buckets are swapped, all in one hold of the lock.
The file is written first. A crash in between leaves the old bucket, and the next attempt writes the file again.

A bucket that awaits its replacement has `{"over": name of its rescue file}` as its `staged` dict, and also `replay` if
it keeps its unsent rows instead (see `replay`). The hidden bucket gets `covered` when it is complete: the version
vector that decides which rows are rescued.
"""

from __future__ import annotations

from crdtsync.clocks.vector import Clock
from crdtsync.kernels import CELL, row_cell, row_kind
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.retired import add_entries
from crdtsync.storage.sync.packing import Packer
from crdtsync.storage.sync.rescue_cells import without_folds
from crdtsync.storage.sync.rescue_file import encode_rescue, rescue_name
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging


class Resync:
    """Begins full resyncs and writes their rescue files. `SnapshotInstaller.replace` ends them."""

    def __init__(self, core: Core, staging: SnapshotStaging, packer: Packer) -> None:
        self._core, self._staging, self._packer = core, staging, packer

    def begin(self, bucket: str) -> None:
        """Mark a bucket for replacement. Raises DiskFull, JournalFailed.

        This retires the incarnation's actor, because the new state may lack its last events.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            core.own_actor = None
            held = core.named.get(bucket)
            if held is not None and (held.staged is None or is_replaying(held)):
                self._staging.put_state(held, {"over": rescue_name(core.start, held.number)})

    def is_pending(self, bucket: str) -> bool:
        """Return whether the bucket awaits its replacement. Replication then ignores its contents."""
        held = self._core.named.get(bucket)
        return held is not None and held.state == LIVE and held.staged is not None

    def save_rescue_file(self, old: Bucket, fresh: Bucket, rows: list[Row], covered: Clock) -> int:
        """Save the writes among `rows`, the rows of `old` beyond `covered`. Return how many rows have such a write."""
        core, retirements, retired = self._core, old.retired.rows, Clock()
        name = old.staged["over"] if old.staged else rescue_name(core.start, old.number)
        add_entries(retired, retirements, retirements)
        # RULE: the events of a retirement's marker change no value, so they are never rescued
        markers = core.actors.to_indexes(dict.fromkeys(retirements, 1))
        rows = list(without_folds(rows, covered, markers, core.actors.to_indexes(retired)))
        if rows:
            self.write_rescue_file(name, fresh, rows, covered)
            core.counters["rows_rescued"] += len(rows)
        elif name in core.disk.list():  # left by an attempt that crashed
            core.disk.remove(name)
        return len(rows)

    def write_rescue_file(self, name: str, fresh: Bucket, rows: list[Row], covered: Clock) -> None:
        """Create or replace a rescue file durably. `fresh` is the cluster's state. Raises DiskFull."""
        core, outward = self._core, self._core.actors.to_ids
        cells = [(key, theirs) for key, image in rows if row_kind(image) == CELL and (theirs := fresh.get(key))]
        owners = {owner: fresh.clock.get(owner, 0) for owner in (row_cell(image)[0] for _, image in cells)}
        content = outward(covered), self._chunks(rows), self._chunks(cells), outward(owners)
        core.disk.write(name, encode_rescue(fresh.name, core.node, *content))

    def _chunks(self, rows: list[Row]) -> list[PackedRows]:
        return [self._packer.pack(chunk) for chunk in self._packer.split(rows, self._core.config.part_bytes)]


def is_replaying(bucket: Bucket | None) -> bool:
    """Return whether a live bucket is marked for a replay, or a hidden one has begun to receive its rows."""
    return bucket is not None and bucket.staged is not None and "replay" in bucket.staged
