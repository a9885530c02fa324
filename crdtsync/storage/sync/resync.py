"""Full resync: a bucket stays readable until a member's complete state replaces it.

Local rows that the member lacks go to a rescue file, and then the buckets are swapped, all in one hold of the lock.
The file is written first. A crash in between leaves the old bucket, and the next attempt writes the file again.

A bucket that awaits its replacement has `{"over": name of its rescue file}` as its `staged` dict, and also `replay` if
it keeps its unsent rows instead (see `replay`). It has `fork`, [actor, seq], if a clone may have used that
actor's later dots. The hidden bucket gets `covered` when it is complete: the version vector that decides which rows are
rescued.
"""

from __future__ import annotations

from crdtsync.clocks.vector import Clock, covers, missing
from crdtsync.kernels import CELL, Entries, row_cell, row_kind
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.retired import add_entries
from crdtsync.storage.sync.packing import Packer
from crdtsync.storage.sync.rescue_cells import without_folds
from crdtsync.storage.sync.rescue_file import encode_rescue, rescue_name
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.table.encoding import unflat


class Resync:
    """Begins full resyncs and writes their rescue files. `SnapshotInstaller.replace` ends them."""

    def __init__(self, core: Core, staging: SnapshotStaging, packer: Packer) -> None:
        self._core, self._staging, self._packer = core, staging, packer

    def begin(self, bucket: str, fork: tuple[int, int] | None = None) -> None:
        """Mark a bucket for replacement. Raises DiskFull, JournalFailed.

        This retires the incarnation's actor, because the new state may lack its last events. `fork` is an actor id
        and a seq: that actor's later events are rescued even if the new state has events with their dots.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            core.own_actor = None
            held = core.named.get(bucket)
            if held is not None and (held.staged is None or is_replaying(held)):
                forked = {"fork": [core.actors.index[fork[0]], fork[1]]} if fork else {}
                self._staging.put_state(held, {"over": rescue_name(core.start, held.number)} | forked)

    def is_pending(self, bucket: str) -> bool:
        """Return whether the bucket awaits its replacement. Replication then ignores its contents."""
        held = self._core.named.get(bucket)
        return held is not None and held.state == LIVE and held.staged is not None

    def save_rescue_file(self, old: Bucket, fresh: Bucket, rows: list[Row], covered: Clock) -> int:
        """Save the writes among `rows`, the rows of `old` beyond `covered`. Return how many rows have such a write."""
        core = self._core
        name = old.staged["over"] if old.staged else rescue_name(core.start, old.number)
        rows, clock = self._writes_among(old, rows, covered)
        forked = next((core.actors.ids[actor] for actor in fork_of(old)), 0)
        if rows:
            clock = clock if covers(fresh.clock, old.floor) and not forked else None
            self.write_rescue_file(name, fresh, rows, covered, clock, forked)
            core.counters["rows_rescued"] += len(rows)
        elif name in core.disk.list():  # left by an attempt that crashed
            core.disk.remove(name)
        return len(rows)

    def unsent(self, bucket: str, theirs: Clock) -> bytes:
        """Return a rescue file with the writes that a complete vector {actor id: seq} lacks, or b"" if there are none.

        Raises RowDamaged.
        """
        core = self._core
        with core.lock, core.errors:
            held, covered = core.named[bucket], core.actors.to_indexes(theirs)
            rows, clock = self._writes_among(held, sorted(dict(held.rows_beyond(covered)).items()), covered)
            clock = clock if covers(covered, held.floor) else None
            return encode_rescue(bucket, core.node, theirs, self._chunks(rows), clock=clock) if rows else b""

    def _writes_among(self, old: Bucket, rows: list[Row], covered: Clock) -> tuple[list[Row], Clock | None]:
        """Return the rows that have a write, and the bucket's vector by actor id if they are a complete delta."""
        actors, retirements, retired = self._core.actors, old.retired.rows, Clock()
        add_entries(retired, retirements, retirements)
        # RULE: the events of a retirement's marker change no value, so they are never rescued
        markers = actors.to_indexes(dict.fromkeys(retirements, 1))
        rows = list(without_folds(rows, covered, markers, actors.to_indexes(retired)))
        is_complete = not old.damaged and markers.keys().isdisjoint(missing(covered, old.clock))
        return rows, actors.to_ids(old.clock) if is_complete and not self._core.config.is_edge else None

    def write_rescue_file(
        self, name: str, fresh: Bucket, rows: list[Row], covered: Clock, clock: Clock | None = None, forked: int = 0
    ) -> None:
        """Create or replace a rescue file durably. `fresh` is the cluster's state. Raises DiskFull.

        With `clock` (see `Rescue`), the node merges the file by itself. Without it, the file waits for an operator.
        """
        core, outward = self._core, self._core.actors.to_ids
        cells = [(key, theirs) for key, image in rows if row_kind(image) == CELL and (theirs := fresh.get(key))]
        owners = {owner: fresh.clock.get(owner, 0) for owner in (row_cell(image)[0] for _, image in cells)}
        content = outward(covered), self._chunks(rows), self._chunks(cells), outward(owners), clock, forked
        core.disk.write(name, encode_rescue(fresh.name, core.node, *content))

    def _chunks(self, rows: list[Row]) -> list[PackedRows]:
        return list(self._packer.chunks(Entries(rows), self._core.config.part_bytes))


def fork_of(bucket: Bucket) -> Clock:
    """Return {actor: seq} if a bucket awaits its replacement because a clone may have used that actor's later dots."""
    return unflat((bucket.staged or {}).get("fork", []))


def is_replaying(bucket: Bucket | None) -> bool:
    """Return whether a live bucket is marked for a replay, or a hidden one has begun to receive its rows."""
    return bucket is not None and bucket.staged is not None and "replay" in bucket.staged
