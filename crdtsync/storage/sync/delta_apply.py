"""Applying a delta: its rows and the sender's version vector are joined, logged and made visible atomically."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import Any

import msgspec

from crdtsync.clocks.hybrid import SKEW_ALARM, STAMP_FLOOR_LAST, stamp_of_ms
from crdtsync.clocks.vector import Clock, covers, missing
from crdtsync.errors import BadTransfer, RowDamaged
from crdtsync.kernels import Entries, row_latest, row_repair, rows_beyond, rows_merge
from crdtsync.rows.packed import ApplyResult, PackedRows, Row
from crdtsync.storage.bucket import LIVE, Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.conflicts import Conflict
from crdtsync.storage.core import Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.sync.equivocation import contradiction
from crdtsync.storage.sync.leftovers import Leftovers
from crdtsync.storage.sync.races import Races
from crdtsync.storage.sync.validate import (
    ValidatedChunk,
    check_clock,
    check_events,
    check_no_duplicates,
    check_part,
)
from crdtsync.storage.table.encoding import flat, physical
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload_of

Images = list[bytes | None]
CONFLICTS_KEPT = 100  # recent conflicts that `status` reports
Clash = tuple[bytes, bytes, bytes]  # a row's key, our version, and the incoming one


class Joined(msgspec.Struct):
    """The rows that a join changes, as columns."""

    keys: list[bytes]
    images: list[bytes]
    before: Images
    skewed: int  # registers whose timestamp is far in the future
    conflicts: Sequence[int]  # for each register with concurrent writes, its index in these columns and in `incoming`
    suspects: list[Clash]  # incoming rows that may contradict ours
    unstored: list[bytes]  # incoming tombstones that found no row
    incoming: Entries

    def clashes(self, last: int) -> Iterator[Clash]:
        """Yield the `last` registers with concurrent writes."""
        for at in range(max(len(self.conflicts) - 2 * last, 0), len(self.conflicts), 2):
            ours, theirs = self.conflicts[at], self.conflicts[at + 1]
            yield self.keys[ours], self.before[ours] or b"", self.incoming.pair(theirs)[1]


class DeltaApplier:
    """Joins remote rows into a bucket. Snapshots, repairs and backups use its lower-level methods too."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, leftovers: Leftovers) -> None:
        self._core, self._catalog, self._identity, self.leftovers = core, catalog, identity, leftovers
        self.conflicts: deque[Conflict] = deque(maxlen=CONFLICTS_KEPT)
        self.races = Races(core, catalog, identity, leftovers)

    def has_room(self) -> bool:
        """Return whether more rows may be applied before the next checkpoint."""
        return self._core.dirty < self._core.config.dirty_bytes_max

    def decode(self, bucket: str, rows: PackedRows) -> ValidatedChunk:
        """Decode and validate a chunk without changing anything. Raises BadTransfer."""
        with self._core.errors:
            staged = check_part(rows, self._core.config)
            check_events(rows)
            return staged

    def apply(self, bucket: str, staged: Sequence[Any], target: Clock, floor: Clock, stamp_floor: int) -> ApplyResult:
        """Atomically join decoded chunks, the sender's version vector `target` and its GC horizon `floor`.

        Raises BadTransfer if a row has an event beyond `target`, or an event of our actor that we never wrote;
        RowDamaged if a row is quarantined here and the sender lacks some of our events; DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            named = list(floor)
            for chunk in staged:
                named += chunk.part.actors
            target = self._catalog.expand(bucket, target, None if self._catalog.damaged(bucket) else named, staged)
            self.check_versions(bucket, staged, target, floor, stamp_floor)
            if target.keys() <= core.actors.index.keys():
                return self._join_staged(bucket, staged, target, floor, stamp_floor)
            with core.tentative_actors(core.actors.unknown(target)):
                return self._join_staged(bucket, staged, target, floor, stamp_floor)

    def apply_next(
        self, bucket: str, rows: PackedRows, base: Clock, target: Clock, floor: Clock, stamp_floor: int
    ) -> ApplyResult | None:
        """Decode and apply a delta of one chunk that builds on `base`, if it only continues what the bucket has.

        It does if the bucket is intact and covers `base`, and the delta brings no new actor, no later GC horizon, and
        no event of our own actor or of a retirement. Otherwise return None and change nothing. Raises like `decode`
        and `apply`.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None or held.damaged or held.pending_repairs or held.staged is not None or not self.has_room():
                return None
            clock, horizon = self._catalog.clock(bucket), self._catalog.floor(bucket)
            if not (covers(clock, base) and target.keys() <= clock.keys()):
                return None
            if not (covers(horizon, floor) and covers(target, horizon) and 0 <= stamp_floor <= held.stamp_floor):
                return None
            news = missing(clock, target)
            events = core.actors.to_indexes(news)
            if not events or core.own_actor in events or not held.retired.rows.keys().isdisjoint(news):
                return None
            chunk = check_part(rows, core.config)
            check_events(rows)
            if chunk.beyond(target) >= 0:
                return None
            chunks = [chunk.entries(core.actors.index)]
            return self._join_chunks(held, chunks, events, {}, 0, strict=True, sender=target)

    def _join_staged(
        self, bucket: str, staged: Sequence[ValidatedChunk], target: Clock, floor: Clock, stamp_floor: int
    ) -> ApplyResult:
        """Join chunks whose actors all have an index."""
        actors = self._core.actors
        check_no_duplicates(staged)
        held, chunks = self._catalog.ensure(bucket), map(ValidatedChunk.entries, staged, repeat(actors.index))
        clock, floor = actors.to_indexes(target), actors.to_indexes(floor)
        return self._join_chunks(held, chunks, clock, floor, stamp_floor, strict=True, sender=target)

    def check_versions(
        self, bucket: str, staged: Sequence[ValidatedChunk], target: Clock, floor: Clock, stamp_floor: int
    ) -> None:
        """Raise BadTransfer if the rows and version vectors contradict each other or what we have written."""
        check_clock(target, "sender's version vector")
        check_clock(floor, "GC horizon")
        if not 0 <= stamp_floor <= STAMP_FLOOR_LAST:  # no later register write would be possible
            raise BadTransfer(f"The GC horizon's timestamp is {stamp_floor}, beyond {STAMP_FLOOR_LAST}.")
        for chunk in staged:
            at = chunk.beyond(target)
            if at >= 0:
                raise BadTransfer(f"Row {chunk.rows[at][0]!r} has an event beyond the sender's version vector.")
        if not covers(target, floor):
            raise BadTransfer("The GC horizon lies beyond the sender's version vector.")
        own, index = self._identity.actor(), self._core.own_actor
        held = self._core.named.get(bucket)
        written = 0 if held is None or index is None else held.clock.get(index, 0)
        if own and target.get(own, 0) > written:
            raise BadTransfer(f"The sender reports event {target[own]} of our own actor; we have written {written}.")

    def local_rows(self, staged: Sequence[ValidatedChunk]) -> list[Row]:
        """Return the rows of all chunks with local actor indexes. Raises BadTransfer for a duplicate key."""
        check_no_duplicates(staged)
        return [row for chunk in staged for row in chunk.local(self._core.actors.index)]

    def join(
        self, bucket: Bucket, rows: list[Row], target: Clock, floor: Clock, stamp_floor: int, strict: bool = False
    ) -> ApplyResult:
        """Join rows and version vectors, all with local indexes, in one WAL record. For `strict`, see `preview`."""
        chunks = [Entries(rows)] if rows else []
        return self._join_chunks(bucket, chunks, target, floor, stamp_floor, strict)

    def _join_chunks(
        self, bucket: Bucket, chunks: Iterable[Entries], target: Clock, floor: Clock, stamp_floor: int, strict: bool,
        sender: Clock | None = None,
    ) -> ApplyResult:  # fmt: skip
        """`sender` is the version vector, with actor ids, of the peer from which the rows were received."""
        core, received, chunks = self._core, sender is not None, list(chunks)
        repaired: list[Row] = []
        if bucket.damaged:
            incoming = [row for chunk in chunks for row in chunk.pairs()]
            ordinary, repaired = self._split_repairs(bucket, incoming, target)
            chunks = [Entries(ordinary)]
        if received and bucket.expiring and self.leftovers.are_possible(bucket):
            self.leftovers.before_delta(bucket, chunks)
        raced = [] if sender is None else self.races.in_delta(bucket, chunks, sender)
        results = [self.preview(bucket, chunk, strict) for chunk in chunks]
        if repaired:
            results.append(self.merge(None, Entries(repaired), {}))
        changed, encoded = _chained([each.keys for each in results]), _chained([each.images for each in results])
        applied = ApplyResult(rows=len(changed))
        new_events, new_floor = missing(bucket.clock, target), missing(bucket.floor, floor)
        if applied.rows or new_events or new_floor or stamp_floor > bucket.stamp_floor:
            core.keep_actors()
            versions = flat(new_events), flat(new_floor), stamp_floor
            data = payload_of(changed, encoded, record_types.JOIN, bucket.number, *versions)

            def apply() -> None:
                if new_floor:
                    self._catalog.inherit_floor(bucket, new_floor)
                if not strict and bucket.state == LIVE:  # a restore drops tombstones that a later backup lacks
                    core.deletions.raise_horizon(bucket.name, floor)
                for joined in results:
                    bucket.install(joined.keys, joined.images, joined.before)
                    if joined.unstored and not core.config.is_edge:  # only a server raises the GC horizon
                        bucket.note_unstored(joined.unstored)
                bucket.claim(new_events)
                bucket.raise_floor(new_floor, stamp_floor)

            core.wal.record(data, apply, (bucket, changed, False) if core.on_change else None, received)
            if repaired:
                self.end_quarantine(bucket, {key for key, _ in repaired})
            core.add_dirty(bucket, len(data), applied.rows)
            for joined in results:
                if joined.skewed or joined.conflicts:
                    applied.conflicts += self.report(bucket, joined)
            self.races.write(bucket, raced)
            if bucket.state == LIVE:
                core.after_join(bucket)
        return applied

    def preview(self, bucket: Bucket, incoming: Entries, strict: bool = False) -> Joined:
        """Compute the join of rows with a bucket without changing the bucket.

        With `strict`, raise BadTransfer for a row that contradicts ours. Raises RowDamaged.
        """
        joined = self.merge(bucket, incoming, bucket.clock)
        if strict:
            for key, ours, theirs in joined.suspects:
                if fault := contradiction(ours, theirs):
                    raise BadTransfer(f"Row {key!r} contradicts the stored row: {fault}.")
        return joined

    def merge(self, bucket: Bucket | None, incoming: Entries, clock: Clock) -> Joined:
        """Compute the join of rows with a bucket, or with nothing, whose version vector counts as `clock`."""
        core = self._core
        alarm = stamp_of_ms(core.now_ms() + 1000 * SKEW_ALARM)
        return Joined(*rows_merge(bucket, incoming, clock, core.actors.ids, alarm), incoming)

    def report(self, bucket: Bucket, joined: Joined) -> int:
        """Count skewed timestamps and record the conflicts of a join. Return the number of conflicts."""
        count = len(joined.conflicts) // 2
        if joined.skewed:
            self._core.counters["clock_skew_stamps"] += joined.skewed
        if count:
            self._core.counters["conflicts"] += count
        for conflict in joined.clashes(CONFLICTS_KEPT):
            self._record_conflict(bucket, *conflict)
        return count

    def _record_conflict(self, bucket: Bucket, key: bytes, old: bytes, incoming: bytes) -> None:
        ids = self._core.actors.ids
        sides = []
        for image in (old, incoming):
            stamp, actor, _, value, _ = row_latest(image)
            sides.append((stamp, ids[actor], value))
        (lost_stamp, loser, lost), (won_stamp, winner, won) = sorted(sides, key=lambda side: side[:2])
        self.conflicts.append(Conflict(bucket.name, key, winner, won_stamp, won, loser, lost_stamp, lost))

    def _split_repairs(self, bucket: Bucket, rows: list[Row], target: Clock) -> tuple[list[Row], list[Row]]:
        """Separate the rows to join from those that replace a quarantined row.

        A row can replace a quarantined one only if the sender has all our events, or a repair has just fetched it.
        """
        fetched, bucket.pending_repairs = bucket.pending_repairs, {}
        fetched = {key: image for key, image in fetched.items() if rows_beyond([(key, image)], target) < 0}
        repaired = {key for key, _ in rows if physical(bucket.number, key) in bucket.damaged}
        if repaired - fetched.keys() and not covers(target, bucket.clock):
            raise RowDamaged(f"{len(repaired)} rows of bucket {bucket.name!r} are waiting to be repaired.")
        for key, image in rows:
            if key in fetched:
                fetched[key] = row_repair(fetched[key], image, self._core.actors.ids)
        repaired |= fetched.keys()
        replacements = {key: image for key, image in rows if key in repaired} | fetched
        return [row for row in rows if row[0] not in repaired], list(replacements.items())

    def end_quarantine(self, bucket: Bucket, keys: set[bytes]) -> None:
        """Clear what the table still holds of quarantined rows that have been replaced."""
        for key in keys:
            bucket.clear_damaged(physical(bucket.number, key))
        if keys:
            self._core.counters["rows_repaired"] += len(keys)


def _chained(lists: list[list[bytes]]) -> list[bytes]:
    return lists[0] if len(lists) == 1 else list(chain.from_iterable(lists))
