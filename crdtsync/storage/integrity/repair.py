"""Repair of quarantined rows with copies from a peer."""

from __future__ import annotations

from crdtsync.clocks.vector import Clock
from crdtsync.errors import BadTransfer
from crdtsync.kernels import keys_remap, keys_unpack, rows_beyond
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import refuse_damaged
from crdtsync.storage.core import Core
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.packing import Packer, cell_owner
from crdtsync.storage.sync.validate import NO_BOUND, check_part, check_table
from crdtsync.storage.table.encoding import LOG, all_intact
from crdtsync.storage.table.lmdb_kv import LmdbMap
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload


class RowRepair:
    """Both sides of a repair: listing and replacing our quarantined rows, and serving rows to a peer."""

    def __init__(self, core: Core, applier: DeltaApplier, packer: Packer) -> None:
        self._core, self._applier, self._packer = core, applier, packer

    def verify_rows(self) -> None:
        """Read all rows, which quarantines corrupt ones. A row with a corrupt key would otherwise just seem absent."""
        if isinstance(self._core.table, LmdbMap):
            self._core.table.find_flipped_bits(LOG)  # reading the rows does the same for their blocks
        for bucket in self._core.named.values():
            with self._core.lock:
                intact = all_intact(self._core.reader(), bucket.number)
            if not intact:
                for _ in bucket.all_rows(skip_damaged=True):
                    pass

    def damaged_keys(self, bucket: str) -> PackedRows:
        """Return the keys of the quarantined rows as a chunk; an empty one if a key is lost and repair cannot help."""
        core = self._core
        with core.lock:
            held = core.named.get(bucket)
            if held is not None:
                held.forget_corrupt_keys()
            keys = [] if held is None else sorted(held.damaged.values())
            return self._packer.pack_keys([] if b"" in keys else keys)

    def damaged_clock(self, bucket: str) -> Clock:
        """Return the events under which the dot index lists the quarantined rows. A peer with these can repair them."""
        core = self._core
        with core.lock:
            held = core.named.get(bucket)
            return {} if held is None else core.actors.to_ids(held.damaged_clock())

    def rows_at(self, bucket: str, keys: PackedRows, bytes_max: int = NO_BOUND) -> PackedRows | None:
        """Return the existing rows under these keys, or None if they exceed `bytes_max`.

        Raises BadTransfer, RowDamaged.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            found: list[Row] = []
            size = 0
            for key in self._local_keys(keys):
                image = None if held is None or key is None else held.get(key)
                if key is not None and image is not None:
                    found.append((key, image))
                    size += len(key) + len(image)
                    if size > bytes_max:
                        return None
            # the row with the lost key may be one of those requested
            if held is not None and b"" in held.damaged.values():
                refuse_damaged(held)
            return self._packer.pack(sorted(found))

    def _local_keys(self, part: PackedRows) -> list[bytes | None]:
        """Return the keys with local indexes; None stands for a cell of an unknown actor."""
        core = self._core
        check_table(part.actors, core.config.actors_per_part_max)
        try:
            keys = keys_unpack(part.count, part.keys, len(part.actors))
        except ValueError as error:
            raise BadTransfer(f"A list of row keys is malformed: {error}.") from error
        mapping = [core.actors.index.get(actor, -1) for actor in part.actors]
        out: list[bytes | None] = []
        for key in keys:
            owner = cell_owner(key)
            known = owner is None or mapping[owner] >= 0
            out.append(keys_remap([key], [max(index, 0) for index in mapping])[0] if known else None)
        return out

    def apply(self, bucket: str, keys: PackedRows, rows: PackedRows) -> int:
        """Replace quarantined rows with those of a member that has all their events. Return how many.

        A key without a row was removed and collected on that member. A row with events beyond our version vector waits
        for the delta that covers them, which the caller applies in the same hold of the lock. Raises BadTransfer,
        DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            requested = [key for key in self._local_keys(keys) if key is not None]
            part = check_part(rows, core.config)
            if held is None:
                return 0
            core.add_actors(core.actors.unknown(part.actors))
            given = dict(part.local(core.actors.index))
            quarantined = set(held.damaged.values())
            repaired: dict[bytes, bytes | None] = {}
            held.pending_repairs = {}
            for key in requested:
                image = given.get(key)
                if key not in quarantined:
                    continue
                if image is None or rows_beyond([(key, image)], held.clock) < 0:
                    repaired[key] = image
                else:
                    held.pending_repairs[key] = image
            if repaired:
                self._replace(held, repaired)
            return len(repaired) + len(held.pending_repairs)

    def _replace(self, bucket: Bucket, rows: dict[bytes, bytes | None]) -> None:
        core = self._core
        data = payload(record_types.ROWS, bucket.number, record_types.rows_flat(rows))
        core.wal.record(data, lambda: bucket.install(list(rows), list(rows.values()), [None] * len(rows)))
        self._applier.end_quarantine(bucket, set(rows))
        core.add_dirty(bucket, len(data), len(rows))
        core.notify(bucket, list(rows), False)
