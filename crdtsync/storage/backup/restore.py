"""Restore: filling a store that is not in use yet from a chain of backups.

Rows are loaded before the version vector that covers them, so the store is inconsistent in between. The caller keeps
the directory out of use until everything is loaded.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.errors import BackupMismatch
from crdtsync.kernels import keys_remap, keys_unpack, layer_find
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.core import Core
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.validate import ValidatedChunk
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload_of

SLICE = 2_000  # rows examined in one hold of the lock


class BackupLoader:
    """Loads the rows and version vectors of backups into a new store."""

    def __init__(self, core: Core, catalog: Catalog, applier: DeltaApplier, checkpointer: Checkpointer) -> None:
        self._core, self._catalog, self._applier, self._checkpointer = core, catalog, applier, checkpointer

    def load_rows(self, name: str, staged: ValidatedChunk, clock: Clock) -> list[bytes]:
        """Load rows of a backup taken at `clock`. Return their keys with local actor indexes.

        If `clock` covers the store, the rows overwrite the stored ones: a row that was removed, collected and written
        again carries no trace of the removal, so a join would be wrong. Otherwise they are joined. Raises DiskFull,
        JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            core.add_actors(core.actors.unknown(staged.actors))
            bucket = self._catalog.ensure(name)
            rows = staged.entries(core.actors.index)
            keys, images = rows.columns()
            joined = self._applier.preview(bucket, rows)
            self._applier.report(bucket, joined)
            if covers(clock, self._catalog.clock(name)):
                self._load(bucket, keys, images, layer_find(bucket, keys))
            else:
                self._load(bucket, joined.keys, joined.images, joined.before)
        self._checkpointer.checkpoint_if_large()
        return keys

    def load_kept(self, name: str, start: bytes, until: bytes, kept: PackedRows, written: set[bytes]) -> None:
        """Delete the rows from `start` up to `until` (exclusive; b"" for the end) that are not in `kept` or `written`.

        `kept` must have been validated. Raises BackupMismatch if a row to keep is missing; DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            bucket, wanted = self._catalog.ensure(name), self._wanted(name, kept)
        resume: bytes | None = start
        while resume is not None:  # in slices: the range is bounded by its keys, not by the size of its rows
            with core.lock, core.errors:
                found, resume = bucket.scan_page(b"", resume, SLICE)
                rows = [row for row in found if not until or row[0] < until]
                resume = resume if len(rows) == len(found) else None
                removed = [row for row in rows if row[0] not in wanted and row[0] not in written]
                self._load(bucket, [key for key, _ in removed], [None] * len(removed), [image for _, image in removed])
                wanted.difference_update([key for key, _ in rows])
                if wanted and resume is None:
                    raise BackupMismatch(f"{len(wanted)} rows of bucket {name!r} that the backup keeps are missing.")
            self._checkpointer.checkpoint_if_large()

    def _wanted(self, name: str, kept: PackedRows) -> set[bytes]:
        """Return the kept keys with local indexes. Their rows are already loaded, so their actors must be known."""
        core = self._core
        if core.actors.unknown(kept.actors):
            raise BackupMismatch(f"This backup builds on rows of bucket {name!r} whose actors are unknown.")
        keys = keys_unpack(kept.count, kept.keys, len(kept.actors))
        return set(keys_remap(keys, [core.actors.index[actor] for actor in kept.actors]))

    def load_versions(self, name: str, clock: Clock, floor: Clock, stamp_floor: int) -> None:
        """Set a bucket's version vector and GC horizon, after all its rows are loaded."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            core.add_actors(core.actors.unknown([*clock, *floor]))
            bucket = self._catalog.ensure(name)
            self._applier.join(bucket, [], core.actors.to_indexes(clock), core.actors.to_indexes(floor), stamp_floor)
            bucket.table_clock = join(bucket.table_clock, bucket.clock)  # the rows preceded their version vector

    def _load(
        self, bucket: Bucket, keys: list[bytes], images: Sequence[bytes | None], before: Sequence[bytes | None]
    ) -> None:
        core = self._core
        if keys:
            data = payload_of(keys, images, record_types.ROWS, bucket.number)
            core.wal.journal.append(data)
            bucket.install(keys, images, before)
            core.add_dirty(bucket, len(data), len(keys))
