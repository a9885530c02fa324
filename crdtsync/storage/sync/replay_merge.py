"""Joins an edge node's unsent rows into a fresh copy of its bucket, under their original dots.

The fresh copy's version vector decides what is unsent, so no write counts twice, however it reached the cluster. The
ordinary join is enough except where the cluster has collected a tombstone or folded a counter.

RULE: a dot has one effect everywhere, because another server may already have it. Whatever must differ is a new event.
New events are ordinary writes to the old bucket, made before its row is joined.

- A register write that has already lost is left out. A late one (`late_registers`) is held if the cluster has had an
  earlier write that this one replaced, and is otherwise lifted, or *restamped*. A restamp whose original has arrived
  and was deleted is deleted too.
- A collected cell of another node, or an own one that a server has acknowledged, is joined only if this node certainly
  has its reset. Otherwise it is reported.
- A reset that is kept gets a second dot, because a copy of the directory may leave the first one out after a fold.
  For that reason, this node also takes no retirement from an ordinary delta while a reset of a retired cell is unsent.
- These rules also cover other nodes' writes that the fresh copy lacks. In a bucket that it may only read, the node
  writes no event. It replaces its copy if every server has lost such writes, or at once if one needs a restamp.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, reduce

from crdtsync.clocks.vector import covers, join
from crdtsync.kernels import (
    CELL,
    LATEST,
    Entries,
    cell_reset,
    row_cell,
    row_context,
    row_covered,
    row_dead,
    row_kind,
    row_latest,
)
from crdtsync.rows.images import decode, encode
from crdtsync.storage.bucket import Bucket, is_beyond
from crdtsync.storage.core import Core
from crdtsync.storage.sync import hand_backs
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.late_registers import as_held, is_late, is_overtaken, lift, withdraw
from crdtsync.storage.sync.replay import Replay
from crdtsync.storage.sync.replay_folds import OWNER_BYTES, LateResets, Verdict, is_late_reset
from crdtsync.storage.sync.replay_notes import hash_of
from crdtsync.storage.sync.rescue_cells import NO_BASE, with_base
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.storage.writes import LocalWrites

Rewrite = Callable[[bytes, int, int], bytes]  # (encoded row, actor, seq) -> the row after that event


class ReplayMerge:
    """One attempt to replay. The caller holds the store's lock, which a new event may release for backpressure."""

    def __init__(
        self,
        core: Core,
        replay: Replay,
        writes: LocalWrites,
        applier: DeltaApplier,
        staging: SnapshotStaging,
        fresh: Bucket,
    ) -> None:
        self._core, self._replay, self._writes, self._applier, self._staging = core, replay, writes, applier, staging
        self._old, self._fresh, self._notes = core.named[fresh.name], fresh, replay.notes(fresh.name)
        self._read_only = bool(self._old.staged and self._old.staged.get("read_only"))
        self._resets = LateResets(core.actors, self._old, fresh, core.config.cells_kept)
        self._verdicts: dict[bytes, Verdict] = {}  # the counters with inexact resets
        self._exact: set[bytes] = set()  # the others, valid until writers can run again
        self._renewed: set[bytes] = set()
        self._unknown: set[bytes] = set()  # own cells of which the cluster has seen an unknown part
        self._held: dict[bytes, bytes] = {}  # registers that the cluster may have deleted
        self._sent: dict[int, set[int] | None] = {}  # cached `sent_registers`, by actor
        self.known = dict(fresh.clock)
        announced = (core.actors.to_indexes(one.event) for one in replay.hand_backs.stored(fresh))  # they reset nothing
        self._has_all_collected = covers(reduce(join, announced, self._old.clock), fresh.floor)
        # RULE: an unsent hand-back fits only the state that it was compared with. `lost_horizon` has its content.
        earlier = [] if self._read_only else self._old.scan(hand_backs.PREFIX, b"", hand_backs.ROWS_MAX, True)
        self._outdated = {key for key, _ in earlier}
        self.rows = 0  # joined into the fresh copy
        self.inexact: dict[bytes, bytes] = {}  # rows for the rescue file
        self.changed: list[bytes] = []  # rows that change without an event that is new to this node

    def merge(self, keys: list[bytes]) -> None:
        """Join the old bucket's rows under these keys. Repeat this for the keys that are written meanwhile."""
        self._exact.clear()
        for key, image in self._unsent(keys):
            if row_kind(image) == LATEST:
                self._restamp(key, image)
            elif is_late_reset(image, self.known, self._resets.retired):
                self._renew(key, image)
        self._exact.clear()
        rows = {key: self._as_replayed(key, image) for key, image in self._unsent(keys)}
        incoming = Entries([(key, image) for key, image in rows.items() if image is not None])
        fresh = self._fresh
        joined = self._applier.merge(fresh, incoming, self.known)
        self._applier.report(fresh, joined)
        if joined.keys:
            self._staging.put_rows(fresh, (record_types.ROWS, fresh.number), joined.keys, joined.images, joined.before)
        self.rows += len(joined.keys)
        if len(self._core.on_change) > 1:  # there is a listener besides the installer's own
            self.changed += filter(self._changes_silently, keys)

    def reset_unknown(self) -> None:
        """Delete the cells and registers that are in doubt. Call once `inexact` is on disk, then merge them."""
        while self._held:
            key, image = self._held.popitem()
            self._write(key, withdraw, image)
        while self._unknown:
            self._write(self._unknown.pop(), cell_reset)

    def _unsent(self, keys: list[bytes]) -> list[tuple[bytes, bytes]]:
        """RULE: a register counts only if its winner is unsent. A sent one may have lost to a collected tombstone."""
        rows = ((key, self._old.peek(key)) for key in keys if key not in self._outdated)
        return [(key, image) for key, image in rows if image is not None and is_beyond(image, self.known)]

    def _changes_silently(self, key: bytes) -> bool:
        before, after = self._old.peek(key), self._fresh.get(key)
        if before is None or after is None:
            return before is not None and not row_dead(before)
        return after != before and row_covered(after, self._old.clock)

    def _write(self, key: bytes, rewrite: Rewrite, expected: bytes | None = None) -> tuple[int, int] | None:
        """Rewrite a row of the old bucket and return the event's dot, unless it is no longer the `expected` one."""

        def ops(txn: Txn) -> tuple[int, int] | None:
            image = txn.get(key)
            if image is None or expected not in (None, image):
                return None
            dot = txn.next_event()
            txn.put(key, rewrite(image, *dot))
            return dot

        return self._writes.transact(self._old.name, ops, wait=False, ignore_actor_limit=True)

    def _answers_for(self, actor: int) -> bool:
        """RULE: another node's unsent event needs the same care as an own one, because its server may have lost it."""
        return not self._read_only or self._replay.is_own(actor)

    # -- registers

    def _restamp(self, key: bytes, image: bytes) -> None:
        """Decide an unsent write that its timestamp alone would decide wrongly, or differently on other servers."""
        _, actor, seq, _, _ = row_latest(image)
        theirs, floor = self._fresh.get(key), self._fresh.stamp_floor
        if not self._answers_for(actor):
            return
        origin = next((entry[1:] for entry in self._notes.get(actor, key) if entry[0] == seq), (actor, seq))
        if origin[1] <= self.known.get(origin[0], 0):
            # RULE: a restamp does not outlive its original, which reached the cluster another way and was deleted
            if not row_dead(image) and (theirs is None or row_dead(theirs)):
                self._write(key, withdraw, image)
        elif is_late(image, theirs, floor) and self._was_shared(key, image):
            self._held[key], self.inexact[key] = image, as_held(image)
        elif is_late(image, theirs, floor) or is_overtaken(image, theirs):
            dot = self._write(key, partial(lift, theirs, floor), image)
            if dot is not None:
                self._notes.put({(dot[0], key): [(dot[1], *origin)]})

    def _was_shared(self, key: bytes, image: bytes) -> bool:
        """Return whether the cluster may have had an earlier write to a register.

        A row names only the last write of each actor, so the notes must answer for that actor's earlier ones.
        """
        for actor, seq in row_context(image):
            if not (seen := self.known.get(actor, 0)):
                continue
            if seq <= seen:
                return True
            if actor not in self._sent:
                self._sent[actor] = self._notes.sent_registers(actor, seen)
            if (sent := self._sent[actor]) is None or hash_of(key) in sent:
                return True
        return False

    # -- counter cells

    def _as_replayed(self, key: bytes, image: bytes) -> bytes | None:
        """Return the row to join, or None if it must wait for `reset_unknown`."""
        if row_kind(image) != CELL:
            return None if self._held.get(key) == image else image
        if self._late_resetters(image):  # RULE: a read-only node too withholds what the node that returns it will
            verdict = self._verdict(key)
            if not verdict.exact:
                self.inexact[key] = image
            if key in verdict.withheld:
                return with_base(image, NO_BASE)
        owner, start, seq, _, _, base_seq, _, _ = row_cell(image)
        seen = self.known.get(owner, 0)
        if not start <= seen < seq or base_seq >= seen:
            return image
        if (theirs := self._fresh.get(key)) is not None:
            return self._after_hand_back(key, image, theirs) if row_dead(theirs) else image
        if not self._replay.is_own(owner) or self._notes.acknowledged.get(owner, 0) > seen:
            if base_seq and self._has_last_reset(owner, base_seq):
                return image
            self.inexact[key] = image
            if not self._answers_for(owner):
                return image
            self._unknown.add(key)  # RULE: only a new reset also decides the cell on a device that has the old one
            return None
        # RULE: the cluster has collected this cell, so only the increments after the last state that it saw count
        last = self._notes.last_seen(owner, key, seen)
        if last is not None and last[0] >= start:
            return image if base_seq >= last[0] else with_base(image, last)
        self.inexact[key] = image
        self._unknown.add(key)
        return None

    def _has_last_reset(self, owner: int, base_seq: int) -> bool:
        """Return whether a cell's base is from the reset that the cluster has collected, and not from an earlier one.

        RULE: a server had the cell's later increments. If the cluster has collected without them, and without this
        node, that server was evicted or rolled back. The node may then have missed a reset or a fold of the cell.
        """
        collected = max(self._fresh.floor.get(owner, 0), self._resets.retired.get(owner, 0))
        return self._has_all_collected or collected <= base_seq

    def _after_hand_back(self, key: bytes, image: bytes, theirs: bytes) -> bytes:
        """RULE: a hand-back resets the state that the restored server had. The lost reset saw all that was sent."""
        owner, start, _, _, _, base_seq, _, _ = row_cell(image)
        last = self._notes.last_seen(owner, key, self.known[owner])
        is_later = last is not None and last[0] > max(row_cell(theirs)[2], base_seq, start - 1)
        return with_base(image, last) if last is not None and is_later else image

    def _late_resetters(self, image: bytes) -> list[int]:
        """Return the authors of a cell's unsent events, other than folds, if it has a late reset."""
        ids, markers = self._core.actors.ids, self._old.retired.rows
        unsent = (a for a, seq in row_context(image) if seq > self.known.get(a, 0) and ids[a] not in markers)
        return list(unsent) if is_late_reset(image, self.known, self._resets.retired) else []

    def _verdict(self, key: bytes) -> Verdict:
        """Judge a cell's counter. An inexact verdict is final, because joining the resets destroys the evidence."""
        counter = key[:-OWNER_BYTES]
        if counter not in self._exact and counter not in self._verdicts:
            verdict = self._resets.judge(counter)
            if verdict.exact:
                self._exact.add(counter)
            else:
                self._verdicts[counter] = verdict
        return self._verdicts.get(counter, Verdict(exact=True))

    def _renew(self, key: bytes, image: bytes) -> None:
        """Give a late reset a second dot. A copy of this directory may withhold the first, after a fold."""
        is_answerable = any(map(self._answers_for, self._late_resetters(image)))
        if not self._resets.has_new_marker or key in self._renewed or not is_answerable:
            return
        if self._fresh.get(key) is not None and key not in self._verdict(key).withheld:
            self._renewed.add(key)
            self._write(key, _touched)


def _touched(image: bytes, actor: int, seq: int) -> bytes:
    row = decode(image)
    return encode(row._replace(context={**row.context, actor: seq}))
