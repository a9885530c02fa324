"""Installing a staged snapshot: its hidden bucket atomically takes the place of the live one.

The live rows are first merged into the hidden bucket, slice by slice, while readers and writers keep using the live
bucket. Rows written meanwhile follow. The last few of them, the version vector and the swap share one hold of the lock.
A reader therefore sees the old state or the new one, and so does recovery after a crash.

A full resync does not merge: it saves the live rows that the snapshot lacks to a rescue file (see `resync`). A replay
merges only those rows (see `replay`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.errors import BadTransfer, CrdtsyncError, RowDamaged
from crdtsync.kernels import Entries, pairs_take, row_covered
from crdtsync.rows.packed import ApplyResult
from crdtsync.storage.bucket import HIDDEN, Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.lost_deletions import LostDeletions, lost_horizon
from crdtsync.storage.sync.replay import Replay
from crdtsync.storage.sync.replay_merge import ReplayMerge
from crdtsync.storage.sync.replay_notes import is_notes
from crdtsync.storage.sync.rescue_file import rescue_name
from crdtsync.storage.sync.resync import Resync, fork_of, is_replaying
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.sync.validate import NOTHING
from crdtsync.storage.table.encoding import flat, unflat
from crdtsync.storage.table.kv import READ_BYTES_MAX
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload
from crdtsync.storage.writes import LocalWrites

CATCH_UP_SLICES = 1000  # after this many slices, writers that outrun the merge are blocked until it ends
Merge = Callable[[list[bytes]], None]  # merges the live rows under these keys into the hidden bucket


class SnapshotInstaller:
    """Ends snapshot transfers."""

    def __init__(
        self,
        core: Core,
        catalog: Catalog,
        applier: DeltaApplier,
        checkpointer: Checkpointer,
        staging: SnapshotStaging,
        resync: Resync,
        replay: Replay,
        writes: LocalWrites,
    ) -> None:
        self._core, self._catalog, self._applier = core, catalog, applier
        self._checkpointer, self._staging, self._resync = checkpointer, staging, resync
        self._replay, self._writes = replay, writes

    def finish(self, bucket: str, staged: Sequence[Any], target: Clock, floor: Clock, stamp_floor: int) -> ApplyResult:
        """Join the staged snapshot and its final delta `staged` into the bucket, atomically for readers.

        Local writes may run meanwhile, but nothing else may change the bucket. After a crash the next open completes
        the work. Raises what `DeltaApplier.apply` raises; BadTransfer and RowDamaged drop the snapshot.
        """
        self._core.wal.check_usable()
        hidden = self._staging.hidden(bucket)
        if hidden is None:
            return self._applier.apply(bucket, staged, target, floor, stamp_floor)
        try:
            with self._core.errors:
                self._applier.leftovers.before_snapshot(hidden, staged)
                self._staging.complete(hidden, staged, target, floor, stamp_floor)
            self._applier.races.before_snapshot(hidden)
            return self._install(hidden)
        except (BadTransfer, RowDamaged):  # another snapshot brings a quarantined row again
            self._staging.drop(bucket)
            raise

    def replace(
        self, bucket: str, staged: Sequence[Any], target: Clock, floor: Clock, stamp_floor: int, covered: Clock
    ) -> ApplyResult:
        """End a full resync: replace the bucket by the staged snapshot, if any, and its final delta `staged`.

        `covered` ({actor id: seq}) is what the sender has on disk. Local rows beyond it go to a rescue file, except for
        quarantined ones, which cannot be read. A bucket that is marked for a replay keeps its rows beyond `target`
        instead, if they can be read and joined. Raises what `finish` raises.
        """
        core = self._core
        core.wal.check_usable()
        try:
            if is_replaying(self._staging.hidden(bucket)):
                raise BadTransfer("The staged snapshot is left from a replay that failed, and must be sent again.")
            if self._choose_replay(bucket, target, staged, stamp_floor):
                return self._replace_replaying(bucket, staged, target, floor, stamp_floor)
            with core.errors:
                hidden = self._staging.hidden(bucket) or self._staging.begin(bucket, {}, NOTHING)
                local = flat(core.actors.to_indexes(self._catalog.expand(bucket, covered, None, staged)))
                self._staging.complete(hidden, staged, target, floor, stamp_floor, covered=local)
            return self._install(hidden)
        except (BadTransfer, RowDamaged):  # another snapshot brings a quarantined row again
            self._staging.drop(bucket)
            raise

    def finish_interrupted(self) -> None:
        """Install the snapshots that were complete when the last incarnation ended. Drop one with a corrupt row."""
        core = self._core
        for hidden in [bucket for bucket in core.numbered.values() if bucket.state == HIDDEN]:
            if is_notes(hidden, core.named):
                continue
            if hidden.staged is None:  # a crash fell between the bucket's record and that of its first chunk
                self._catalog.drop(hidden)
            elif is_replaying(hidden):
                self._staging.drop(hidden.name)
            elif hidden.staged["finish"]:
                try:
                    self._install(hidden)
                except RowDamaged:
                    core.counters["scans_dropped"] += 1
                    log.error("%s: the snapshot of bucket %r is corrupt and must be sent again", core.node, hidden.name)
                    self._staging.drop(hidden.name)

    def _install(self, hidden: Bucket) -> ApplyResult:
        assert hidden.staged is not None
        live = self._core.named.get(hidden.name)
        if live is not None and "covered" in hidden.staged:
            return self._install_replacing(hidden, live, unflat(hidden.staged["covered"]) | fork_of(live))
        with self._tracking_writes(hidden.name) as touched:
            applied = ApplyResult(rows=hidden.count())
            if self._is_ahead(hidden):
                applied = self._merge_live_keys(hidden)
            elif not self._is_empty(hidden.name):
                applied = self._merge_staged_keys(hidden)
                self._copy_other_keys(hidden)
            with self._caught_up(hidden.name, touched, lambda keys: self._merge_keys(hidden, keys)):
                before = self._swap_merged(hidden, [])
        self._announce(hidden, before)
        return applied

    def _install_replacing(self, hidden: Bucket, live: Bucket, covered: Clock) -> ApplyResult:
        core = self._core
        with self._tracking_writes(hidden.name) as touched:
            lost: dict[bytes, bytes] = {}
            removed: list[bytes] = []
            start: bytes | None = b""
            while start is not None:
                rows, start = live.scan_page(b"", start, core.slice_rows, skip_damaged=True)
                lost.update(row for row in rows if not row_covered(row[1], covered))
                if len(core.on_change) > 1:  # there is a listener besides our own
                    removed += [key for key, _ in rows if hidden.get(key) is None]
                core.let_others_in()
            with core.lock, core.errors:
                latest = [(key, image) for key in touched if (image := live.peek(key)) is not None]
                lost.update(row for row in latest if not row_covered(row[1], covered))
                rescued = self._resync.save_rescue_file(live, hidden, sorted(lost.items()), covered)
                _mark_unsynced(hidden, {})
                core.own_actor = None  # before the swap: the new state may lack this actor's last events
                self._swap(hidden, live.number)
                hidden.notified_clock = {}
                core.notify(hidden, removed, False)
        self._announce(hidden, {})
        return ApplyResult(rows=hidden.count(), rescued=rescued)

    def _choose_replay(self, bucket: str, target: Clock, staged: Sequence[Any], stamp_floor: int) -> bool:
        """Return whether a bucket is marked for a replay, and its unsent rows can be read and joined.

        If they can be read but not joined, the mark becomes that of a full resync.
        """
        core = self._core
        with core.lock, core.errors:
            live = core.named.get(bucket)
            if live is None or not is_replaying(live):
                return False
            known = core.actors.to_indexes(self._catalog.expand(bucket, target, None, staged))
            if not _is_unsent_readable(live, known):
                return False
            # A copy that is behind this node's horizon is left to the replay, which refuses it.
            if covers(known, live.floor) and self._replay.must_replace(live, known, stamp_floor):
                self._resync.begin(bucket)
                return False
            return True

    def _replace_replaying(
        self, bucket: str, staged: Sequence[Any], target: Clock, floor: Clock, stamp_floor: int
    ) -> ApplyResult:
        core, live = self._core, self._core.named[bucket]
        with core.errors:
            hidden = self._staging.hidden(bucket) or self._staging.begin(bucket, {}, NOTHING)
            # RULE: a snapshot with local rows in it is never resumed, because it no longer shows what the cluster has
            self._staging.complete(hidden, staged, target, floor, stamp_floor, finish=None, replay=True)
        try:
            with core.lock, core.errors:
                mark = live.staged or {}
                # RULE: a copy that lacks deletions which were collected here needs a hand-back, or their rows return
                if not covers(hidden.clock, live.floor) and not mark.get("hand_back"):
                    raise BadTransfer(f"The sender's copy of bucket {bucket!r} is behind this node's GC horizon.")
                self._applier.join(live, [], {}, {}, hidden.stamp_floor)  # writes from now on need no restamp
                merge = ReplayMerge(core, self._replay, self._writes, self._applier, self._staging, hidden)
            handed_back = not mark.get("read_only") and self._hand_back(hidden, merge)
            self._applier.leftovers.before_replay(hidden)
            self._applier.races.before_snapshot(hidden)
            before = self._install_replaying(hidden, live, merge, handed_back)
        except CrdtsyncError:
            with suppress(CrdtsyncError):  # the next attempt drops it then
                self._staging.drop(bucket)
            raise
        core.counters["replays"] += 1
        core.counters["rows_replayed"] += merge.rows
        if merge.inexact:
            core.counters["rows_rescued"] += len(merge.inexact)
            text = "%s: %d rows of bucket %r could not be replayed exactly; see `crdtsync rescue show`"
            log.warning(text, core.node, len(merge.inexact), bucket)
        self._announce(hidden, before)
        return ApplyResult(rows=hidden.count(), rescued=len(merge.inexact))

    def _hand_back(self, hidden: Bucket, merge: ReplayMerge) -> bool:
        """Write the collected deletions that the fresh copy lacks again. Return whether it lacks any."""
        core = self._core
        with core.lock, core.errors:
            horizon = lost_horizon(core, self._catalog, self._replay.hand_backs, hidden)
            if not horizon:
                return False
            deletions = LostDeletions(core, self._writes, hidden, horizon)
            deletions.announce()
        start: bytes | None = b""
        while start is not None:
            with core.lock, core.errors:
                rows, start = hidden.scan_page(b"", start, core.slice_rows)
                deletions.compare(rows)
            self._checkpointer.checkpoint_if_large()
            core.let_others_in()
        merge.inexact |= deletions.inexact
        core.counters["hand_backs"] += 1
        return True

    def _install_replaying(self, hidden: Bucket, live: Bucket, merge: ReplayMerge, handed_back: bool) -> Clock:
        """Merge the unsent rows and swap the buckets. Return the old bucket's version vector."""
        core, saved = self._core, dict[bytes, bytes]()
        with self._tracking_writes(hidden.name) as touched:
            start: bytes | None = b""
            while start is not None:
                with core.lock, core.errors:
                    rows, start = live.scan_page(b"", start, core.slice_rows, skip_damaged=True)
                    merge.merge([key for key, _ in rows])
                self._checkpointer.checkpoint_if_large()
                core.let_others_in()
            while True:
                with self._caught_up(hidden.name, touched, merge.merge):
                    if not _is_unsent_readable(live, merge.known):
                        raise RowDamaged(f"An unsent row of bucket {live.name!r} fails its checksum.")
                    if merge.inexact != saved:
                        # Named for this attempt: after a crash, the next one does not find the cells that were reset.
                        name, saved = rescue_name(core.start, hidden.number) + "-replay", dict(merge.inexact)
                        self._resync.write_rescue_file(name, hidden, sorted(saved.items()), merge.known)
                    merge.reset_unknown()
                    if not touched:
                        return self._swap_merged(hidden, merge.changed, keeps_floor=not handed_back)

    def _is_empty(self, bucket: str) -> bool:
        held = self._core.named.get(bucket)
        return held is None or not (held.clock or held.active.rows or held.rows)

    @contextmanager
    def _tracking_writes(self, bucket: str) -> Iterator[dict[bytes, None]]:
        """Collect the keys of the rows that are written to a bucket during the block."""
        core = self._core
        touched: dict[bytes, None] = {}

        def track(name: str, keys: Sequence[bytes], local: bool) -> None:
            if name == bucket:
                touched.update(dict.fromkeys(keys))

        with core.lock:
            core.on_change.append(track)
        try:
            yield touched
        finally:
            with core.lock:
                core.on_change.remove(track)

    def _is_ahead(self, hidden: Bucket) -> bool:
        """Return whether a snapshot has every event of a bucket that is not empty, as after a plain outage."""
        with self._core.lock:
            if self._is_empty(hidden.name) or self._predates_collection(hidden):
                return False
            return covers(hidden.clock, self._core.named[hidden.name].clock)

    def _predates_collection(self, hidden: Bucket) -> bool:
        """Return whether a staged row may have been read before a removal whose tombstone is gone.

        RULE: only a full join drops such a row. Catch-up rounds and the final delta raise the snapshot's version vector
        past the removal without bringing it, so only the vector at which the snapshot began can tell.
        """
        assert hidden.staged is not None
        name, to_ids = hidden.name, self._core.actors.to_ids
        origin = self._catalog.expand(name, to_ids(unflat(hidden.staged.get("origin", []))))
        horizon = self._replay.hand_backs.raised(name, self._catalog.floor(name))
        return not covers(origin, join(horizon, to_ids(hidden.floor)))

    def _merge_live_keys(self, hidden: Bucket) -> ApplyResult:
        """Join each live row into a snapshot that `_is_ahead`.

        Its other rows need no join: it has every removal that is known here, so at most a tombstone is collected again.
        """
        core = self._core
        total = ApplyResult(rows=hidden.count())
        start: bytes | None = b""
        while start is not None:
            with core.lock, core.errors:
                rows, start = core.named[hidden.name].scan_page(b"", start, core.slice_rows)
                staged = {key: hidden.get(key) for key, _ in rows}
                applied = self._merge(hidden, {key: staged[key] for key, image in rows if staged[key] != image})
            total.rows += applied.rows - sum(map(bool, staged.values()))
            total.conflicts += applied.conflicts
            self._checkpointer.checkpoint_if_large()
            core.let_others_in()
        return total

    def _merge_staged_keys(self, hidden: Bucket) -> ApplyResult:
        """Join each staged row with the live row of the same key."""
        core = self._core
        total = ApplyResult()
        start: bytes | None = b""
        while start is not None:
            with core.lock, core.errors:
                rows, start = hidden.scan_page(b"", start, core.slice_rows)
                applied = self._merge(hidden, dict(rows))
            total.rows += applied.rows
            total.conflicts += applied.conflicts
            self._checkpointer.checkpoint_if_large()
            core.let_others_in()
        return total

    def _copy_other_keys(self, hidden: Bucket) -> None:
        """Copy the live rows whose keys are not in the snapshot."""
        core = self._core
        start: bytes | None = b""
        while start is not None:
            with core.lock, core.errors:
                rows, start = core.named[hidden.name].scan_page(b"", start, core.slice_rows)
                self._merge(hidden, {key: None for key, _ in rows if hidden.get(key) is None})
            self._checkpointer.checkpoint_if_large()
            core.let_others_in()

    def _merge(self, hidden: Bucket, staged: dict[bytes, bytes | None]) -> ApplyResult:
        """Join the live rows of some keys into the hidden bucket. `staged` is what that holds under them."""
        live = self._core.named[hidden.name]
        incoming = Entries([(key, image) for key, image in staged.items() if image is not None])
        joined = self._applier.preview(live, incoming)
        images: dict[bytes, bytes | None] = dict(zip(joined.keys, joined.images, strict=True))
        for key in staged:
            if key not in images:
                images[key] = live.get(key)
        changed = [key for key, image in staged.items() if images[key] != image]
        if changed:
            after, before = [images[key] for key in changed], [staged[key] for key in changed]
            self._staging.put_rows(hidden, (record_types.ROWS, hidden.number), changed, after, before)
        return ApplyResult(rows=len(joined.keys), conflicts=self._applier.report(live, joined))

    def _merge_keys(self, hidden: Bucket, keys: list[bytes]) -> None:
        self._merge(hidden, {key: hidden.get(key) for key in keys})

    @contextmanager
    def _caught_up(self, bucket: str, touched: dict[bytes, None], merge: Merge) -> Iterator[None]:
        """Merge the rows written meanwhile. The block runs under the lock, once there are none left."""
        core = self._core
        size = core.slice_rows
        for _ in range(CATCH_UP_SLICES):
            with core.lock, core.errors:
                if len(touched) <= size:
                    break
                merge(self._take(bucket, touched))
            core.let_others_in()
        with core.lock, core.errors:
            while touched:
                merge(self._take(bucket, touched))
            yield

    def _take(self, bucket: str, touched: dict[bytes, None]) -> list[bytes]:
        """Remove and return one slice of the keys."""
        live, limit = self._core.named[bucket], self._core.slice_rows
        rows, _ = pairs_take(((key, live.get(key) or b"") for key in touched), limit, READ_BYTES_MAX)
        for key, _ in rows:
            del touched[key]
        return [key for key, _ in rows]

    def _swap_merged(self, hidden: Bucket, changed: list[bytes], keeps_floor: bool = True) -> Clock:
        """Swap the buckets, and notify the listeners of `changed`. Return the old bucket's version vector.

        After a hand-back the old GC horizon does not apply, because the deletions have tombstones again.
        """
        live = self._core.named.get(hidden.name)
        before: Clock = {}
        synced: Clock = {}
        if live is not None:
            before, synced = dict(live.clock), dict(live.synced)
            self._applier.join(hidden, [], before, dict(live.floor) if keeps_floor else {}, live.stamp_floor)
            hidden.deadlines.skip_reported(live.deadlines)
        _mark_unsynced(hidden, synced)
        hidden.table_clock = join(hidden.table_clock, hidden.clock)  # the merged rows preceded their version vector
        self._swap(hidden, 0 if live is None else live.number)
        hidden.notified_clock = before
        self._core.notify(hidden, changed, False)
        return before

    def _swap(self, hidden: Bucket, replaced: int) -> None:
        data = payload(record_types.ADOPT, hidden.number, replaced)
        self._core.wal.record(data, lambda: self._catalog.swap(hidden.number, replaced))
        self._core.after_join(hidden)

    def _announce(self, bucket: Bucket, before: Clock) -> None:
        """Notify the listeners, slice by slice, of all rows that the old version vector does not cover."""
        core = self._core
        start: bytes | None = b""
        try:
            while start is not None and core.on_change:
                with core.lock:
                    rows, start = bucket.scan_page(b"", start, core.slice_rows, skip_damaged=True)
                    core.notify(bucket, [key for key, image in rows if not row_covered(image, before)], False)
                core.let_others_in()
        finally:
            with core.lock:
                bucket.notified_clock = None


def _is_unsent_readable(live: Bucket, known: Clock) -> bool:
    """Return whether `known` covers the quarantined rows. Of a row whose key is lost, the events are not known."""
    return not live.damaged or (all(live.damaged.values()) and covers(known, live.damaged_clock()))


def _mark_unsynced(hidden: Bucket, synced: Clock) -> None:
    """Count only `synced` as durable: until the swap is synced, a crash may bring back either bucket."""
    hidden.synced, hidden.unsynced = synced, dict(hidden.clock)
