"""Replay: an edge node that is behind a GC horizon fetches the bucket again and keeps its unsent writes.

`begin` marks the bucket, and `SnapshotInstaller.replace` joins the unsent rows into the fresh copy (`replay_merge`).
This module keeps what that needs to know: the counts of the node's own counter cells as it sent them. The cluster may
reset or fold such a cell and collect it, and only the increments after the last state that it saw may then count.
It also keeps which registers the node has sent, because the cluster may delete and collect those too.

docs/design/replay.md gives the rules.

Once a server has a state on disk, and this node has all that the server had, the notes of earlier states are dropped.
The node takes a new actor when its notes reach their limits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress

from crdtsync.clocks.vector import Clock, join
from crdtsync.datatypes import retirement
from crdtsync.errors import InvariantViolated
from crdtsync.kernels import CELL, LATEST, part_rows, row_cell, row_latest
from crdtsync.rows.keys import AFTER_SYSTEM
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.retired import add_entries
from crdtsync.storage.sync.hand_backs import HandBacks
from crdtsync.storage.sync.replay_folds import is_late_reset
from crdtsync.storage.sync.replay_notes import DELTAS, Entry, ReplayNotes
from crdtsync.storage.sync.rescue_file import rescue_name, rescue_names
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.sync.validate import ValidatedChunk

# Beyond either limit the node takes a new actor. The old one's cells stop changing, so its notes can soon go.
NOTE_ENTRIES_MAX = 1024
ACTOR_ENTRIES_MAX = 100_000


class Replay:
    """Vectors are {actor id: seq}. Methods that write raise DiskFull and JournalFailed."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, staging: SnapshotStaging) -> None:
        self._core, self._catalog, self._identity, self._staging = core, catalog, identity, staging
        self.hand_backs = HandBacks(core, catalog, staging)
        self._notes: dict[str, ReplayNotes] = {}
        self._waiting: dict[str, Clock] = {}  # an acknowledgement that the bucket does not cover yet
        self._entries: Counter[int] = Counter()  # how many entries each actor of this incarnation has
        self._rescue_files = 0

    def begin(self, bucket: str, read_only: bool = False, hand_back: bool = False) -> None:
        """Mark a bucket for replacement by a fresh copy with its unsent writes. It stays readable and writable.

        `read_only` says that no server takes this node's events, so the replay writes none for other nodes' rows.
        `hand_back` says that every server has lost events below this node's GC horizon, so the copy may lack them.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is not None and (held.staged is None or (hand_back and "replay" in held.staged)):
                self._staging.drop(bucket)  # a failed attempt to install it may have merged local rows into it
                mark = {"over": rescue_name(core.start, held.number), "replay": True, "read_only": read_only}
                self._staging.put_state(held, mark | {"hand_back": hand_back})

    def note_sent(self, bucket: str, parts: Sequence[PackedRows], base: Clock, target: Clock) -> None:
        """Record the cells and registers in a delta from `base` to `target`. It must not leave before this returns.

        `parts` are complete chunks, not fragments. A snapshot is noted chunk by chunk, with its own vector as `target`.
        """
        core = self._core
        core.wal.check_usable()
        sent: dict[tuple[int, bytes], Entry] = {}
        registers: list[bytes] = []
        for part in parts:
            for key, image in self._rows_of(part):
                if image[0] == LATEST:
                    registers.append(key)
                elif image[0] == CELL and self.is_own((cell := row_cell(image))[0]):
                    sent[cell[0], key] = cell[2:5]
        with core.lock, core.errors:
            held, notes = core.named.get(bucket), self.notes(bucket)
            writing = () if core.own_actor is None else (core.own_actor,)
            ids = {actor: core.actors.ids[actor] for actor in {*writing, *notes.actors(), *(at[0] for at in sent)}}
            if held is None or not ids:
                return
            base, target = (self._catalog.expand(bucket, vector, ids.values()) for vector in (base, target))
            for actor, id in ids.items():
                deltas = notes.get(actor, DELTAS)
                last, gap, full = max(deltas, default=(0, 0, 1))
                if target.get(id, 0) > base.get(id, 0):
                    self._entries[actor] += notes.add_registers(actor, base.get(id, 0), registers)
                if id in target and all(entry[0] != target[id] for entry in deltas):
                    # RULE: a base beyond the last target shows that a copy of this directory sent the events between
                    sent[actor, DELTAS] = target[id], base[id] if base.get(id, 0) > last else gap, full
            self._add_entries(notes, sent)
            overtaken = any(held.clock.get(actor, 0) > target.get(id, 0) for actor, id in ids.items())
            record = core.wal.last_record
        # RULE: no power cut may keep a later increment and lose the note. WAL order ensures that, unless the increment
        # was written after the delta was read.
        if overtaken:
            core.wal.wait_durable(record)

    def _rows_of(self, part: PackedRows) -> Iterator[Row]:
        if bool(part.count) != bool(part.images):
            raise InvariantViolated("A chunk must be noted before it is split into fragments.")
        indexes = [self._core.actors.index[actor] for actor in part.actors]
        return part_rows(part.count, part.keys, part.images, indexes).pairs()

    def _add_entries(self, notes: ReplayNotes, sent: dict[tuple[int, bytes], Entry]) -> None:
        """Add each entry to its note. Of the acknowledged entries only the last one stays."""
        changed: dict[tuple[int, bytes], list[Entry]] = {}
        for (actor, key), entry in sent.items():
            before = notes.get(actor, key)
            if entry not in before:
                entries = sorted([*before, entry])
                settled = sum(seq <= notes.acknowledged.get(actor, 0) for seq, _, _ in entries)
                kept = changed[actor, key] = entries[max(settled - 1, 0) :]
                if actor == self._core.own_actor:
                    self._entries[actor] += len(kept) - len(before)
                    if len(kept) >= NOTE_ENTRIES_MAX or self._entries[actor] >= ACTOR_ENTRIES_MAX:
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
        durable = self._catalog.expand(held.name, durable, ids.values())
        for actor, id in ids.items():
            if durable.get(id, 0) > notes.acknowledged.get(actor, 0):
                notes.acknowledged[actor] = durable[id]
            if actor != core.own_actor and notes.acknowledged.get(actor, 0) >= held.clock.get(actor, 0):
                notes.remove(actor)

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

    def must_replace(self, held: Bucket, known: Clock, stamp_floor: int) -> bool:
        """Return whether a read-only bucket has another node's unsent write that a collected deletion may beat.

        RULE: only a restamp decides such a write, and this node writes none for others. It takes the server's copy
        instead. `known` is {actor index: seq}. The caller holds the lock.
        """
        if not (held.staged and held.staged.get("read_only")):
            return False
        writes = (row_latest(image) for _, image in held.rows_beyond(known) if image[0] == LATEST)
        writers = {actor for stamp, actor, _, value, _ in writes if value is not None and stamp <= stamp_floor}
        # An actor without a name is likely a server's. If it is this node's, the rescue file gets its writes.
        return any(self._identity.node_of(self._core.actors.ids[actor]) != self._core.node for actor in writers)

    def forget(self, bucket: str) -> None:
        """Remove the notes of a bucket that has been dropped."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            self.notes(bucket).clear()
            del self._notes[bucket]
            self._waiting.pop(bucket, None)

    def rescue_files(self) -> int:
        """Return the number of rescue files, which the servers show to their operators."""
        with suppress(OSError):  # out of file descriptors, for example; the last count stands
            self._rescue_files = len(rescue_names(self._core.disk.list()))
        return self._rescue_files

    def notes(self, bucket: str) -> ReplayNotes:
        """Return a bucket's notes. The caller holds the lock."""
        if bucket not in self._notes:
            self._notes[bucket] = ReplayNotes(self._core, self._catalog, bucket)
        return self._notes[bucket]

    def is_own(self, actor: int) -> bool:
        """Return whether an actor index may be this node's. A restored store does not know the names of its actors."""
        return self._identity.node_of(self._core.actors.ids[actor]) in (None, self._core.node)
