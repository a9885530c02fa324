"""Pulls in progress: outbound ones with credit-based flow control, and inbound ones (one per bucket) with timeouts.

`replica.Replica` decides what a transfer may do. This module tracks what is in flight and what to abort.

A delta too large to read at once is served as a snapshot transfer (a scan). Its rows are read from durable state in key
order, chunk by chunk, and staged on the receiver's disk. It can resume at (last key, T0) from any member whose durable
vector covers T0, and a delta from T0 completes it. A smaller delta cannot resume. After it has been cut, a snapshot
replaces it if the peer has nothing, or once the cuts have wasted as many rows as the bucket has. A peer that
has nothing of a large bucket gets a snapshot at once, so that both nodes and the link work at the same time.

The data in flight to one peer, pushes included, is kept far below the queue size at which the transport closes a link.
A node never pulls more buckets from one peer than a peer serves concurrently. A transfer of at least `BULK` bytes keeps
its slot until the last chunk is acknowledged. A smaller one ends for the sender when that chunk is sent.

A delta stays in memory from its first chunk to its last, so peers with the same version vector share it. Above
`served_bytes_max`, pulls of more than one chunk wait in arrival order until others finish. A peer gets more memory only
while it leaves as much free as it uses, because its link may be slow.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import msgspec

from crdtsync.clocks.vector import covers
from crdtsync.errors import BadTransfer, PeerFault
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.messages import Abort, Clock, Credit, Part, Pull
from crdtsync.replication.peers import BULK, Link, Peer
from crdtsync.replication.replica import Incoming, OutgoingDelta, OutgoingSnapshot
from crdtsync.replication.sync.delta_cache import DeltaRead
from crdtsync.replication.sync.fragments import FragmentBuffer, fragment_bytes_max, is_fragment
from crdtsync.rows.packed import NO_ROWS

HOLD_AFTER_FAILURE = 0.2  # seconds before a bucket is pulled again from a peer after a failure
UNSURE = 5.0  # seconds for which a peer that missed other nodes' pushes also gets their events from this node
SLICE_PAUSE = 0.0002  # seconds between time slices of serving, to let other threads run
SLICE_DELAY_MAX = 0.005  # maximum seconds that a time slice is delayed in favour of pushes
# Once send_queue_bytes_max / IN_FLIGHT_DIVISOR bytes are in flight to a peer, only small pushes follow. By default that
# equals credit_parts chunks of one transfer. On a slow link, heartbeats and requests queue behind this data.
IN_FLIGHT_DIVISOR = 32
# A sender is silent while it reads a delta. A requester that gave up before a busy sender was done would ask for a
# larger delta each time, and never catch up. No rate holds for an overloaded sender, so each timeout lowers it.
READ_EVENTS_PER_SECOND, READ_SECONDS_MAX, READ_BACKOFF = 5000, 300, 4
SNAPSHOT_ROWS = 50_000  # rows in the table above which a peer with no events gets a snapshot, whatever their size
STAGED_OVER = 4  # multiple of transfer_bytes_max above which an incoming delta is rejected as invalid
STAGED_BYTES_MAX = 256 * 1024 * 1024  # of partly received deltas; beyond it, all but one are asked for again


class ServedPull:
    """A peer's pull that this node is serving: it is being read, or sent as credit allows."""

    def __init__(self, link: Link, peer: Peer, pull: Pull, shared: Clock, window: int, now: float) -> None:
        """`shared` is the part of the local version vector that the peer also holds."""
        self.link, self.peer, self.bucket, self.transfer = link, peer, pull.bucket, pull.transfer
        self.scan_clock = pull.scan_clock  # T0 of the snapshot that the peer has staged or is resuming
        # A peer that has nothing, or only a staged snapshot, need not wait for memory. A snapshot or a catch-up round
        # sends it no more rows than it lacks, and both are streamed from disk.
        self.needs_room = bool(shared) and not pull.scan_clock
        self.packed = pull.packed and not peer.lacks  # the rows for a peer with fewer features are checked one by one
        self.reading: DeltaRead | None = None  # the delta, held until its last chunk is sent
        self.source: OutgoingDelta | OutgoingSnapshot | None = None  # set once the transfer is open
        self.allowed = window  # chunks below this number may be sent
        self.under_way: dict[int, int] = {}  # number of an unacknowledged chunk -> bytes of its rows
        self.rows = self.bytes = 0  # in all chunks sent
        self.fragments = FragmentBuffer()  # reassembles sent fragments, to check them for a peer with fewer features
        self.moved_at = now

    @property
    def parts(self) -> int:
        """The number of chunks sent."""
        return 0 if self.source is None else self.source.number

    @property
    def done(self) -> bool:
        """Whether every chunk has been sent."""
        return self.source is not None and self.source.done

    @property
    def waits(self) -> bool:
        """Whether the read is deferred until memory is available."""
        return self.source is None and self.reading is not None and self.reading.waits

    def has_work(self) -> bool:
        """Return whether the transfer has something to read, or credit to send a chunk."""
        return self.source is None or (self.parts < self.allowed and not self.done)


class RequestedPull:
    """A pull that this node has requested."""

    def __init__(self, link: Link, peer: Peer, pull: Pull, incoming: Incoming, now: float) -> None:
        self.link, self.peer, self.pull, self.incoming = link, peer, pull, incoming
        self.expected = 0  # number of the next chunk
        self.ahead: dict[int, Part] = {}  # chunks that arrived out of order, within the window
        self.heard = peer.announce_seq  # the sender's latest heartbeat when the pull began
        self.scan = False  # whether the sender replied with a snapshot
        self.began = now
        lacking = sum(max(seq - pull.clock.get(actor, 0), 0) for actor, seq in peer.clock.get(pull.bucket, {}).items())
        lacking *= READ_BACKOFF ** peer.unanswered_pulls.get(pull.bucket, 0)
        self.read_seconds = min(lacking // READ_EVENTS_PER_SECOND, READ_SECONDS_MAX)  # allowed for the first chunk
        self.moved_at = now + self.read_seconds

    @property
    def in_memory(self) -> int:
        """The bytes of rows held in memory. Complete snapshot chunks are on disk and do not count."""
        return self.incoming.fragments.bytes if self.scan else self.incoming.bytes


class Transfers:
    """Both ends of every pull: requesting and serving."""

    def __init__(
        self,
        ctx: Context,
        compatibility: Compatibility,
        *,
        install: Callable[[Part, RequestedPull], str],
        on_applied: Callable[[RequestedPull, Part], None],
        on_failed: Callable[[RequestedPull, str], None],
    ) -> None:
        """The callbacks concern this node's own pulls.

        - `install` stages or applies one chunk of a delta and returns the verdict.
        - `on_applied`: a pull has been applied; the second argument is its last chunk.
        - `on_failed`: a pull has failed; the second argument is the abort code.
        """
        self.ctx, self.compatibility = ctx, compatibility
        self.install, self.on_applied, self.on_failed = install, on_applied, on_failed
        self.served: dict[tuple[int, int], ServedPull] = {}  # by (link, transfer id)
        self.asked: dict[str, RequestedPull] = {}  # by bucket
        self.taken = 0  # total of received chunks that made progress, and of the steps of large ones on slow links
        self._is_failing = False  # this node has aborted a pull, and taken no new chunk since
        self._furthest: dict[str, int] = {}  # bucket -> the last chunk number that counted as progress
        self._slice_at = ctx.now  # time of the next slice of serving
        self.joining = False  # whether pulls are part of a bootstrap: from the sponsor only, straight to the row table

    def begin_bootstrap(self) -> None:
        """Treat the pulls from now on as those of a node that is joining or resyncing."""
        self.joining = True

    def end_bootstrap(self) -> None:
        """Treat the pulls from now on as ordinary anti-entropy."""
        self.joining = False

    # -- requesting
    def pull(self, bucket: str, peer: Peer) -> bool:
        """Request from `peer` everything that this node lacks. Return False if that is not possible now."""
        ctx, store = self.ctx, self.ctx.store
        if bucket in self.asked or peer.link is None or not peer.announced or peer.hold.get(bucket, 0.0) > ctx.now:
            return False
        if bucket not in store.buckets.names() and len(store.buckets.names()) >= store.buckets.names_max():
            ctx.counters["too_many_buckets"] += 1
            peer.hold[bucket] = ctx.now + ctx.settings.reconnect_max
            return False
        if not store.applier.has_room() or (self.asked and self.staged_bytes() >= STAGED_BYTES_MAX):
            ctx.counters["pulls_held_back"] += 1
            peer.hold[bucket] = ctx.now + ctx.jitter(HOLD_AFTER_FAILURE)
            return False
        staging = store.staging.progress(bucket)
        if staging is not None and not ctx.replica.implies(bucket, peer.clock.get(bucket, {}), staging[0]):
            return self._pull_without_scan(bucket, peer, staging[0])
        self._ask(bucket, peer, staging)
        return True

    def staged_bytes(self) -> int:
        """Return the bytes of rows that unfinished pulls hold in memory."""
        return sum(asked.in_memory for asked in self.asked.values())

    def _pull_without_scan(self, bucket: str, peer: Peer, scan_clock: Clock) -> bool:
        """Drop a staged snapshot that `peer` cannot resume and pull again, unless another member can resume it."""
        others = (other for other in self.ctx.holders(bucket) if other is not peer and not self.joining)
        if any(self.ctx.replica.implies(bucket, other.clock.get(bucket, {}), scan_clock) for other in others):
            return False
        self._drop_scan(bucket)
        self._ask(bucket, peer, None)
        return True

    def _drop_scan(self, bucket: str) -> None:
        store = self.ctx.store
        if store.staging.progress(bucket) is not None:
            store.staging.drop(bucket)

    def _ask(self, bucket: str, peer: Peer, staging: tuple[Clock, bytes] | None) -> None:
        ctx = self.ctx
        assert peer.link is not None
        clock, transfer = ctx.replica.clock(bucket), ctx.next_transfer()
        incoming = Incoming(self.joining or not ctx.replica.has_copy(bucket))
        pull = Pull(transfer=transfer, bucket=bucket, clock=clock, packed=True)
        if staging is not None and staging[1]:
            incoming.progress = staging
            pull = msgspec.structs.replace(pull, scan_from=staging[1], scan_clock=staging[0])
        elif staging is not None:
            incoming.scan_clock = staging[0]
            pull = msgspec.structs.replace(pull, clock=staging[0], scan_clock=staging[0])
        self.asked[bucket] = RequestedPull(peer.link, peer, pull, incoming, ctx.now)
        ctx.counters["pulls"] += 1
        ctx.send(peer.link, pull)

    def saturated_peers(self) -> set[str]:
        """Return the peers at their limit of concurrent pulls, which would reject another."""
        counts = Counter(asked.peer.node for asked in self.asked.values())
        return {node for node, count in counts.items() if count >= self.ctx.tuning.transfers_out_max}

    def on_part(self, link: Link, peer: Peer, part: Part) -> None:
        """Handle a chunk of a pull. Chunks that arrive out of order are reordered within the window."""
        asked = self.asked.get(part.bucket)
        if asked is None or asked.link is not link or asked.pull.transfer != part.transfer:
            self.ctx.counters["unknown_transfer"] += 1
            self.ctx.send(link, Abort(transfer=part.transfer, push=False, code="gone"))
            return
        if part.number < asked.expected:
            return
        if part.number > asked.expected + self.ctx.tuning.credit_parts:
            self.abort_pull(asked, "bad")
            raise BadTransfer(f"Chunk {part.number} arrived when chunk {asked.expected} was expected.")
        asked.ahead[part.number] = part
        while self.asked.get(part.bucket) is asked and asked.expected in asked.ahead:
            self._take(asked, asked.ahead.pop(asked.expected))

    def _take(self, asked: RequestedPull, part: Part) -> None:
        if self._exceeds_staging(asked, part):
            self.ctx.counters["transfers_held_back"] += 1
            self.abort_pull(asked, "busy")
            return
        try:
            verdict = self._stage(asked, part)
        except PeerFault:
            self.abort_pull(asked, "bad")
            raise
        asked.expected, asked.moved_at = part.number + 1, self.ctx.now
        asked.peer.unanswered_pulls.pop(part.bucket, None)
        self._note_progress(asked, part, verdict)
        if verdict == verdicts.APPLIED:
            if asked.incoming.bytes >= BULK:
                self._acknowledge(asked, part)
            self._applied(asked, part)
        elif verdict != verdicts.STAGED:
            self.ctx.counters["transfers_" + verdict] += 1
            self.abort_pull(asked, verdict)
        elif asked.scan and part.last:
            self._end_scan(asked)
        else:
            self._acknowledge(asked, part)

    def _note_progress(self, asked: RequestedPull, part: Part, verdict: str) -> None:
        """Count a chunk as progress, unless an earlier failed attempt had already staged it in memory."""
        if verdict == verdicts.STAGED and not asked.scan and part.number <= self._furthest.get(part.bucket, -1):
            return
        if verdict in (verdicts.APPLIED, verdicts.STAGED):
            self.taken, self._is_failing = self.taken + 1, False
            self._furthest[part.bucket] = part.number

    def _acknowledge(self, asked: RequestedPull, part: Part) -> None:
        window = self.ctx.tuning.credit_parts
        self.ctx.send(asked.link, Credit(transfer=part.transfer, push=False, number=part.number, window=window))

    def _exceeds_staging(self, asked: RequestedPull, part: Part) -> bool:
        """Return whether a chunk would exceed `STAGED_BYTES_MAX`. A lone transfer may, or it could never finish."""
        on_disk = part.scan and not is_fragment(part.rows)
        if on_disk or not any(other is not asked and other.in_memory for other in self.asked.values()):
            return False
        return self.staged_bytes() + part.rows.size() > STAGED_BYTES_MAX

    def _stage(self, asked: RequestedPull, part: Part) -> str:
        ctx = self.ctx
        if part.number == 0:
            asked.scan = part.scan
        if part.node != asked.peer.node or part.scan != asked.scan:
            raise BadTransfer("A transfer changes its sender or its kind.")
        if asked.incoming.bytes > STAGED_OVER * ctx.settings.transfer_bytes_max and not part.scan:
            raise BadTransfer(f"A delta of more than {asked.incoming.bytes} bytes is too large.")
        if not part.scan:
            if part.number == 0 and part.base != asked.pull.clock:
                raise BadTransfer("A delta builds on a different version vector than was requested.")
            return self.install(part, asked)
        if part.number == 0 and asked.pull.scan_from is not None and part.scan_clock != asked.pull.scan_clock:
            raise BadTransfer("A snapshot resumed at a different version vector than was requested.")
        if part.base and (asked.pull.scan_from is not None or part.base != asked.pull.scan_clock):
            raise BadTransfer("A catch-up round does not build on the staged snapshot.")
        if part.number == 0:
            asked.peer.holds(part.bucket, part.scan_clock)  # its heartbeats may not have reported this yet
            ctx.counters["scans_followed_up"] += bool(part.base)
        return ctx.replica.receive_scan(part, asked.incoming)

    def _end_scan(self, asked: RequestedPull) -> None:
        """Pull the delta that completes a fully staged snapshot."""
        del self.asked[asked.pull.bucket]
        self._ask(asked.pull.bucket, asked.peer, self.ctx.store.staging.progress(asked.pull.bucket))

    def _applied(self, asked: RequestedPull, part: Part) -> None:
        ctx, bucket = self.ctx, part.bucket
        del self.asked[bucket]
        if asked.heard == asked.peer.announce_seq:  # otherwise it may have reported more since
            asked.peer.clock.pop(bucket, None)  # `target` is authoritative; delayed messages may have overstated it
        asked.peer.holds(bucket, part.target)
        ctx.counters["rows_received"] += ctx.replica.last_applied.rows
        ctx.counters["conflicts"] += ctx.replica.last_applied.conflicts
        self.on_applied(asked, part)

    def abort_pull(self, asked: RequestedPull, code: str, send_abort: bool = True) -> None:
        """Abort a pull without applying any of it. A staged snapshot is kept for resuming, unless it is stale."""
        ctx, bucket = self.ctx, asked.pull.bucket
        if self.asked.get(bucket) is not asked:
            return
        del self.asked[bucket]
        asked.peer.hold[bucket] = ctx.now + ctx.jitter(HOLD_AFTER_FAILURE)
        ctx.counters["pulls_failed"] += 1
        if send_abort:
            self._is_failing = True
            ctx.send(asked.link, Abort(transfer=asked.pull.transfer, push=False, code=code))
        if code in (verdicts.STALE_BASE, verdicts.BELOW_FLOOR, verdicts.OLD_NEWS):
            self._drop_scan(bucket)
        self.on_failed(asked, code)

    # -- serving
    def serve(self, link: Link, peer: Peer, pull: Pull) -> None:
        """Handle a peer's Pull."""
        ctx = self.ctx
        if pull.transfer <= link.pulled.get(pull.bucket, 0):
            # Serving one id twice, from two states, could mix the rows of the first with the vector of the second.
            ctx.counters["pulls_repeated"] += 1
            return
        for key in [k for k, one in self.served.items() if one.link is link and one.bucket == pull.bucket]:
            self._drop(key)  # a new pull replaces the peer's earlier one
        if not ctx.is_active() or not ctx.is_counted(peer.node) or self._at_slot_limit(peer):
            ctx.send(link, Abort(transfer=pull.transfer, push=False, code="busy"))
            return
        if peer.lacks and self.compatibility.withholds(link, peer, pull.bucket, NO_ROWS):
            ctx.send(link, Abort(transfer=pull.transfer, push=False, code="features"))
            return
        if not ctx.is_member(peer.node):
            ctx.persist()  # the joiner rescues only rows that are not durable here
        elif pull.scan_from is None and not pull.scan_clock:  # otherwise `clock` is a snapshot's T0
            self._learn(peer, pull)
        link.pulled[pull.bucket] = pull.transfer
        shared = _meet(pull.clock, ctx.store.buckets.clock(pull.bucket))
        served = ServedPull(link, peer, pull, shared, ctx.tuning.credit_parts, ctx.now)
        if pull.scan_from is not None:
            served.source = ctx.replica.open_scan(
                pull.bucket, pull.scan_from, pull.scan_clock, pull.transfer, served.packed
            )
            if served.source is None:
                ctx.send(link, Abort(transfer=pull.transfer, push=False, code="stale_base"))
                return
        elif not pull.clock and ctx.store.buckets.row_counts(pull.bucket)["rows"] > SNAPSHOT_ROWS:
            served.source = ctx.replica.open_scan(pull.bucket, transfer=pull.transfer, packed=served.packed)
        if served.source is None:
            served.reading = self._reading(pull, served)
        self.served[link.number, pull.transfer] = served
        ctx.counters["pulls_served"] += 1
        if self._may_run(served, self._has_room()):
            self._run_slice(served)

    def _reading(self, pull: Pull, served: ServedPull) -> DeltaRead:
        """Return the read for a pull, sharing an existing one if it gives the same delta."""
        # RULE: never exceed the receiver's limit. It would reject the delta, pull again and get the same one.
        own = self.ctx.settings.transfer_bytes_max
        limit = min(own, served.peer.transfer_bytes_max or own)
        if self._must_resume(served):
            limit = min(limit, self.ctx.settings.part_bytes * self.ctx.tuning.credit_parts)
        readings = (other.reading for other in self.served.values() if other.reading is not None)
        same = (reading for reading in readings if reading.serves(pull.bucket, pull.clock, limit))
        return next(same, None) or DeltaRead(self.ctx.replica, pull.bucket, pull.clock, limit)

    def _must_resume(self, served: ServedPull) -> bool:
        """Return whether earlier cuts call for a transfer that can resume."""
        wasted = served.peer.rows_wasted.get(served.bucket, 0)
        if not wasted or served.scan_clock:
            return False
        return not served.needs_room or wasted >= self.ctx.store.buckets.row_counts(served.bucket)["rows"]

    def served_bytes(self, peer: Peer | None = None) -> int:
        """Return the bytes of rows held in memory for one peer or for all. A shared delta counts once."""
        readings = {served.reading for served in self.served.values() if peer is None or served.peer is peer}
        return sum(reading.bytes for reading in readings if reading)

    def _has_room(self) -> bool:
        """Return whether a large read may begin. Only one runs at a time, as it needs more memory than its result."""
        reads = any(served.reading is not None and served.reading.under_way for served in self.served.values())
        return not reads and self.served_bytes() < self.ctx.settings.served_bytes_max

    def _has_its_share(self, peer: Peer) -> bool:
        """Return whether a peer already uses at least as much of `served_bytes_max` as remains free."""
        return self.served_bytes() + self.served_bytes(peer) >= self.ctx.settings.served_bytes_max

    def _may_run(self, served: ServedPull, room: bool) -> bool:
        """Return whether a transfer may get a time slice. A read in progress always may, because others wait for it."""
        if served.source is None and served.reading is not None and served.reading.under_way:
            return True
        return (not served.waits or self._may_resume(served, room)) and self._may_send(served.peer)

    def _may_resume(self, served: ServedPull, room: bool) -> bool:
        """Return whether a deferred transfer can continue, either in memory or streamed from disk."""
        if served.needs_room:
            return room and not self._has_its_share(served.peer)
        return room or self._has_its_share(served.peer)

    def _at_slot_limit(self, peer: Peer) -> bool:
        """Return whether a peer must retry later: all slots are taken and it has one. A peer with none gets one."""
        taken = len(self.served) >= self.ctx.tuning.transfers_out_max
        return taken and any(served.peer is peer for served in self.served.values())

    def _may_send(self, peer: Peer) -> bool:
        """Return whether a chunk may be sent to a peer: little is in flight to it, or only pushes are.

        Those pushes may be waiting in the peer's reorder buffer for the base that this very transfer brings.
        """
        parts = any(served.under_way for served in self.served.values() if served.peer is peer)
        return not parts or self.bytes_in_flight(peer) < self.bytes_in_flight_max()

    def bytes_in_flight(self, peer: Peer) -> int:
        """Return the unacknowledged bytes of rows sent to a peer, in pushes and pulls."""
        if not self.served:
            return peer.in_flight_bytes
        parts = (size for served in self.served.values() if served.peer is peer for size in served.under_way.values())
        return peer.in_flight_bytes + sum(parts)

    def bytes_in_flight_max(self) -> int:
        """Return the bytes in flight to one peer at which large sends stop."""
        return max(
            self.ctx.settings.send_queue_bytes_max // IN_FLIGHT_DIVISOR, 1
        )  # at least 1, so that something can be sent

    def note_link_progress(self, peer: Peer) -> None:
        """Record progress on a link with bulk data in flight. Call it before removing the acknowledged data."""
        if peer.link is not None and self.bytes_in_flight(peer) >= BULK:
            peer.link.moved_at = self.ctx.now

    def _learn(self, peer: Peer, pull: Pull) -> None:
        """Learn from a pull the peer's actual version vector, and whether other nodes' pushes reach it."""
        bucket = pull.bucket
        peer.holds(bucket, _meet(pull.clock, self.ctx.store.buckets.clock(bucket)))
        if not peer.in_flight.get(bucket) and not covers(pull.clock, peer.believed.get(bucket, {})):
            peer.disbelieve(bucket)
            peer.unsure_until = self.ctx.now + UNSURE

    def _run_slice(self, served: ServedPull) -> None:
        """Run one time slice of a transfer: read more of its delta, or send a chunk.

        A large transfer takes 100 ms or more in total, and slicing lets pushes go out in between.
        """
        key = served.link.number, served.transfer
        self.served[key] = self.served.pop(key)  # move to the back of the queue
        served.moved_at = self.ctx.now
        try:
            if served.source is None:
                served.source = self._opened(served)
            elif served.has_work():
                self._send_chunk(served, served.source)
        except BaseException:
            self._refuse(served, "gone")
            raise
        self._slice_at = self.ctx.now + SLICE_PAUSE

    def _opened(self, served: ServedPull) -> OutgoingDelta | OutgoingSnapshot | None:
        """Continue the read. When it is done, send the first chunk and return the source; until then return None."""
        replica, reading = self.ctx.replica, served.reading
        assert reading is not None
        if not reading.done:
            room = reading.under_way or (self._has_room() and not self._has_its_share(served.peer))
            reading.turn()
            if not reading.done and room:
                return None
            if not reading.done:
                reading.defer()
                if served.needs_room or not self._has_its_share(served.peer):
                    return None
                served.reading = None
        source: OutgoingDelta | OutgoingSnapshot | None = None
        if reading.answer is not None:
            source = replica.outgoing(served.bucket, reading.clock, served.transfer, reading.answer)
        source = source or replica.open_changes(served.bucket, served.scan_clock, served.transfer)
        source = source or replica.open_scan(served.bucket, transfer=served.transfer, packed=served.packed)
        if source is None:
            self._refuse(served, "busy")
        elif self._may_send(served.peer):
            self._send_chunk(served, source)
        return source

    def _send_chunk(self, served: ServedPull, source: OutgoingDelta | OutgoingSnapshot) -> None:
        """Send the next chunk."""
        ctx = self.ctx
        part = source.next_part()
        if served.peer.lacks:
            rows = served.fragments.take(part.rows, fragment_bytes_max(ctx.settings))
            if self.compatibility.withholds(served.link, served.peer, served.bucket, rows):
                self._refuse(served, "features")
                return
        if part.members:
            members = ctx.list_for_link(served.link, part.members, part.members_digest)
            part = msgspec.structs.replace(part, members=members)
        ctx.counters["rows_sent"] += part.rows.count + part.rows.record_rows
        if part.rows.records:
            ctx.counters["rows_sent_packed"] += part.rows.record_rows
        ctx.counters["row_bytes_sent"] += part.rows.size()  # "bytes_sent" is the transport's total
        ctx.send(served.link, part)
        served.under_way[part.number] = part.rows.size()
        served.rows, served.bytes = served.rows + part.rows.count, served.bytes + part.rows.size()
        if source.done:
            served.reading = None
            if served.bytes < BULK:
                self._drop((served.link.number, served.transfer))
            if isinstance(source, OutgoingDelta):
                served.peer.believe(source.bucket, source.target)
                served.peer.paused.pop(source.bucket, None)

    def _refuse(self, served: ServedPull, code: str) -> None:
        """Stop serving a transfer and send Abort, so that the requester can try another peer at once."""
        if self._drop((served.link.number, served.transfer)):
            self.ctx.send(served.link, Abort(transfer=served.transfer, push=False, code=code))

    def _drop(self, key: tuple[int, int]) -> bool:
        """Stop serving a transfer. Return whether it was being served."""
        served = self.served.pop(key, None)
        if served is None:
            return False
        if served.reading is not None and all(one.reading is not served.reading for one in self.served.values()):
            served.reading.defer()  # no other transfer shares the read
        if isinstance(served.source, OutgoingSnapshot):
            served.source.close()
        elif served.parts > self.ctx.tuning.credit_parts and served.under_way and served.bytes >= BULK:
            served.peer.rows_wasted[served.bucket] = served.peer.rows_wasted.get(served.bucket, 0) + served.rows
        elif served.done:
            served.peer.rows_wasted.pop(served.bucket, None)
        return True

    def on_credit(self, link: Link, credit: Credit) -> None:
        """Handle the acknowledgement of chunks up to `credit.number`."""
        served = self.served.get((link.number, credit.transfer))
        if served is None:
            return
        if credit.number >= served.parts:
            raise BadTransfer(f"Credit for chunk {credit.number}, which was not sent.")
        window = min(credit.window, self.ctx.tuning.credit_parts)
        served.allowed = max(served.allowed, credit.number + 1 + window)
        served.moved_at = self.ctx.now
        self.note_link_progress(served.peer)
        served.under_way = {number: size for number, size in served.under_way.items() if number > credit.number}
        if served.done and not served.under_way:
            self._drop((link.number, credit.transfer))

    def on_abort(self, link: Link, abort: Abort) -> None:
        """Handle the peer's Abort of a pull, in either direction."""
        served = self._drop((link.number, abort.transfer))
        for asked in list(self.asked.values()):
            if asked.link is link and asked.pull.transfer == abort.transfer:
                if served:  # nodes started in the same ms can use the same id, so abort both directions
                    self.ctx.send(link, Abort(transfer=abort.transfer, push=False, code="gone"))
                if abort.code == "stale_base" and asked.pull.scan_from is not None:
                    self._drop_scan(asked.pull.bucket)
                self.abort_pull(asked, abort.code, send_abort=False)

    def on_dropped(self, bucket: str) -> None:
        """Abort all transfers of a bucket that has been deleted here."""
        for served in [served for served in self.served.values() if served.bucket == bucket]:
            self._refuse(served, "gone")
        if bucket in self.asked:
            self.abort_pull(self.asked[bucket], "gone")
        self._furthest.pop(bucket, None)

    def serving(self, peer: Peer, bucket: str) -> bool:
        """Return whether a transfer of this bucket is being sent to `peer`."""
        if not self.served:
            return False
        return any(one.peer is peer and one.bucket == bucket and not one.done for one in self.served.values())

    # -- slow links, closed links and timers
    def on_link_moved(self, link: Link) -> None:
        """Extend the deadlines of everything that may be queued behind a large message on this link."""
        link.moved_at = self.ctx.now
        for served in self.served.values():
            if served.link is link and served.done:
                served.moved_at = self.ctx.now
        if not self._is_failing:  # a chunk that is rejected again and again must not keep a caller waiting
            self.taken += 1

    def on_link_lost(self, link: Link, peer: Peer) -> None:
        """Abort all transfers on a closed link."""
        for key in [key for key in self.served if key[0] == link.number]:
            self._drop(key)
        for asked in [asked for asked in self.asked.values() if asked.link is link]:
            self.abort_pull(asked, "link lost", send_abort=False)

    def patience(self) -> float:
        """Return the seconds for which a transfer may stall."""
        return 2 * self.ctx.settings.connect_timeout

    def due(self) -> float:
        if not self.asked and not self.served:
            return NEVER
        moved = [_moved_at(asked) + self.patience() for asked in self.asked.values()]
        patience = min(moved + [self._deadline(served) for served in self.served.values()])
        return min(self._slice_at, patience) if self._next_runnable() is not None else patience

    def _deadline(self, served: ServedPull) -> float:
        """Return a transfer's deadline. One waiting for memory is refused early, so its requester can try elsewhere."""
        return served.moved_at + self.patience() / 2 if served.waits else _moved_at(served) + self.patience()

    def _next_runnable(self) -> ServedPull | None:
        """Return the transfer that gets the next time slice, if any."""
        ready = [served for served in self.served.values() if served.has_work()]
        room = any(served.waits for served in ready) and self._has_room()
        return next((served for served in ready if self._may_run(served, room)), None)

    def tick(self) -> None:
        """Run the next time slice, and abort stalled transfers."""
        if not self.asked and not self.served:
            return
        turn = self._next_runnable() if self._slice_at <= self.ctx.now else None
        if turn is not None and (not self.ctx.effects or self._slice_at + SLICE_DELAY_MAX <= self.ctx.now):
            self._run_slice(turn)
        self._abort_stalled()

    def _abort_stalled(self) -> None:
        now, patience = self.ctx.now, self.patience()  # same sums as in `due`, so they round the same
        for asked in [asked for asked in self.asked.values() if _moved_at(asked) + patience <= now]:
            self.ctx.counters["transfer_timeouts"] += 1
            if not asked.expected and asked.read_seconds < READ_SECONDS_MAX:
                unanswered = asked.peer.unanswered_pulls
                unanswered[asked.pull.bucket] = unanswered.get(asked.pull.bucket, 0) + 1
            self.abort_pull(asked, "gone")
        for served in [served for served in self.served.values() if self._deadline(served) <= now]:
            self.ctx.counters["pulls_put_off" if served.waits else "transfer_timeouts"] += 1
            self._refuse(served, "busy" if served.waits else "gone")


def _moved_at(one: RequestedPull | ServedPull) -> float:
    """Return when a transfer last made progress, or bulk data that it may be queued behind did.

    A transfer that is fully sent waits only for an acknowledgement that may never come, so the link does not count.
    """
    return one.moved_at if isinstance(one, ServedPull) and one.done else max(one.moved_at, one.link.moved_at)


def _meet(x: Clock, y: Clock) -> Clock:
    """Return the pointwise minimum of two vectors, so that events unknown here do not trigger a pull from the peer."""
    return {actor: min(seq, y[actor]) for actor, seq in x.items() if actor in y}
