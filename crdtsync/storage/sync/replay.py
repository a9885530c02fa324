"""Replay: an edge node that is behind a GC horizon fetches the bucket anew and keeps its unsent writes.

`begin` marks the bucket, and `SnapshotInstaller.replace` joins the unsent rows into the fresh copy (`replay_merge`).
This module keeps what that needs to know: the counts of the node's own counter cells as it sent them. The cluster may
reset or fold such a cell and collect it, and only the increments after the last state that it saw may then count.

docs/design/replay.md gives the rules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from crdtsync.clocks.vector import Clock, join
from crdtsync.datatypes import retirement
from crdtsync.errors import InvariantViolated
from crdtsync.kernels import CELL, part_rows, row_cell, row_kind
from crdtsync.rows.keys import AFTER_SYSTEM
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.retired import add_entries
from crdtsync.storage.sync.replay_folds import is_late_reset
from crdtsync.storage.sync.replay_notes import Entry, ReplayNotes
from crdtsync.storage.sync.rescue_file import rescue_name
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.sync.validate import ValidatedChunk

# Beyond either limit the node takes a new actor. The old one's cells stop changing, so its notes can soon go.
CELL_ENTRIES_MAX = 1024
ACTOR_ENTRIES_MAX = 100_000


class Replay:
    """Vectors are {actor id: seq}. Methods that write raise DiskFull and JournalFailed."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, staging: SnapshotStaging) -> None:
        self._core, self._catalog, self._identity, self._staging = core, catalog, identity, staging
        self._notes: dict[str, ReplayNotes] = {}
        self._acknowledged: dict[str, Clock] = {}  # by actor index, for the actors that have notes
        self._waiting: dict[str, Clock] = {}  # an acknowledgement that the bucket does not cover yet
        self._entries: Counter[int] = Counter()  # how many entries each actor of this incarnation has

    def begin(self, bucket: str) -> None:
        """Mark a bucket for replacement by a fresh copy with its unsent writes. It stays readable and writable."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is not None and held.staged is None:
                self._staging.put_state(held, {"over": rescue_name(core.start, held.number), "replay": True})

    def note_sent(self, bucket: str, rows: PackedRows) -> None:
        """Record the counts of this node's cells in a complete chunk, which must not leave before this returns."""
        core = self._core
        core.wal.check_usable()
        if bool(rows.count) != bool(rows.images):
            raise InvariantViolated("A chunk must be noted before it is split into fragments.")
        keys, images = part_rows(rows.count, rows.keys, rows.images, [core.actors.index[a] for a in rows.actors])
        cells = {key: row_cell(image) for key, image in zip(keys, images, strict=True) if image[0] == CELL}
        own = {(cell[0], key): cell[2:5] for key, cell in cells.items() if self.is_own(cell[0])}
        if not own:
            return
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None:
                return
            self._add_entries(bucket, own)
            overtaken = any(_seq_in(held, key) != sent[0] for (_, key), sent in own.items())
            record = core.wal.last_record
        # RULE: no power cut may keep a later increment and lose the note. WAL order ensures that, unless the increment
        # was written after the chunk was read.
        if overtaken:
            core.wal.wait_durable(record)

    def _add_entries(self, bucket: str, sent: dict[tuple[int, bytes], Entry]) -> None:
        notes, acknowledged = self.notes(bucket), self._acknowledged.get(bucket, {})
        changed: dict[tuple[int, bytes], list[Entry]] = {}
        for (actor, key), entry in sent.items():
            before = notes.get(actor, key)
            if entry not in before:
                entries = sorted([*before, entry])
                settled = sum(seq <= acknowledged.get(actor, 0) for seq, _, _ in entries)
                kept = changed[actor, key] = entries[max(settled - 1, 0) :]
                if actor == self._core.own_actor:
                    self._entries[actor] += len(kept) - len(before)
                    if len(kept) >= CELL_ENTRIES_MAX or self._entries[actor] >= ACTOR_ENTRIES_MAX:
                        self._identity.new_actor()
        notes.put(changed)

    def note_acknowledged(self, bucket: str, durable: Clock) -> None:
        """Trim the notes, given the vector that a server has on disk."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            # RULE: an acknowledgement counts once the bucket covers it. The bucket then has every reset that preceded
            # the acknowledged increments, so it needs no note for a server that lacks them.
            waiting = self._waiting.pop(bucket, durable)
            covered = next((vector for vector in (durable, waiting) if self._catalog.has(bucket, vector)), None)
            if covered is not durable:
                self._waiting[bucket] = dict(waiting if covered is None else durable)
            if covered is not None and bucket in core.named:
                self._trim(core.named[bucket], covered)

    def _trim(self, held: Bucket, durable: Clock) -> None:
        core, notes = self._core, self.notes(held.name)
        ids = {actor: core.actors.ids[actor] for actor in notes.actors()}
        durable, before = self._catalog.expand(held.name, durable, ids.values()), self._acknowledged.get(held.name, {})
        known = self._acknowledged[held.name] = {a: max(durable.get(ids[a], 0), before.get(a, 0)) for a in ids}
        done = [actor for actor, seq in known.items() if actor != core.own_actor and seq >= held.clock.get(actor, 0)]
        if done:
            notes.remove(done)

    def must_send_first(self, bucket: str, staged: Sequence[ValidatedChunk], target: Clock) -> bool:
        """Return whether a delta, with any staged snapshot, retires a cell that has a reset beyond `target`.

        RULE: the reset must reach a server first. With the retirement, this node could send it after the fold.
        """
        core = self._core
        with core.lock, core.errors:
            held, hidden = core.named.get(bucket), self._staging.hidden(bucket)
            if held is None:
                return False
            system = (chunk for chunk in staged if not chunk.ascending or chunk.first < AFTER_SYSTEM)
            arriving = retirement.among(row for chunk in system for row in chunk.rows)
            arriving |= {} if hidden is None else hidden.retired.rows
            listed: Clock = {}
            add_entries(listed, arriving.keys() - held.retired.rows.keys(), arriving)
            if not listed:
                return False
            known = core.actors.to_indexes(self._catalog.expand(bucket, target, None, staged))
            retired = core.actors.to_indexes(join(listed, self._catalog.retired(bucket).implied))
            return any(is_late_reset(image, known, retired) for _, image in held.rows_beyond(known))

    def forget(self, bucket: str) -> None:
        """Remove the notes of a bucket that has been dropped."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            self.notes(bucket).clear()
            for table in (self._notes, self._acknowledged, self._waiting):
                table.pop(bucket, None)

    def notes(self, bucket: str) -> ReplayNotes:
        """Return a bucket's notes. The caller holds the lock."""
        if bucket not in self._notes:
            self._notes[bucket] = ReplayNotes(self._core, self._catalog, bucket)
        return self._notes[bucket]

    def is_own(self, actor: int) -> bool:
        """Return whether an actor index may be this node's. A restored store does not know the names of its actors."""
        return self._identity.node_of(self._core.actors.ids[actor]) in (None, self._core.node)


def _seq_in(bucket: Bucket, rowkey: bytes) -> int:
    image = bucket.peek(rowkey)
    return row_cell(image)[2] if image is not None and row_kind(image) == CELL else 0
