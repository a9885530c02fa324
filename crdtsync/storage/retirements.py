"""Writing retirements, and the other events of their markers. docs/design/retirement.md gives the rules."""

from __future__ import annotations

from crdtsync.clocks.vector import Clock
from crdtsync.datatypes import retirement
from crdtsync.errors import InvariantViolated
from crdtsync.kernels import row_context, values_set
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog, refuse_damaged
from crdtsync.storage.core import Core
from crdtsync.storage.retired import add_entries, walk
from crdtsync.storage.sync.delta_apply import DeltaApplier

ENTRIES_MAX = 4096  # in one row, which is 64 KiB
SEALED = 2  # seq of a marker's seal; its next event on its own row marks the end of its fold


class Retirements:
    """Markers and vectors are by actor id. The writing methods raise DiskFull, JournalFailed and RowDamaged."""

    def __init__(self, core: Core, catalog: Catalog, applier: DeltaApplier) -> None:
        self._core, self._catalog, self._applier = core, catalog, applier
        self._authored: dict[str, tuple[int, Bucket]] = {}  # bucket -> this incarnation's latest marker, and where

    def markers(self, bucket: str) -> list[int]:
        """Return the sorted markers that no retirement lists, whether they are active or not."""
        with self._core.lock:
            retired = self._catalog.retired(bucket)
            listed = {actor for marker in retired.pending for actor in retired.rows[marker]}
            return sorted((retired.heads | retired.pending) - listed)

    def pending(self, bucket: str) -> list[int]:
        """Return the sorted markers that are not active."""
        with self._core.lock:
            return sorted(self._catalog.retired(bucket).pending)

    def entries(self, bucket: str, marker: int) -> Clock:
        """Return the entries that a marker's own row lists."""
        with self._core.lock:
            return dict(self._catalog.retired(bucket).rows[marker])

    def retired(self, bucket: str, marker: int) -> Clock:
        """Return all entries that a marker implies, the earliest retired first."""
        with self._core.lock:
            rows, found = self._catalog.retired(bucket).rows, Clock()
            add_entries(found, walk([marker], rows), rows)
            return found

    def is_marker(self, bucket: str, actor: int) -> bool:
        """Return whether an actor is the marker of a retirement in this bucket."""
        with self._core.lock:
            return actor in self._catalog.retired(bucket).rows

    def authored(self, bucket: str) -> int:
        """Return the marker that this incarnation may write under, or 0.

        RULE: a marker ends when its bucket is replaced, because the new state may lack its last events.
        """
        with self._core.lock:
            marker, held = self._authored.get(bucket, (0, None))
            return marker if held is not None and held is self._core.named.get(bucket) and held.staged is None else 0

    def propose(self, bucket: str, entries: Clock) -> int:
        """Write a retirement of the current markers and as many of `entries` as fit one row. Return its marker."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            clock, held = self._catalog.clock(bucket), core.named[bucket]
            listed = {marker: clock[marker] for marker in self.markers(bucket)}
            room = min(ENTRIES_MAX, core.config.cluster.value_bytes_max // retirement.ENTRY.size - 1) - len(listed)
            listed = dict(sorted(entries.items())[: max(room, 0)]) | listed
            if not core.cluster_id or not self._catalog.has(bucket, listed):
                raise InvariantViolated("A retirement must list published events that this replica has.")
            marker = 0
            while marker in core.actors.index:
                marker = core.random.getrandbits(64)
            core.add_actors([marker])
            self._authored[bucket] = marker, held
            image = values_set(None, core.actors.index[marker], 1, retirement.encode(listed))
            self.write(bucket, marker, [(retirement.key_of(marker), image)])
            return marker

    def activate(self, bucket: str, marker: int) -> None:
        """Add a stable marker to the GC horizon, which takes its entries out of the version vectors."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            refuse_damaged(core.named[bucket])
            self._applier.join(core.named[bucket], [], {}, {core.actors.index[marker]: 1}, 0, strict=True)

    def seal(self, bucket: str, marker: int) -> None:
        """Activate a marker and rewrite its row. A replica that has this event has the marker in its GC horizon."""
        core, key = self._core, retirement.key_of(marker)
        with core.lock, core.errors:
            self.activate(bucket, marker)
            held, payload = core.named[bucket], retirement.encode(self.entries(bucket, marker))
            index = core.actors.index[marker]
            self.write(bucket, marker, [(key, values_set(held.get(key), index, held.clock[index] + 1, payload))])

    def sealed(self, bucket: str, marker: int) -> int:
        """Return the seq of the marker's last event on its own row: 1 until it is sealed."""
        with self._core.lock:
            image = self._core.named[bucket].get(retirement.key_of(marker))
            return 0 if image is None else dict(row_context(image)).get(self._core.actors.index[marker], 0)

    def finished(self, bucket: str, marker: int) -> bool:
        """Return whether a marker's fold is complete."""
        return self.sealed(bucket, marker) > SEALED

    def was_retired(self, bucket: str, actor: int) -> bool:
        """Return whether an active retirement lists some events of an actor."""
        with self._core.lock:
            return actor in self._catalog.retired(bucket).implied

    def write(self, bucket: str, marker: int, rows: list[Row]) -> None:
        """Atomically join rows, with local actor indexes, that each have one new event of this incarnation's marker."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held, index = core.named[bucket], core.actors.index[marker]
            refuse_damaged(held)
            last = held.clock.get(index, 0)
            seqs = sorted(dict(row_context(image)).get(index, 0) for _, image in rows)
            if marker != self.authored(bucket) or seqs != list(range(last + 1, last + 1 + len(rows))):
                raise InvariantViolated("A marker's events must be consecutive, and written by its author.")
            self._applier.join(held, rows, {index: last + len(rows)}, {}, 0)
