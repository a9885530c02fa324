"""The safety rules of replication: what a replica may send, must reject, may count as stable and may collect.

`Replica` wraps one store. Each protocol rule is one method, without links, timers or peers, so that tests can run it in
lockstep with the executable model (tests/system/model). `engine.Engine` decides when to call what.

    answering      read the delta for a version vector from one consistent state, in chunks
    push           the same as a single chunk, for the vector that the peer is assumed to have
    receive        stage a chunk; on the last one, apply rows and version vector atomically or reject the delta
    hear           count a member's durable vector for GC, once this replica covers it
    collect        garbage-collect the tombstones that every member is known to have

A bucket with quarantined rows is not replicated: `answering`, `open_scan` and `push` return None for it, and
`receive` rejects it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from crdtsync.clocks.stability import stable
from crdtsync.clocks.vector import covers, join, merged
from crdtsync.config import Config
from crdtsync.errors import BadTransfer, Overloaded
from crdtsync.kernels import rows_pack, rows_unpack
from crdtsync.membership.placement import ABSENT, DROPPING, HELD, Placement, access_of
from crdtsync.membership.records import EVICTED, Holding, MemberRecord, Roster, join_records
from crdtsync.replication.edge.leases import Leases
from crdtsync.replication.messages import Clock, Part
from crdtsync.replication.store_protocol import ApplyResult, Delta, GcResult, ReplicaStore
from crdtsync.replication.sync.fragments import FragmentBuffer, fragment, fragment_bytes_max, is_fragment
from crdtsync.rows.packed import NO_ROWS, PackedRows

# Verdicts of `receive`.
STAGED = "staged"  # accepted; more chunks follow
APPLIED = "applied"  # the rows and the version vector are applied
EARLIER_START = "earlier_start"  # from an earlier incarnation of the sender
STALE_BASE = "stale_base"  # builds on events that this replica lacks: drop it and pull instead
BELOW_FLOOR = "below_floor"  # the sender collected tombstones that this replica never saw: do a full resync
OLD_NEWS = "old_news"  # the sender is behind the local GC horizon: a delayed message, or the sender must resync
DAMAGED = "damaged"  # the bucket has quarantined rows and accepts nothing until they are repaired
EVICTED_SENDER = "evicted"  # from an evicted node, or from before it rejoined
SHORT = "short"  # a snapshot's final delta does not cover all staged rows, which were read later: it is dropped

MORE = b"\0"  # placeholder resume point for catch-up chunks, which are unordered and cannot be resumed
FIRST_ONLY: dict[str, Any] = {"base": {}, "writers": {}}  # fields that are empty after chunk 0


class OutgoingDelta:
    """A delta being sent. It was read from one consistent state, and is handed out chunk by chunk."""

    def __init__(self, first: Part, columns: Iterable[PackedRows], claim: dict[str, Any], settings: Config) -> None:
        self._first, self._settings = first, settings  # `first` has the fields common to all chunks
        self._columns = deque(rows for rows in columns if rows.count) or deque([NO_ROWS])
        self._final_fields = claim  # the fields that only the last chunk carries
        self.bucket, self.target = first.bucket, claim["target"]
        self.number = 0  # of the next chunk
        self.done = False

    def next_part(self, rows_max: int = 0) -> Part:
        """Return the next chunk. Tests pass `rows_max` to split further. Must not be called once `done`."""
        rows = self._columns.popleft()
        if 0 < rows_max < rows.count:
            rows, rest = split_rows(rows, rows_max)
            self._columns.appendleft(rest)
        rows, *more = fragment(rows, self._settings)
        self._columns.extendleft(reversed(more))
        self.done = not self._columns
        fields = (self._final_fields if self.done else {}) | (FIRST_ONLY if self.number else {})
        part = replace(self._first, number=self.number, rows=rows, last=self.done, **fields)
        self.number += 1
        return part


class OutgoingSnapshot:
    """A snapshot being sent: rows in key order, each chunk read from a durable state that covers `scan_clock`."""

    def __init__(self, store: ReplicaStore, first: Part, after: bytes, settings: Config, packed: bool = False) -> None:
        self._store, self._first, self._after, self._settings = store, first, after, settings
        self._packed = packed  # whether chunks may have packed records
        self._read: deque[PackedRows] = deque()  # unsent fragments of the last key range read
        self.bucket, self.target = first.bucket, first.scan_clock
        self.number = 0
        self.done = False

    def close(self) -> None:
        """Release the resources of the transfer."""

    def _read_next(self, part_bytes: int) -> tuple[PackedRows, bytes]:
        """Return the next key range's rows and the resume point, which is b"" at the end."""
        return self._store.deltas.scan(self.bucket, self._after, part_bytes, self._packed)

    def next_part(self, rows_max: int = 0) -> Part:
        """Return the next chunk. After the last one, the receiver pulls a delta from `scan_clock` to finish."""
        if not self._read:
            # A snapshot is split only between objects, so `rows_max` means one object per chunk.
            part_bytes = 1 if rows_max else self._settings.part_bytes
            rows, self._after = self._read_next(part_bytes)
            self._read.extend(fragment(rows, self._settings))
        rows = self._read.popleft()
        resume_at = b"" if self._read else self._after  # sent only with the range's last fragment
        self.done = not self._read and not self._after
        floor = self._store.buckets.floor(
            self.bucket
        )  # read after the rows, so it covers any tombstone missing from them
        fields = {"number": self.number, "last": self.done, "scan_next": resume_at, "floor": floor}
        fields |= FIRST_ONLY if self.number else {}
        self.number += 1
        return replace(self._first, rows=rows, **fields)


class CatchUpRound(OutgoingSnapshot):
    """A catch-up round: the changes since a staged snapshot, when they are too large for the final delta.

    They are staged on top of the snapshot and advance its T0. While the link is faster than the writers, each round is
    shorter than the last. Repeating the snapshot would take equally long every time.
    """

    def __init__(
        self, store: ReplicaStore, first: Part, parts: Generator[PackedRows, None, None], settings: Config
    ) -> None:
        super().__init__(store, first, MORE, settings)
        self._parts, self._ahead = parts, next(parts, None)

    def close(self) -> None:
        self._parts.close()

    def _read_next(self, part_bytes: int) -> tuple[PackedRows, bytes]:
        rows, self._ahead = self._ahead or NO_ROWS, next(self._parts, None)
        return rows, b"" if self._ahead is None else MORE


class Incoming:
    """The staged state of one incoming transfer."""

    def __init__(self, joining: bool = False) -> None:
        self.joining = joining  # during bootstrap, events unknown to the sender are this node's own
        self.rows: list[Any] = []  # results of the store's `stage`, in memory
        self.base: Clock = {}  # the version vector that the transfer builds on, from chunk 0
        self.fragments = FragmentBuffer()  # for a chunk that is too large for one message
        self.bytes = 0
        self.scan_clock: Clock | None = None  # T0 of the snapshot staged on disk, if any
        self.progress: tuple[Clock, bytes] | None = None  # of the staged snapshot that the next chunk continues


class Replica:
    """The protocol rules over one store. Peers' vectors and incarnations are not persisted; heartbeats restore them."""

    def __init__(
        self,
        store: ReplicaStore,
        settings: Config,
        on_forget: Callable[[str, int], None] | None = None,
        on_drops: Callable[[str, int], None] | None = None,
    ) -> None:
        """`on_forget` gets the arguments of every `forget`, and `on_drops` a member's name and its changed `drops`."""
        self.store, self.settings, self._on_forget, self._on_drops = store, settings, on_forget, on_drops
        self.announced: dict[str, dict[str, Clock]] = {}  # bucket -> member -> durable vector, once covered here
        self.frontiers: dict[str, Clock] = {}  # bucket -> stable version vector at the last collection
        self.heard: dict[str, int] = {}  # node -> latest incarnation seen
        self.last_applied = ApplyResult()
        self.leases = Leases(store)
        self.alone: Holding | None = None  # the holding of a store that has no member record
        self._roster, self._placement = Roster({}), Placement({})

    def roster(self) -> Roster:
        """Return the current member list. Any thread may call this."""
        members, roster = self.store.identity.members(), self._roster
        if members is not roster.members:
            roster = self._roster = Roster(members)
        return roster

    def placement(self) -> Placement:
        """Return who holds which bucket. Any thread may call this."""
        members, placement = self.store.identity.members(), self._placement
        if members is not placement.members:
            placement = self._placement = Placement(members)
        return placement

    def holding(self) -> Holding | None:
        """Return this node's holding, or None if it holds every bucket. Any thread may call this."""
        mine = self.store.identity.members().get(self.store.node)
        return self.alone if mine is None else mine.holding

    def access(self, bucket: str) -> str:
        """Return HELD, LOADING, DROPPING or ABSENT. Any thread may call this."""
        return access_of(self.holding(), bucket)

    def has_copy(self, bucket: str) -> bool:
        """Return whether this node replicates a bucket: it has finished loading it, and has not dropped it."""
        return access_of(self.holding(), bucket) in (HELD, DROPPING)

    def copies(self) -> list[str]:
        """Return the sorted local buckets for which `has_copy` is true."""
        names = self.store.buckets.names()
        return names if self.holding() is None else [name for name in names if self.has_copy(name)]

    def counted(self, bucket: str) -> list[str]:
        """Return the sorted members and joiners for which the garbage collection of a bucket waits."""
        placement = self.placement()
        return placement.holders(bucket) if placement.partial else self.roster().counted

    def has(self, bucket: str, vector: Clock) -> bool:
        """Return whether this replica covers a vector, which may still list actors that are retired here."""
        return self.store.buckets.has(bucket, vector)

    def implies(self, bucket: str, vector: Clock, other: Clock, staged: Sequence[Any] = ()) -> bool:
        """Return whether `vector` covers `other`, counting its retired actors. `staged` are the chunks of its delta."""
        return covers(vector, other) or covers(self.store.buckets.expand(bucket, vector, other, staged), other)

    # -- sending
    def serves(self, bucket: str) -> bool:
        """Return whether a bucket may be sent to peers, which needs a complete copy without quarantined rows."""
        return self.has_copy(bucket) and not self.store.buckets.damaged(bucket)

    def answering(self, bucket: str, their_clock: Clock, bytes_max: int) -> Generator[None, None, Delta | None]:
        """Read the delta for `their_clock`, in time slices so that pushes are not delayed. Exhaust or close it.

        Returns None if the delta is too large (use a snapshot) or the bucket is corrupt.
        """
        if not self.serves(bucket):
            return None
        return (yield from self.store.deltas.read_sliced(bucket, their_clock, self.settings.part_bytes, bytes_max))

    def outgoing(self, bucket: str, their_clock: Clock, transfer: int, answer: Delta) -> OutgoingDelta:
        """Wrap a delta that was read for `their_clock` as an outgoing transfer."""
        first = self._part(bucket, transfer, False, dict(their_clock), answer.target)
        leased = {"leased": self.leases.limit(bucket, answer.synced) not in (None, answer.synced)}
        return OutgoingDelta(first, answer.parts, self._final_fields(answer) | leased, self.settings)

    def push(self, bucket: str, believed: Clock, transfer: int = 0, bytes_max: int = 0) -> Part | None:
        """Return the delta for `believed` as a single chunk, or None if it is too large for a push."""
        if not self.serves(bucket):
            return None
        cap = bytes_max or self.settings.part_bytes
        answer = self.store.deltas.read(bucket, believed, self.settings.cluster.part_bytes_max, cap)
        if answer is None or len(answer.parts) > 1:
            return None
        rows = answer.parts[0] if answer.parts else NO_ROWS
        if rows.size() > self.settings.cluster.part_bytes_max:
            return None  # a push has no flow control, so it cannot be fragmented
        return Part(  # without the member list and the durable vector, which heartbeats carry
            transfer=transfer, bucket=bucket, push=True, node=self.store.node, start=self.store.identity.start,
            number=0, base=dict(believed), rows=rows, last=True, target=answer.target, floor=answer.floor,
            stamp_floor=answer.stamp_floor, writers=self._writers(believed, answer.target),
        )  # fmt: skip

    def open_scan(
        self, bucket: str, after: bytes = b"", scan_clock: Clock | None = None, transfer: int = 0, packed: bool = False
    ) -> OutgoingSnapshot | None:
        """Open a snapshot from `after`. Return None if the bucket is corrupt or `scan_clock` is not durable."""
        with self.store.lock:
            synced = self.store.buckets.synced_clock(bucket)
            if not self.serves(bucket) or (scan_clock is not None and not self.implies(bucket, synced, scan_clock)):
                return None
            start = synced if scan_clock is None else scan_clock
            first = self._part(bucket, transfer, False, {}, start, scan=True, scan_clock=dict(start))
            return OutgoingSnapshot(self.store, first, after, self.settings, packed)

    def open_changes(self, bucket: str, scan_clock: Clock, transfer: int = 0) -> CatchUpRound | None:
        """Open a catch-up round for a staged snapshot. Return None if this replica does not cover `scan_clock`."""
        if not self.serves(bucket) or not scan_clock or not self.has(bucket, scan_clock):
            return None
        clock, parts = self.store.deltas.stream(bucket, scan_clock, self.settings.part_bytes)
        first = self._part(bucket, transfer, False, scan_clock, clock, scan=True, scan_clock=clock)
        return CatchUpRound(self.store, first, parts, self.settings)

    def _part(self, bucket: str, transfer: int, push: bool, base: Clock, reaches: Clock, **fields: Any) -> Part:
        """Return chunk 0, without rows, of a transfer from `base` to `reaches`. It names the writers of new actors."""
        store = self.store
        return Part(
            transfer=transfer, bucket=bucket, push=push, node=store.node, start=store.identity.start, number=0,
            base=base, rows=NO_ROWS, last=False, writers=self._writers(base, reaches), **fields,
        )  # fmt: skip

    def _writers(self, base: Clock, reaches: Clock) -> dict[int, str]:
        """Return the known nodes of the actors that are in `reaches` but not in `base`."""
        new = reaches.keys() - base.keys()
        return {actor: node for actor in new if (node := self.store.identity.node_of(actor))} if new else {}

    def _final_fields(self, answer: Delta) -> dict[str, Any]:
        roster = self.roster()
        return {
            "target": answer.target,
            "floor": answer.floor,
            "stamp_floor": answer.stamp_floor,
            "synced": answer.synced,
            "members": roster.records,
            "members_digest": roster.digest,
        }

    # -- receiving
    def later_start(self, node: str, start: int) -> bool:
        """Record incarnation `start` of `node`. Return False if a later one has already been seen."""
        if start < self.heard.get(node, 0):
            return False
        self.heard[node] = start
        return True

    def receive(self, part: Part, staged: Incoming) -> str:
        """Stage a chunk of a delta and return a verdict. The last chunk applies or rejects the entire delta.

        Raises BadTransfer if rows or vectors are malformed. No rows change unless the verdict is APPLIED.
        """
        if not self.later_start(part.node, part.start):
            return EARLIER_START
        self._stage(part, staged)
        return self.apply(part, staged) if part.last else STAGED

    def receive_next(self, part: Part) -> bool:
        """Apply a member's push to a bucket that has a copy here, if the push only continues what the bucket has.

        This is a fast path for pushes that `receive` would apply. After False, nothing has changed.
        """
        store, bucket = self.store, part.bucket
        if part.writers or part.members or not part.rows.count or self.heard.get(part.node) != part.start:
            return False
        with store.lock:
            if store.replay.hand_backs.excludes(bucket, part.target, part.floor):
                return False
            applied = store.applier.apply_next(bucket, part.rows, part.base, part.target, part.floor, part.stamp_floor)
        if applied is not None:
            self.last_applied = applied
        return applied is not None

    def _begin(self, part: Part, staged: Incoming) -> None:
        """Keep the fields that only chunk 0 carries."""
        if part.number == 0:
            staged.base = part.base
            if part.writers:
                self.store.identity.name_actors(part.writers)

    def _stage(self, part: Part, staged: Incoming) -> None:
        self._begin(part, staged)
        rows = part.rows if part.push and part.last and not part.number else self._reassemble(part, staged)
        if rows.count:
            staged.rows.append(self._checked(part.bucket, rows))

    def _reassemble(self, part: Part, staged: Incoming) -> PackedRows:
        """Return the rows that this chunk completes, reassembling fragments."""
        staged.bytes += part.rows.size()
        return staged.fragments.take(part.rows, fragment_bytes_max(self.settings))

    def _checked(self, bucket: str, rows: PackedRows) -> Any:
        """Decode and validate rows. Raises BadTransfer, or Overloaded while the store waits for a checkpoint.

        Local writers block in that case. The engine must stay responsive, so it reports "busy" instead.
        """
        if not self.store.applier.has_room():
            raise Overloaded("Too much data is waiting for a checkpoint. Transfers resume once it is written.")
        return self.store.applier.decode(bucket, rows)

    def clock(self, bucket: str) -> Clock:
        """Return a bucket's effective version vector, which is empty if the bucket is marked for replacement."""
        return {} if self.store.resync.is_pending(bucket) else self.store.buckets.clock(bucket)

    def takes(self, bucket: str) -> bool:
        """Return whether a bucket accepts transfers. A corrupt one does only if it is marked for replacement."""
        intact = not self.store.buckets.damaged(bucket) or self.store.resync.is_pending(bucket)
        return intact and self.access(bucket) != ABSENT

    def apply(self, part: Part, staged: Incoming) -> str:
        """Apply a completely staged delta and return the verdict. `part` is its last chunk."""
        with self.store.lock:
            verdict = self.check_delta(part, staged) if self.takes(part.bucket) else DAMAGED
            at_once = staged.scan_clock is None and not self.store.resync.is_pending(part.bucket)
            if verdict != APPLIED or at_once:
                return verdict if verdict != APPLIED else self._install(part, staged)
        # Installing a snapshot is slow, so the lock is released. Local writes only advance the version vector, which
        # keeps the verdict valid.
        return self._install(part, staged)

    def check_delta(self, part: Part, staged: Incoming) -> str:
        """Return APPLIED if the delta may be applied now, else the reason. Raises BadTransfer for too many actors."""
        if self._from_evicted(part.node, part.members):
            return EVICTED_SENDER
        bucket, clock = part.bucket, self.clock(part.bucket)
        most = self.settings.actors_per_part_max
        if len(clock) + len(part.target) > most and len(clock.keys() | part.target.keys()) > most:
            raise BadTransfer(f"The delta would raise the number of actors above {most}, the limit for a message.")
        held = clock
        if staged.scan_clock is not None:
            if self.store.staging.progress(part.bucket) != (staged.scan_clock, b""):
                return STALE_BASE  # the snapshot that this delta would complete has been dropped
            # RULE: the final delta of a snapshot must bring everything since T0, even events held here. Otherwise a
            # counter that was reset and collected here meanwhile would return from the snapshot with its old value.
            held = staged.scan_clock
        if not self.implies(bucket, held, staged.base):
            return STALE_BASE
        below = bool(clock and part.floor) and not self.has(bucket, part.floor)
        ahead = bool(clock) and not self.implies(bucket, part.target, self.store.buckets.floor(bucket), staged.rows)
        if clock and not self.settings.is_edge:  # a server reports a hand-back to its edge nodes as a GC horizon
            hand_backs, has_new_actor = self.store.replay.hand_backs, not part.target.keys() <= clock.keys()
            below = below or (has_new_actor and hand_backs.is_missed(bucket, staged.rows))
            ahead = ahead or hand_backs.excludes(bucket, part.target, part.floor, staged.rows)
        # RULE: a bucket that was created again while its last holder was away has no row that the holder deleted
        may_be_separate = staged.joining or (below and not ahead and self.placement().partial)
        if not clock or (may_be_separate and self._shares_no_actor(clock, part, staged)):
            # RULE: rows staged before a deletion are invalid once its tombstone has been collected
            return APPLIED if staged.scan_clock is None or self.implies(bucket, held, part.floor) else STALE_BASE
        if ahead:
            # RULE: if two nodes are each behind the other's GC horizon, the one with the higher name resyncs
            return BELOW_FLOOR if below and self.store.node > part.node else OLD_NEWS
        return BELOW_FLOOR if below else APPLIED

    def _shares_no_actor(self, clock: Clock, part: Part, staged: Incoming) -> bool:
        """Return whether the local copy and the sender's share no actor, so that no rows have passed between them."""
        theirs = self.store.buckets.expand(part.bucket, part.target | part.floor | part.scan_clock, clock, staged.rows)
        return not any(actor in theirs for actor in clock)

    def _install(self, part: Part, staged: Incoming) -> str:
        store, bucket, claim = self.store, part.bucket, (part.target, part.floor, part.stamp_floor)
        try:
            if store.resync.is_pending(bucket):
                self.last_applied = store.installer.replace(bucket, staged.rows, *claim, part.synced)
                # RULE: a peer's vector counts only while it is covered here, and the new local vector may be lower
                self.announced.pop(bucket, None)
            elif staged.scan_clock is None:
                self.last_applied = store.applier.apply(bucket, staged.rows, *claim)
            else:
                self.last_applied = store.installer.finish(bucket, staged.rows, *claim)
        except BadTransfer:
            if staged.scan_clock is None:
                raise
            return SHORT
        return APPLIED

    def receive_repair(self, keys: PackedRows, rows: PackedRows, part: Part, staged: Incoming) -> str:
        """Handle the last chunk of a repair's pull: repair the corrupt rows and apply the delta atomically.

        `rows` are the same member's current rows for `keys`. They may contain events beyond the local version vector,
        which the vector in `part` then covers.
        """
        if not self.later_start(part.node, part.start):
            return EARLIER_START
        self._stage(part, staged)
        with self.store.lock:
            verdict = self.check_delta(part, staged)
            if verdict != APPLIED:
                return verdict
            self.store.repair.apply(part.bucket, keys, rows)
            return self._install(part, staged)

    def receive_scan(self, part: Part, staged: Incoming) -> str:
        """Stage a snapshot chunk on disk. After the last one, the caller pulls a delta from `scan_clock`."""
        if not self.later_start(part.node, part.start):
            return EARLIER_START
        if not self.takes(part.bucket):
            return DAMAGED
        self._begin(part, staged)
        clock, since = self.clock(part.bucket), staged.base
        t0, resume = (since, b"") if since else (part.scan_clock, part.scan_next)
        behind = clock and not self.has(part.bucket, part.floor)
        if behind and not (staged.joining and self._shares_no_actor(clock, part, staged)):
            return BELOW_FLOOR
        # If the sender has collected beyond T0, a deleted row is missing without any delta reporting its deletion.
        if not self.implies(part.bucket, join(clock, t0), part.floor):
            return STALE_BASE
        if since and self.store.staging.progress(part.bucket) != (since, b""):
            return STALE_BASE  # the snapshot that these changes build on has been dropped
        if staged.progress is not None and self.store.staging.progress(part.bucket) != staged.progress:
            return STALE_BASE  # the earlier chunks have been dropped, for example to install an edge node's delta
        rows = self._reassemble(part, staged)
        if not is_fragment(part.rows):
            checked = self._checked(part.bucket, rows) if rows.count or rows.records or rows.record_rows else None
            self.store.staging.add(part.bucket, t0, checked, resume, part.floor)
            if since and part.last:
                self.store.staging.advance(part.bucket, part.scan_clock)
            staged.scan_clock, staged.progress = part.scan_clock, self.store.staging.progress(part.bucket)
        return STAGED

    # -- stability and garbage collection
    def hear(
        self, bucket: str, node: str, synced: Clock, members: Iterable[MemberRecord] = (), leased: Clock | None = None
    ) -> bool:
        """Count the durable vector of `node` for GC if the local vector covers it, and return whether it counts.

        Once it is covered, no concurrent event of that node can still arrive. The node's member list is merged first,
        so a replica that counts the vector also waits for every joiner that the node has admitted. If the node has
        edge nodes, only `leased` counts, which they have too; `synced` includes their concurrent events.
        """
        records = tuple(members)
        self.merge_members(records)
        known = self.store.identity.members().get(node)
        if known is not None and any(record.node == node and record.drops != known.drops for record in records):
            return False  # RULE: vectors from before a drop never count; the bucket may have come back with less
        if self._from_evicted(node, records) or not self.has(bucket, synced):
            return False
        clocks = self.announced.setdefault(bucket, {})
        clocks[node] = merged(clocks.get(node, {}), synced if leased is None else leased)
        return True

    def _from_evicted(self, node: str, theirs: Iterable[MemberRecord]) -> bool:
        """Return whether `node`, at the epoch in its own list `theirs`, was evicted or has rejoined since."""
        mine = self.store.identity.members().get(node)
        if mine is None:
            return False
        epoch = mine.epoch
        for record in theirs:
            if record.node == node:
                epoch = record.epoch
                break
        return epoch < mine.epoch or (epoch == mine.epoch and mine.state == EVICTED)

    def merge_members(self, records: Iterable[MemberRecord]) -> list[MemberRecord]:
        """Merge member records and return those that changed. A rejoined node's earlier vectors are dropped."""
        mine = self.store.identity.members()
        joined = (join_records(mine.get(record.node), record) for record in records)
        news = [record for record in joined if record is not mine.get(record.node)]
        for record in news:
            if record.node in mine and mine[record.node].epoch < record.epoch:
                self.forget(record.node, record.epoch)
            elif record.node in mine and mine[record.node].drops != record.drops:
                self.forget(record.node)
            if self._on_drops is not None and record.drops != mine.get(record.node, record).drops:
                self._on_drops(record.node, record.drops)
        if news:
            self.store.identity.put_members(news)
        return news

    def forget(self, node: str, epoch: int = 0) -> None:
        """Drop a node's reported vectors, because it may return with less. `epoch` is its new epoch, if known."""
        for clocks in self.announced.values():
            clocks.pop(node, None)
        if self._on_forget is not None:
            self._on_forget(node, epoch)

    def stable(self, bucket: str) -> Clock:
        """Return the stable version vector: what every member and joiner is known to have on disk."""
        store, announced = self.store, self.announced.get(bucket, {})
        names = {*self.counted(bucket), store.node}
        synced = store.buckets.synced_clock(bucket)
        leased = self.leases.limit(bucket, synced)
        own = synced if leased is None else leased
        return stable([own if name == store.node else announced.get(name, {}) for name in names], synced)

    def collect(self, bucket: str, now_stamp: int) -> GcResult:
        """Collect causally stable tombstones. A deleted register also waits until `now_stamp` passes its stamp."""
        with self.store.lock:
            frontier = self.frontiers[bucket] = self.stable(bucket)
            return self.store.gc.collect(bucket, frontier, now_stamp)


def split_rows(rows: PackedRows, count: int) -> tuple[PackedRows, PackedRows]:
    """Split rows into the first `count` and the rest, both with the same actor table."""
    plain = rows_unpack(rows.count, rows.keys, rows.images, len(rows.actors))
    same = {position: position for position in range(len(rows.actors))}
    halves = []
    for half in (plain[:count], plain[count:]):
        keys, images = rows_pack(half, same)
        halves.append(PackedRows(actors=rows.actors, count=len(half), keys=keys, images=images))
    return halves[0], halves[1]
