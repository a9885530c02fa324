"""Checkpoints of a store: freeze under the lock, write without it, then let go of what the table now holds."""

from __future__ import annotations

import time
from contextlib import closing, suppress
from itertools import chain
from typing import Any

from crdtsync.errors import CrdtsyncError, JournalFailed, TableFailed
from crdtsync.kernels import NUMBER
from crdtsync.storage.bucket import DROPPED
from crdtsync.storage.core import Core, log
from crdtsync.storage.feed.deletion_log import DeletionCut, DeletionLog
from crdtsync.storage.idempotency_table import Mark, Unsaved
from crdtsync.storage.table.checkpoint_encode import Frozen, Tally, drop_some, freeze, melt, write_bucket, write_record
from crdtsync.storage.table.encoding import ACTORS, META, OLD_REQUESTS, REQUESTS, encode_meta, number_of
from crdtsync.storage.table.kv import Changes, Pairs
from crdtsync.storage.util.assign import set_all
from crdtsync.storage.wal.disk import Segment
from crdtsync.storage.wal.framing import Position
from crdtsync.storage.wal.record_types import members_flat

IDENTITY, POSITION, MEMBERS = b"identity", b"position", b"members"


class Checkpointing(Core):
    """The part of a store that writes checkpoints."""

    _cut: list[Frozen]
    _cut_position: Position
    _cut_record: int
    _cut_requests: Mark
    _cut_deletions: DeletionCut

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.deletions = DeletionLog(self.config.feed_retention, self.config.feed_bytes_max)
        self._old_requests: Pairs = []  # entries of an older format's database; the first checkpoint moves them

    def checkpoint(self) -> bool:
        """Bring the row table up to this moment; False when there was nothing to write.

        Raises DiskFull, TableFailed: then the journal still holds everything, and the next call tries again.
        """
        self.check_usable()
        self.check_apart()
        begun = done = False
        try:
            with self.lock:
                while self._checkpointing:
                    self.changed.wait()
                retried = any(bucket.frozen is not None for bucket in self.numbered.values())
                if not (retried or self.is_dirty()):
                    return False
                self._checkpointing = begun = True
            if retried:  # the cut that could not be written; what came since follows in a second one
                self._checkpoint(renewed=False)
            self._checkpoint(renewed=True)
            done = True
        except CrdtsyncError as error:
            self.checkpoint_error = error
            self.refused(error)
            raise
        finally:
            if begun:
                if not done:
                    self._meta_dirty = True  # members, actors and the position have still to be written
                self._checkpointing = False
                try:
                    self._tell_waiting()
                except BaseException:  # ^C while it waits for the lock: others would wait for ever
                    self._tell_waiting()
                    raise
        return True

    def _tell_waiting(self) -> None:
        with self.lock:
            self.changed.notify_all()

    def is_dirty(self) -> bool:
        """Whether a checkpoint has something to write."""
        return (
            self._meta_dirty
            or self.requests.is_dirty()
            or self.deletions.is_dirty()
            or any(bucket.is_dirty() or bucket.state == DROPPED for bucket in self.numbered.values())
        )

    def _checkpoint(self, renewed: bool) -> None:
        began = time.perf_counter()
        changes = Changes()
        if renewed and not self.journal.is_anchored():
            with suppress(JournalFailed):  # tried again under the lock, where it mostly has nothing left to do
                self.flush()
        with self.lock:
            if renewed:
                self._sync_segment()  # the next one may have begun meanwhile: then writers wait this once
                self._freeze()
            cut, position, record = self._cut, self._cut_position, self._cut_record
            self.renew_reader()
            size = sum(frozen.layer.size for frozen in cut)
            if self.table.must_grow(size):
                self.give_way()
            self.table.reserve(size)
            saved_actors = self._write_meta(changes, position)
            self._meta_dirty = False
            requests = self.requests.unsaved(self._cut_requests)
            dropped = [b for b in self.numbered.values() if b.state == DROPPED] if renewed else []
        requests.write(changes)
        if self._old_requests:
            expired = set(requests.gone)
            changes.put(REQUESTS, [pair for pair in self._old_requests if number_of(pair[0]) not in expired])
            changes.delete(OLD_REQUESTS, [key for key, _ in self._old_requests])
        done = self._write_buckets(cut, changes)
        with closing(self.table.snapshot()) as snapshot:
            gone = [bucket for bucket in dropped if drop_some(bucket, snapshot, changes)]
            swept = self._cut_deletions.write(snapshot, changes)
        try:
            self.table.commit(changes)
        except OSError as error:
            raise TableFailed(f"The row table cannot be written: {error}.") from error
        with self.lock:
            self._settle(done, requests, saved_actors)
            self.deletions.saved(self._cut_deletions, swept)
            for bucket in gone:
                self.numbered.pop(bucket.number, None)
            released = self._release(position, record)
        try:
            self.journal.discard(released, position)
        except OSError as error:  # all is in the table, and the next checkpoint deletes them
            log.warning("%s: old segments of the journal cannot be deleted: %s", self.node, error)
        self.counters["checkpoints"] += 1
        self.checkpoint_times.add(time.perf_counter() - began)

    def _sync_segment(self) -> None:
        """Have the segment on the disk that the next cut names: without its header that would be damage.

        The cut may come to the table much later, so this goes before it.  Where it fails, the cut names another one.
        """
        with suppress(JournalFailed):
            while not self.journal.is_anchored():
                self.flush()

    def _freeze(self) -> None:
        """Take a new cut, of all buckets or of none: what is frozen and in no cut would never come to the table.

        Raises JournalFailed where the journal alone has everything: the next start reads it.
        """
        if self.journal.ahead:
            raise JournalFailed(self.journal.failed)
        cut = [freeze(b) for b in self.numbered.values() if b.is_dirty() and b.state != DROPPED]
        set_all([
            (self, "_cut", [frozen for frozen, _ in cut]),
            (self, "_cut_position", self.journal.position()),
            (self, "_cut_record", self.journal.last),
            (self, "_cut_requests", self.requests.mark()),
            (self, "_cut_deletions", self.deletions.cut()),
            *chain.from_iterable(changes for _, changes in cut),
        ])

    def give_way(self) -> None:
        """The table has to grow, which it cannot while a snapshot of it is open: writers go before readers."""

    def _write_buckets(self, cut: list[Frozen], changes: Changes) -> list[tuple[Frozen, Tally]]:
        done = []
        for frozen in cut:
            tally = write_bucket(frozen, changes)
            write_record(frozen, tally, frozen.bucket.fold_frozen(tally.digest), changes)
            done.append((frozen, tally))
        return done

    def _write_meta(self, changes: Changes, position: Position) -> int:
        """Identity, members, new actors and the journal position; under the lock, as of the cut."""
        identity = [self.node, self.store_id, self.cluster_id, self.start, self.actors.ids[0]]
        members = members_flat([self.member_records[name] for name in sorted(self.member_records)])
        for key, value in ((IDENTITY, identity), (POSITION, list(position)), (MEMBERS, members)):
            changes.put(META, [(key, encode_meta(key, value))])
        ids = self.actors.ids
        for index in range(self._saved_actors, len(ids)):
            key = NUMBER.pack(index)
            changes.put(ACTORS, [(key, encode_meta(key, ids[index]))])
        return len(ids)

    def _settle(self, done: list[tuple[Frozen, Tally]], requests: Unsaved, saved_actors: int) -> None:
        """The commit is durable: drop all frozen layers, or none: then the next attempt writes the cut again."""
        self.renew_reader()
        size = requests.cut.size + sum(frozen.layer.size for frozen, _ in done)
        set_all([
            (self.writer, "dirty", self.dirty - size),
            (self, "_cut", []),  # its layers are large
            (self, "_saved_actors", saved_actors),
            (self, "_old_requests", []),
            (self, "checkpoint_error", None),
            *self.requests.saved(requests),
            *chain.from_iterable(melt(frozen, tally) for frozen, tally in done),
        ])

    def _release(self, position: Position, record: int) -> list[Segment]:
        """The table holds the journal before the cut, whose segments this returns."""
        self._position = position
        self.journal.settle_until(record)
        self.changed.notify_all()
        self.journal.retire(position)
        syncer = self._syncer
        # The sync under way may be at these segments, later ones are not; and among many writers there always is one.
        while self._syncing and self._syncer == syncer:
            self.changed.wait()
        return self.journal.release(position)
