"""Loading: a store that nobody uses yet is filled from backups, file by file.

Rows come before the claim that covers them, so in between the store is at no cut; whoever loads keeps its directory
out of use until everything is in.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.errors import BackupMismatch
from crdtsync.kernels import keys_remap, keys_unpack, layer_find
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.integrity.repair import Repairing
from crdtsync.storage.sync.validate import Staged
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload_of

SLICE = 2_000  # rows looked at at once


class Loading(Repairing):
    """The part of a store that is filled."""

    def load_rows(self, name: str, staged: Staged, clock: Clock) -> list[bytes]:
        """Take rows of a backup at `clock` in; their keys, with local actor indexes.  Raises DiskFull, JournalFailed.

        Where `clock` covers all that is here they are put in place of what is here: a row may have been removed,
        collected and written again since, and then it says nothing of what was removed.  Else they are joined.
        """
        self.check_usable()
        with self.lock, self.counting():
            self.add_actors(self.actors.unknown(staged.actors))
            bucket = self._loaded(name)
            keys, images = staged.columns(self.actors.index)
            joined = self.joined(bucket, keys, images)
            self.note(bucket, joined)
            if covers(clock, self.clock(name)):
                self._load(bucket, keys, images, layer_find(bucket, keys))
            else:
                self._load(bucket, joined.keys, joined.images, joined.before)
        self._make_room()
        return keys

    def load_kept(self, name: str, start: bytes, until: bytes, kept: PackedRows, written: set[bytes]) -> None:
        """Drop the rows from `start` to below `until` (b"": the end) that are neither kept nor `written`.

        `kept` has been checked.  Raises BackupMismatch when a row that is to be kept is not here; DiskFull,
        JournalFailed.
        """
        self.check_usable()
        with self.lock, self.counting():
            bucket, wanted = self._loaded(name), self._wanted(name, kept)
        going_on: bytes | None = start
        while going_on is not None:  # slice by slice: a stretch is as long as its keys allow, whatever their rows hold
            with self.lock, self.counting():
                found, going_on = bucket.stretch(b"", going_on, SLICE)
                rows = [row for row in found if not until or row[0] < until]
                going_on = going_on if len(rows) == len(found) else None
                gone = [row for row in rows if row[0] not in wanted and row[0] not in written]
                self._load(bucket, [key for key, _ in gone], [None] * len(gone), [image for _, image in gone])
                wanted.difference_update([key for key, _ in rows])
                if wanted and going_on is None:
                    raise BackupMismatch(f"{len(wanted)} rows of bucket {name!r} are to be kept and are not there.")
            self._make_room()

    def _wanted(self, name: str, kept: PackedRows) -> set[bytes]:
        """Kept keys with local indexes.  Their rows are here, so their actors are known."""
        if self.actors.unknown(kept.actors):
            raise BackupMismatch(f"Rows of bucket {name!r} are to be kept whose actors are not known.")
        keys = keys_unpack(kept.count, kept.keys, len(kept.actors))
        return set(keys_remap(keys, [self.actors.index[actor] for actor in kept.actors]))

    def load_claim(self, name: str, clock: Clock, floor: Clock, stamp_floor: int) -> None:
        """All rows of a bucket are in: it holds these events."""
        self.check_usable()
        with self.lock, self.counting():
            self.add_actors(self.actors.unknown([*clock, *floor]))
            bucket = self._loaded(name)
            self.join(bucket, [], self.actors.inward(clock), self.actors.inward(floor), stamp_floor)
            bucket.table_clock = join(bucket.table_clock, bucket.clock)  # the rows came before the claim

    def _loaded(self, name: str) -> Bucket:
        return self.named.get(name) or self.add_bucket(self.new_bucket(name))

    def _load(
        self, bucket: Bucket, keys: list[bytes], images: Sequence[bytes | None], before: Sequence[bytes | None]
    ) -> None:
        if keys:
            data = payload_of([(keys, images)], record_types.ROWS, bucket.number)
            self.journal.append(data)
            bucket.install(keys, images, before)
            replaced = sum(map(len, filter(None, before)))  # the layer holds them until the next checkpoint
            self.add_dirty(bucket, len(data) + replaced, len(keys))

    def _make_room(self) -> None:
        if self.dirty > self.config.checkpoint_bytes:
            self.checkpoint()
