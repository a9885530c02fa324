"""Full resync: a bucket stays readable until a member's complete state replaces it.

Local rows that the member lacks go to a rescue file, and then the buckets are swapped, all in one hold of the lock.
The file is written first. A crash in between leaves the old bucket, and the next attempt writes the file again.

A bucket that awaits its replacement has `{"over": name of its rescue file}` as its `staged` dict, and also `replay` if
it keeps its unsent rows instead (see `replay`). The hidden bucket gets `covered` when it is complete: the version
vector that decides which rows are rescued.
"""

from __future__ import annotations

from crdtsync.clocks.vector import Clock
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.sync.packing import Packer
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

    def save_rescue_file(self, old: Bucket, rows: list[Row], covered: Clock) -> None:
        """Write the rows of `old` that the cluster lacks."""
        core = self._core
        name = old.staged["over"] if old.staged else rescue_name(core.start, old.number)
        if rows:
            self.write_rescue_file(name, old.name, rows, covered)
            core.counters["rows_rescued"] += len(rows)
        elif name in core.disk.list():  # left by an attempt that crashed
            core.disk.remove(name)

    def write_rescue_file(self, name: str, bucket: str, rows: list[Row], covered: Clock) -> None:
        """Create or replace a rescue file durably. Raises DiskFull."""
        core, packer = self._core, self._packer
        chunks = [packer.pack(chunk) for chunk in packer.split(rows, core.config.part_bytes)]
        core.disk.write(name, encode_rescue(bucket, core.node, core.actors.to_ids(covered), chunks))


def is_replaying(bucket: Bucket | None) -> bool:
    """Return whether a live bucket is marked for a replay, or a hidden one has begun to receive its rows."""
    return bucket is not None and bucket.staged is not None and "replay" in bucket.staged
