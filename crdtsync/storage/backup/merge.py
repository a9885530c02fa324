"""Merging a backup into a live bucket.

A backup is a consistent state of some replica, so it is joined like a delta: rows and version vector together. Unlike a
replica, a backup cannot do a full resync, so the two cases that would force one are decided here:

- The backup's source collected tombstones that we never saw (its GC horizon is beyond our version vector). We could not
  pass those deletions on, so the merge is refused, unless this node is alone in its cluster and the bucket is empty.
- We collected tombstones that the backup has not seen. A row that is absent here and has an unseen event is then
  ambiguous in two cases, which a new event of ours settles for all members. A counter cell that we saw in part and
  deleted is deleted again, because the size of that part is unknown. A register at or below the stamp floor is
  rewritten above it, because otherwise one member could accept it and another not.
"""

from __future__ import annotations

import msgspec

from crdtsync.clocks.vector import Clock, covers
from crdtsync.datatypes.expiry import restamped
from crdtsync.datatypes.features import first_need
from crdtsync.errors import BackupMismatch
from crdtsync.kernels import CELL, LATEST, cell_reset, latest_set, row_cell, row_dead, row_kind, row_latest
from crdtsync.membership.records import counted
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog, refuse_damaged
from crdtsync.storage.core import Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.validate import ValidatedChunk


class Merged(msgspec.Struct):
    """The outcome of merging a backup."""

    rows: int = 0  # rows that changed
    conflicts: int = 0  # LWW registers where neither side had seen the other's write
    rewritten: int = 0  # registers rewritten above the stamp floor
    deleted: int = 0  # counter cells that had been deleted here and were deleted again

    def add(self, other: Merged) -> None:
        """Add the outcome of another bucket."""
        for name in self.__struct_fields__:
            setattr(self, name, getattr(self, name) + getattr(other, name))


class BackupMerger:
    """Merges backups into a store that is in use."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, applier: DeltaApplier) -> None:
        self._core, self._catalog, self._identity, self._applier = core, catalog, identity, applier

    def merge(self, name: str, staged: list[ValidatedChunk], clock: Clock, floor: Clock, stamp_floor: int) -> Merged:
        """Atomically join the part of a backup's bucket that lies beyond our version vector.

        `staged` holds all rows with a maximal event beyond our version vector as of when they were read. Raises
        BackupMismatch, BadTransfer, RowDamaged, DiskFull, JournalFailed, UnsupportedByMember, ValueTooLarge.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            ours = self._catalog.complete_clock(name)
            if covers(ours, clock):
                return Merged()
            self._applier.check_versions(name, staged, clock, floor, stamp_floor)
            inherited = self.check_floor(name, clock, floor)
            limit = core.config.actors_per_part_max
            if len(self._catalog.clock(name)) + len(clock.keys() - ours.keys()) > limit:
                raise BackupMismatch(f"With this backup, bucket {name!r} would have more than {limit} actors.")
            with core.tentative_actors(core.actors.unknown(clock)):
                rows = self._applier.local_rows(staged)
                if (gaps := self._identity.gaps) is not None:
                    gaps.refuse(first_need(rows, gaps.features, gaps.value_max))
                bucket = self._catalog.ensure(name)
                refuse_damaged(bucket)
                target = core.actors.to_indexes(clock)
                merged = Merged()
                if not covers(clock, self._catalog.floor(name)):
                    rows = self._settle_ambiguous(bucket, rows, target, merged)
                horizon = core.actors.to_indexes(floor) if inherited else {}
                applied = self._applier.join(bucket, rows, target, horizon, stamp_floor if inherited else 0, True)
            merged.rows, merged.conflicts = applied.rows, applied.conflicts
            return merged

    def check_floor(self, name: str, clock: Clock, floor: Clock) -> bool:
        """Return True if the merge must adopt the backup's GC horizon, and False if ours is enough.

        Raises BackupMismatch if it would have to but cannot.
        """
        ours = self._catalog.complete_clock(name)
        if covers(ours, floor) or covers(ours, clock):
            return False
        # RULE: no member falls behind a GC horizon that a backup brings
        if ours or set(counted(self._identity.members())) - {self._core.node}:
            raise BackupMismatch(
                f"The backup knows of deletions in bucket {name!r} that this cluster has never seen.",
                hint="It comes from another cluster or a fork of this one. Restore it into a new directory instead.",
            )
        return True

    def _settle_ambiguous(self, bucket: Bucket, rows: list[Row], target: Clock, merged: Merged) -> list[Row]:
        """Return the rows, with an event of our own added to each ambiguous one and to the version vector `target`."""
        settled = []
        for key, image in rows:
            if not self._is_ambiguous(bucket, key, image):
                settled.append((key, image))
                continue
            actor = self._event_actor()
            seq = target[actor] = max(target.get(actor, 0), bucket.clock.get(actor, 0)) + 1
            if row_kind(image) == CELL:
                merged.deleted += 1
                settled.append((key, cell_reset(image, actor, seq)))
            else:
                merged.rewritten += 1
                stamp, _, _, value, _ = row_latest(image)
                stamp = self._core.hybrid.stamp(max(stamp, bucket.stamp_floor))
                settled.append((key, latest_set(image, actor, seq, stamp, value, restamped(image))))
        return settled

    def _is_ambiguous(self, bucket: Bucket, key: bytes, image: bytes) -> bool:
        kind = row_kind(image)
        if kind not in (CELL, LATEST) or row_dead(image) or bucket.get(key) is not None:
            return False
        if kind == CELL:
            owner, start, seq, *_ = row_cell(image)
            return start <= bucket.clock.get(owner, 0) < seq
        stamp, actor, seq, _, _ = row_latest(image)
        return seq > bucket.clock.get(actor, 0) and stamp <= bucket.stamp_floor

    def _event_actor(self) -> int:
        """Return the index of this incarnation's actor, creating it if necessary."""
        core = self._core
        index = self._identity.next_writer()
        if index != core.own_actor:
            core.keep_actors()
            index = self._identity.next_writer()
            self._identity.claim_writer(index)
        return index
