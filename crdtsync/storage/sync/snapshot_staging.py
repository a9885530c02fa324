"""Receiving a snapshot: its chunks are staged in a hidden bucket, which survives a crash.

The hidden bucket's `staged` dict is the state of the transfer. It is stored on disk, so its keys are fixed:

    t0       the version vector that the snapshot covers
    origin   a version vector before which no staged row was read; unlike `t0` it never rises, and it may be absent
    resume   the key at which the transfer continues
    most     the events beyond `t0` that the staged rows contain
    floor    the GC horizons of the members that have sent rows; it may be absent
    finish   (target, floor, stamp floor), set when the last chunk is in; the next open installs such a snapshot
    covered  only in a full resync; see `resync`
    cursor   only in a transfer to or from an edge node; see `page_spool`
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Any

from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.errors import BadTransfer, RowDamaged
from crdtsync.kernels import Entries, layer_find, listing_rows, row_context, row_covered
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import HIDDEN, Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.core import COPIED_SLICES, Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.memtable import AFTER_SYSTEM
from crdtsync.storage.sync.delta_apply import DeltaApplier, Images
from crdtsync.storage.sync.validate import NO_BOUND, NOTHING, ValidatedChunk, check_clock
from crdtsync.storage.table.encoding import flat, unflat
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload, payload_of, payload_of_slice

BEGINNING = b"\0"  # the resume point before the first complete chunk; it sorts before every row key
END = b"\xff"  # sorts after every key name and field name, which are UTF-8
SENDER = "\0"  # in a hidden bucket's name, separates the bucket from the sender of a delta; see `page_spool`


class SnapshotStaging:
    """The incoming snapshots of a store, at most one for each bucket."""

    def __init__(
        self, core: Core, catalog: Catalog, identity: Identity, applier: DeltaApplier, checkpointer: Checkpointer
    ) -> None:
        self._core, self._catalog, self._identity = core, catalog, identity
        self._applier, self._checkpointer = applier, checkpointer
        self._ends: dict[int, bytes] = {}  # by the number of a hidden bucket, a key that none of its rows is above

    def hidden(self, bucket: str) -> Bucket | None:
        """Return the hidden bucket in which a snapshot of `bucket` is staged."""
        with self._core.lock:  # writers add buckets, and checkpoints remove them
            for held in self._core.numbered.values():
                if held.state == HIDDEN and held.name == bucket and held.staged is not None:
                    return held
        return None

    def progress(self, bucket: str) -> tuple[Clock, bytes] | None:
        """Return the version vector and the resume point of the staged snapshot, if there is one."""
        with self._core.lock:
            hidden = self.hidden(bucket)
            if hidden is None or hidden.staged is None:
                return None
            return self._core.actors.to_ids(unflat(hidden.staged["t0"])), hidden.staged["resume"]

    def names(self) -> list[str]:
        """Return the sorted names of the buckets with a staged snapshot, which may still be empty."""
        with self._core.lock:
            buckets = self._core.numbered.values()
            return sorted(held.name for held in buckets if held.state == HIDDEN and held.staged is not None)

    def add(
        self, bucket: str, scan_clock: Clock, staged: ValidatedChunk | None, resume: bytes, floor: Clock | None = None
    ) -> None:
        """Stage a chunk (None: an empty one) of the snapshot at `scan_clock`, dropping any other snapshot.

        `floor` is the GC horizon of its sender. Raises BadTransfer, DiskFull, JournalFailed, TableFailed.
        """
        core = self._core
        core.wal.check_usable()
        staged = staged or NOTHING
        with core.errors:
            check_clock(scan_clock, "snapshot's version vector")
            self._check_own_events(bucket.partition(SENDER)[0], staged)
            most = staged.most(self._catalog.expand(bucket, scan_clock, None, [staged]))
            hidden = self.begin(bucket, scan_clock, staged)
            _count_events(hidden, core.actors.to_indexes(most))
            if floor and hidden.staged is not None:
                floors = join(unflat(hidden.staged.get("floor", [])), core.actors.to_indexes(floor))
                hidden.staged = {**hidden.staged, "floor": flat(floors)}
            try:
                self._add_chunk(hidden, staged, resume)
            except RowDamaged:  # a row of this chunk, staged before a crash; resuming would fail here forever
                self.drop(bucket)
                raise
        self._checkpointer.keep_up()

    def advance(self, bucket: str, scan_clock: Clock) -> None:
        """Raise the snapshot's version vector to `scan_clock`, once the changes up to there are staged too.

        Raises BadTransfer if it does not cover the previous one; DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            hidden = self.hidden(bucket)
            assert hidden is not None and hidden.staged is not None
            core.add_actors(core.actors.unknown(scan_clock))
            t0 = core.actors.to_indexes(scan_clock)
            complete = core.actors.to_indexes(self._catalog.expand(bucket, scan_clock))
            if not covers(complete, unflat(hidden.staged["t0"])):
                raise BadTransfer("The changes that follow a snapshot are from a state before that snapshot.")
            self.put_state(hidden, {**hidden.staged, "t0": flat(t0)})

    def forget_origin(self, hidden: Bucket) -> None:
        """Record that a snapshot may get rows that are older than its version vector. Raises what `drop` raises."""
        assert hidden.staged is not None
        with self._core.lock, self._core.errors:
            self.put_state(hidden, {**hidden.staged, "origin": []})

    def drop(self, bucket: str) -> None:
        """Discard the staged snapshot. Raises DiskFull, JournalFailed."""
        core = self._core
        core.wal.check_usable()
        with core.lock:
            hidden = self.hidden(bucket)
            if hidden is not None:
                data = payload(record_types.STAGED, hidden.number, None, [])
                core.wal.record(data, lambda: self._catalog.drop(hidden))

    def begin(self, bucket: str, scan_clock: Clock, staged: ValidatedChunk) -> Bucket:
        """Return the hidden bucket for the snapshot at `scan_clock`, creating it unless that one is under way."""
        core = self._core
        with core.lock:
            core.add_actors(core.actors.unknown([*scan_clock, *staged.actors]))
            t0 = core.actors.to_indexes(scan_clock)
            hidden = self.hidden(bucket)
            if hidden is not None and hidden.staged is not None and unflat(hidden.staged["t0"]) != t0:
                self.drop(bucket)
                hidden = None
            if hidden is not None:
                self._reopen(hidden)
            else:
                hidden = self._catalog.add(self._catalog.new(bucket, HIDDEN))
                self._ends.pop(hidden.number, None)
                # Older versions read `direct`, and install a snapshot without merging only if it is true.
                hidden.staged = {"t0": flat(t0), "resume": BEGINNING, "direct": False, "finish": None, "most": []}
                hidden.staged["origin"] = flat(t0)
            return hidden

    def complete(
        self,
        hidden: Bucket,
        staged: Sequence[ValidatedChunk],
        target: Clock,
        floor: Clock,
        stamp_floor: int,
        **state: Any,
    ) -> None:
        """Join the delta that ends a snapshot into the hidden bucket, and mark it complete, with `state` added."""
        core, applier = self._core, self._applier
        assert hidden.staged is not None
        with core.lock:
            target = self._catalog.expand(hidden.name, target, None, staged)
            applier.check_versions(hidden.name, staged, target, floor, stamp_floor)
            core.add_actors(core.actors.unknown([*target, *floor, *(a for chunk in staged for a in chunk.actors)]))
            clock, horizon = core.actors.to_indexes(target), core.actors.to_indexes(floor)
            t0 = core.actors.to_ids(unflat(hidden.staged["t0"]))
            t0 = core.actors.to_indexes(self._catalog.expand(hidden.name, t0))
        _check_covered(hidden, clock)
        with core.lock:
            self._reopen(hidden)
        rows = applier.local_rows(staged)
        for chunk in staged:
            _count_events(hidden, core.actors.to_indexes(chunk.most(core.actors.to_ids(t0))))
        with core.lock:
            # RULE: events are counted on disk before their rows are there. Otherwise a power cut could leave rows that
            # seem to be covered by a later delta although their author has lost them (seed 7132441).
            self.put_state(hidden, hidden.staged)
            applier.join(hidden, [], t0, {}, 0)  # logged too, or a replay would give a smaller version vector
        for found in self._slices(rows):
            with core.lock:
                self._join_rows(hidden, found, t0)
        with core.lock:
            applier.join(hidden, [], clock, horizon, stamp_floor)
            hidden.table_clock = join(hidden.table_clock, hidden.clock)  # the rows arrived before their version vector
            self.put_state(hidden, {**hidden.staged, "finish": [flat(clock), flat(horizon), stamp_floor], **state})

    def put_state(self, bucket: Bucket, state: dict[str, Any]) -> None:
        """Log and set a bucket's `staged` dict. Raises DiskFull, JournalFailed."""

        def apply() -> None:
            bucket.staged, bucket.meta_dirty = state, True

        self._core.wal.record(payload(record_types.STAGED, bucket.number, state, []), apply)

    def put_rows(
        self, hidden: Bucket, head: tuple[Any, ...], keys: list[bytes], images: Sequence[bytes | None], before: Images
    ) -> None:
        """Put rows in the hidden bucket, logged in a record that starts with the fields `head`.

        This bypasses `WriteAheadLog.record`: rows missing from memory are staged again, so the store need not stop.
        """
        data = payload_of(keys, images, *head)
        self._core.wal.journal.append(data)
        hidden.install(keys, images, before)
        self._core.add_dirty(hidden, len(data), len(keys))

    def _check_own_events(self, bucket: str, staged: ValidatedChunk) -> None:
        own, held = self._identity.actor(), self._core.named.get(bucket)
        if own:
            written = 0 if held is None else held.clock.get(self._core.actors.index[own], 0)
            at = staged.beyond({own: written}, NO_BOUND)
            if at >= 0:
                key, _ = staged.all_rows()[at]
                raise BadTransfer(f"Row {key!r} has an event of our own actor that we never wrote.")

    def _reopen(self, hidden: Bucket) -> None:
        """Clear the `finish` that a failed attempt left, because more rows are about to be staged."""
        # RULE: rows are never ahead of the version vector, which they would be if an open installed by the old `finish`
        if hidden.staged is not None and hidden.staged["finish"]:
            self.put_state(hidden, {**hidden.staged, "finish": None})

    def _add_chunk(self, hidden: Bucket, staged: ValidatedChunk, resume: bytes) -> None:
        """Stage a chunk in slices. Its rows beyond all staged ones need no lookup, and stay packed."""
        core = self._core
        rows, records = staged.entries(core.actors.index), staged.records(core.actors.index)
        end, records_end = self._end(hidden), next(reversed(records)) + END if records else b""
        overlapping = [(prefix, records.pop(prefix)) for prefix in list(takewhile(end.__ge__, records))]
        fields = listing_rows(overlapping)
        rows.add(fields)
        rows.sort()
        self._ends[hidden.number] = max(end, rows.key(len(rows) - 1) or b"", records_end)
        if records:
            self._add_records(hidden, records, staged.record_bytes, staged.part.record_rows - len(fields))
        size, events = COPIED_SLICES * core.slice_rows, core.actors.to_indexes(staged.most({}))
        for at in range(0, max(len(rows), 1), size):
            last = at + size >= len(rows)
            self._add_slice(hidden, rows.part(at, at + size), events, end, resume if last else None)
            if not last:
                core.let_others_in()

    def _end(self, hidden: Bucket) -> bytes:
        """Return a key that no staged row is above. Raises RowDamaged."""
        assert hidden.staged is not None
        end: bytes = hidden.staged["resume"]
        if not end or hidden.clock or hidden.damaged or "cursor" in hidden.staged:
            return END  # this is not the first pass in key order
        if hidden.number in self._ends:
            return self._ends[hidden.number]
        while rows := hidden.scan(b"", end, self._core.slice_rows):  # staged just before a crash
            end = rows[-1][0]
        return end

    def _add_records(self, hidden: Bucket, records: dict[bytes, bytes], size: int, rows: int) -> None:
        """Like `put_rows`, for packed records of new keys, which stand for so many `rows` of `size` bytes."""
        core = self._core
        with core.lock:
            head = record_types.STAGED, hidden.number, hidden.staged
            core.wal.journal.append(payload_of([], [], *head, records=records))
            hidden.active.add_received_records(records, hidden.objects)
            core.add_dirty(hidden, size, rows)

    def _add_slice(self, hidden: Bucket, rows: Entries, events: Clock, end: bytes, resume: bytes | None) -> None:
        """Stage sorted rows, whose events `events` covers. No row that was staged earlier is above `end`."""
        core = self._core
        with core.lock:
            assert hidden.staged is not None
            state = hidden.staged if resume is None else {**hidden.staged, "resume": resume}
            head = record_types.STAGED, hidden.number, state
            if (rows.key(0) or b"") > max(end, AFTER_SYSTEM):
                data = payload_of_slice(rows, *head)
                core.wal.journal.append(data)
                hidden.install_slice(rows, events)
                core.add_dirty(hidden, len(data), len(rows))  # as much as they take once something has unpacked them
            else:
                keys, images = rows.columns()
                is_new = keys and keys[0] > end
                self.put_rows(hidden, head, keys, images, [None] * len(keys) if is_new else layer_find(hidden, keys))
            hidden.staged, hidden.meta_dirty = state, True

    def _join_rows(self, hidden: Bucket, rows: list[Row], t0: Clock) -> None:
        """Join rows with the staged ones, relative to the snapshot's version vector `t0`.

        The hidden bucket's own vector may be larger: an interrupted attempt added the events it was about to merge.
        """
        # RULE: an absent row counts as collected only below the version vector at which the present rows were read
        joined = self._applier.merge(hidden, Entries(rows), t0)
        self._applier.report(hidden, joined)
        if joined.keys:
            self.put_rows(hidden, (record_types.ROWS, hidden.number), joined.keys, joined.images, joined.before)

    def _slices(self, rows: list[Row]) -> Iterable[list[Row]]:
        """Yield rows in slices, letting other threads run in between."""
        size = self._core.slice_rows
        for at in range(0, len(rows), size):
            if at:
                self._core.let_others_in()
            yield rows[at : at + size]


def _count_events(hidden: Bucket, most: Clock) -> None:
    """Add events to the state's `most` before their rows are staged; after a crash the rows are staged again."""
    assert hidden.staged is not None
    if "most" in hidden.staged:  # otherwise an older version began this snapshot, and `_check_covered` reads the rows
        hidden.staged = {**hidden.staged, "most": flat(join(unflat(hidden.staged["most"]), most))}


def _check_covered(hidden: Bucket, clock: Clock) -> None:
    """Raise BadTransfer unless `clock` covers every staged row. Other rows have events that their author lost."""
    assert hidden.staged is not None
    most = hidden.staged.get("most")
    if not covers(clock, unflat(hidden.staged["t0"])):
        raise BadTransfer("The sender's version vector does not cover the snapshot that it ends.")
    if not covers(clock, unflat(most) if most is not None else _last_events(hidden.all_rows())):
        raise BadTransfer("A staged row has an event beyond the sender's version vector: its author lost it.")


def _last_events(rows: Iterable[Row]) -> Clock:
    """Return the join of the rows' causal contexts."""
    most: Clock = {}
    for _, image in rows:
        if not row_covered(image, most):
            most = join(most, dict(row_context(image)))
    return most
