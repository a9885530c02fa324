"""Transfers under way: served ones with credits, asked-for ones with time-outs, one inbound per bucket at a time.

The rules of what a transfer may do are `replica.Replica`'s.  Here: who is asked, what is in flight, what is given up.
A difference too large to be read at once is served as a scan (a long transfer): rows in key order from durable state,
each part on its own, staged on the receiver's disk, resumable at (last key, T0) with any member whose disk covers T0,
and ended by a plain transfer from T0.

What is on its way to one peer, pushes and parts together, is bounded far below what the transport queues before it cuts
a link; nobody asks one peer for more buckets than it serves at a time.  A transfer of BULK is confirmed to its end, and
counts as served until then; a smaller one is over for its sender with the last part.

What is served is in memory from the first part to the last.  So those who lack the same share it, and beyond
`served_bytes_max` who lacks more than a part waits, first come, first served, until others have been sent theirs.
Each leaves as much room as it takes, since its link may be slow.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import msgspec

from crdtsync.clocks.vector import covers
from crdtsync.errors import BadTransfer, PeerFault
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.context import NEVER, Core
from crdtsync.replication.messages import Abort, Clock, Credit, Part, Pull
from crdtsync.replication.peers import BULK, Link, Peer
from crdtsync.replication.replica import Incoming, Outgoing, Scan
from crdtsync.replication.sync.delta_cache import Reading
from crdtsync.replication.sync.fragments import Pieces, is_piece, pieces_bytes_max
from crdtsync.rows.packed import NO_ROWS

HOLD_AFTER_FAILURE = 0.2  # s that a peer is not asked again for a bucket after a transfer from it failed
UNSURE = 5.0  # s during which a peer that lacked what others should have pushed to it gets their events from here, too
TURN_PAUSE = 0.0002  # s between two turns of serving, in which other threads run
TURN_LATE = 0.005  # s that a turn is put off at most while there is something to push
# This part of send_queue_bytes_max may be on its way to one peer; then only small pushes follow.  By default as much as
# credit_parts of one transfer: on a slow link gRPC's probes wait behind it, and a late answer ends the link.
UNDER_WAY = 32
STAGED_OVER = 4  # times transfer_bytes_max that a sender may send before it is taken for mad


class Served:
    """A transfer that a peer has asked for: being opened, or sent as far as there is credit for."""

    def __init__(self, link: Link, peer: Peer, pull: Pull, shared: Clock, window: int, now: float) -> None:
        """`shared` is what the peer holds of what we hold."""
        self.link, self.peer, self.bucket, self.transfer = link, peer, pull.bucket, pull.transfer
        self.scan_clock = pull.scan_clock  # of a scan that the peer has staged whole, or that goes on
        # Not who lacks all that we hold, or has nothing but a scan.  A scan brings the one no more rows than it lacks,
        # and what has changed since its own the other: both are sent from the disk.
        self.needs_room = bool(shared) and not pull.scan_clock
        self.reading: Reading | None = None  # of what is sent, until the last part
        self.source: Outgoing | Scan | None = None  # once it is open
        self.allowed = window  # parts below this number may be sent
        self.under_way: dict[int, int] = {}  # part that was sent and not confirmed -> bytes of its rows
        self.bytes = 0  # of rows, in all parts sent
        self.pieces = Pieces()  # for a peer with fewer features: sent, and to be checked once their rows are complete
        self.moved_at = now

    @property
    def parts(self) -> int:
        """How many have been sent."""
        return 0 if self.source is None else self.source.number

    @property
    def done(self) -> bool:
        """Whether all of it has been sent."""
        return self.source is not None and self.source.done

    @property
    def waits(self) -> bool:
        """Whether it has been put off until there is room in memory for what there is to be read."""
        return self.source is None and self.reading is not None and self.reading.waits

    def has_turn(self) -> bool:
        """Whether something can be done for it now."""
        return self.source is None or (self.parts < self.allowed and not self.done)


class Asked:
    """A transfer that we have asked for."""

    def __init__(self, link: Link, peer: Peer, pull: Pull, incoming: Incoming, now: float) -> None:
        self.link, self.peer, self.pull, self.incoming = link, peer, pull, incoming
        self.expected = 0  # number of the next part
        self.ahead: dict[int, Part] = {}  # parts that overtook others, within the window
        self.heard = peer.announce_seq  # what the sender had announced last
        self.scan = False  # the sender has answered with a scan
        self.moved_at = self.began = now

    @property
    def in_memory(self) -> int:
        """Bytes of rows that it keeps in memory; whole parts of scans are on the disk."""
        return self.incoming.pieces.bytes if self.scan else self.incoming.bytes


class Transfers:
    """Both ends of every pull.  `on_applied` and `on_failed` are told how ours went."""

    def __init__(
        self,
        core: Core,
        compatibility: Compatibility,
        *,
        install: Callable[[Part, Asked], str],
        on_applied: Callable[[Asked, Part], None],
        on_failed: Callable[[Asked, str], None],
    ) -> None:
        """The callbacks concern this node's own pulls.

        - `install` stages or applies one chunk of a delta and returns the verdict.
        - `on_applied`: a pull has been applied; the second argument is its last chunk.
        - `on_failed`: a pull has failed; the second argument is the abort code.
        """
        self.core, self.compatibility = core, compatibility
        self.install, self.on_applied, self.on_failed = install, on_applied, on_failed
        self.served: dict[tuple[int, int], Served] = {}  # (link, id)
        self.asked: dict[str, Asked] = {}  # bucket
        self.taken = 0  # parts of them that brought something further, since the start
        self._furthest: dict[str, int] = {}  # bucket -> number of the last part that any plain transfer of it got to
        self._turn_at = core.now  # when something is next done for one of `served`
        self.joining = False  # the pulls of a node that gets in: from its sponsor alone, and straight to the table

    def begin_bootstrap(self) -> None:
        """Treat the pulls from now on as those of a node that is joining or resyncing."""
        self.joining = True

    def end_bootstrap(self) -> None:
        """Treat the pulls from now on as ordinary anti-entropy."""
        self.joining = False

    # -- asking
    def pull(self, bucket: str, peer: Peer) -> bool:
        """Ask `peer` for everything beyond what is held; False when that makes no sense now."""
        core, store = self.core, self.core.store
        if bucket in self.asked or peer.link is None or not peer.announced or peer.hold.get(bucket, 0.0) > core.now:
            return False
        if bucket not in store.buckets() and len(store.buckets()) >= core.settings.buckets_max:
            core.counters["too_many_buckets"] += 1
            peer.hold[bucket] = core.now + core.settings.reconnect_max
            return False
        if not store.has_room() or (self.asked and self.staged_bytes() >= core.settings.staged_bytes_max):
            core.counters["pulls_held_back"] += 1
            peer.hold[bucket] = core.now + core.jitter(HOLD_AFTER_FAILURE)
            return False
        staging = store.staging(bucket)
        if staging is not None and not covers(peer.clock.get(bucket, {}), staging[0]):
            return self._pull_afresh(bucket, peer, staging[0])
        self._ask(bucket, peer, staging)
        return True

    def staged_bytes(self) -> int:
        """Bytes of rows that unfinished transfers keep in memory."""
        return sum(asked.in_memory for asked in self.asked.values())

    def _pull_afresh(self, bucket: str, peer: Peer, scan_clock: Clock) -> bool:
        """A scan is staged that this peer cannot go on with; give it up only when nobody in reach can."""
        others = (other for other in self.core.partners() if other is not peer and not self.joining)
        if any(covers(other.clock.get(bucket, {}), scan_clock) for other in others):
            return False
        self._drop_scan(bucket)
        self._ask(bucket, peer, None)
        return True

    def _drop_scan(self, bucket: str) -> None:
        store = self.core.store
        if store.staging(bucket) is not None:
            store.drop_scan(bucket)

    def _ask(self, bucket: str, peer: Peer, staging: tuple[Clock, bytes] | None) -> None:
        core = self.core
        assert peer.link is not None
        clock, transfer = core.replica.clock(bucket), core.next_transfer()
        incoming = Incoming(self.joining)
        pull = Pull(transfer=transfer, bucket=bucket, clock=clock)
        if staging is not None and staging[1]:
            pull = Pull(transfer=transfer, bucket=bucket, clock=clock, scan_from=staging[1], scan_clock=staging[0])
        elif staging is not None:
            incoming.scan_clock = staging[0]
            pull = Pull(transfer=transfer, bucket=bucket, clock=staging[0], scan_clock=staging[0])
        self.asked[bucket] = Asked(peer.link, peer, pull, incoming, core.now)
        core.counters["pulls"] += 1
        core.send(peer.link, pull)

    def asked_enough(self) -> set[str]:
        """Peers that have been asked for as much as one serves at the same time: more would be turned away."""
        counts = Counter(asked.peer.node for asked in self.asked.values())
        return {node for node, count in counts.items() if count >= self.core.settings.transfers_out_max}

    def part(self, link: Link, peer: Peer, part: Part) -> None:
        """A part of what was asked for.  Parts that overtake each other are put in order, within the window."""
        asked = self.asked.get(part.bucket)
        if asked is None or asked.link is not link or asked.pull.transfer != part.transfer:
            self.core.counters["unknown_transfer"] += 1
            self.core.send(link, Abort(transfer=part.transfer, push=False, code="gone"))
            return
        if part.number < asked.expected:
            return
        if part.number > asked.expected + self.core.settings.credit_parts:
            self.give_up(asked, "bad")
            raise BadTransfer(f"Part {part.number} came when {asked.expected} was due.")
        asked.ahead[part.number] = part
        while self.asked.get(part.bucket) is asked and asked.expected in asked.ahead:
            self._take(asked, asked.ahead.pop(asked.expected))

    def _take(self, asked: Asked, part: Part) -> None:
        if self._is_too_much(asked, part):
            self.core.counters["transfers_held_back"] += 1
            self.give_up(asked, "busy")
            return
        try:
            verdict = self._stage(asked, part)
        except PeerFault:
            self.give_up(asked, "bad")
            raise
        asked.expected, asked.moved_at = part.number + 1, self.core.now
        self._note_progress(asked, part, verdict)
        if verdict == verdicts.APPLIED:
            if asked.incoming.bytes >= BULK:
                self._confirm(asked, part)
            self._applied(asked, part)
        elif verdict != verdicts.STAGED:
            self.core.counters["transfers_" + verdict] += 1
            self.give_up(asked, verdict)
        elif asked.scan and part.last:
            self._end_scan(asked)
        else:
            self._confirm(asked, part)

    def _note_progress(self, asked: Asked, part: Part, verdict: str) -> None:
        """What is staged in memory is lost with its transfer: coming again it is no progress."""
        if verdict == verdicts.STAGED and not asked.scan and part.number <= self._furthest.get(part.bucket, -1):
            return
        if verdict in (verdicts.APPLIED, verdicts.STAGED):
            self.taken += 1
            self._furthest[part.bucket] = part.number

    def _confirm(self, asked: Asked, part: Part) -> None:
        window = self.core.settings.credit_parts
        self.core.send(asked.link, Credit(transfer=part.transfer, push=False, number=part.number, window=window))

    def _is_too_much(self, asked: Asked, part: Part) -> bool:
        """Whether a part would pass `staged_bytes_max`.  A transfer that is alone goes on, or none would ever end."""
        on_disk = part.scan and not is_piece(part.rows)
        if on_disk or not any(other is not asked and other.in_memory for other in self.asked.values()):
            return False
        return self.staged_bytes() + part.rows.size() > self.core.settings.staged_bytes_max

    def _stage(self, asked: Asked, part: Part) -> str:
        core = self.core
        if part.number == 0:
            asked.scan = part.scan
        if part.node != asked.peer.node or part.scan != asked.scan:
            raise BadTransfer("A transfer changes its sender or its kind.")
        if asked.incoming.bytes > STAGED_OVER * core.settings.transfer_bytes_max and not part.scan:
            raise BadTransfer(f"A transfer of more than {asked.incoming.bytes} bytes at once.")
        if not part.scan:
            if part.number == 0 and part.base != asked.pull.clock:
                raise BadTransfer("A transfer builds on another clock than was asked for.")
            return self.install(part, asked)
        if part.number == 0 and asked.pull.scan_from is not None and part.scan_clock != asked.pull.scan_clock:
            raise BadTransfer("A scan was resumed at another clock than was asked for.")
        if part.base and (asked.pull.scan_from is not None or part.base != asked.pull.scan_clock):
            raise BadTransfer("Changes since another scan than the one that is staged.")
        if part.number == 0:
            asked.peer.holds(part.bucket, part.scan_clock)  # which it may not have told yet
            core.counters["scans_followed_up"] += bool(part.base)
        return core.replica.receive_scan(part, asked.incoming)

    def _end_scan(self, asked: Asked) -> None:
        """All rows of a scan are staged: the plain transfer that brings the claim."""
        del self.asked[asked.pull.bucket]
        self._ask(asked.pull.bucket, asked.peer, self.core.store.staging(asked.pull.bucket))

    def _applied(self, asked: Asked, part: Part) -> None:
        core, bucket = self.core, part.bucket
        del self.asked[bucket]
        if asked.heard == asked.peer.announce_seq:  # else it may have told of more since
            asked.peer.clock.pop(bucket, None)  # what it really has, whatever late messages had said:
        asked.peer.holds(bucket, part.target)
        core.counters["rows_received"] += core.replica.last_applied.rows
        core.counters["conflicts"] += core.replica.last_applied.conflicts
        self.on_applied(asked, part)

    def give_up(self, asked: Asked, code: str, tell: bool = True) -> None:
        """A transfer of ours has failed; nothing of it is applied.  A staged scan stays, to be gone on with."""
        core, bucket = self.core, asked.pull.bucket
        if self.asked.get(bucket) is not asked:
            return
        del self.asked[bucket]
        asked.peer.hold[bucket] = core.now + core.jitter(HOLD_AFTER_FAILURE)
        core.counters["pulls_failed"] += 1
        if tell:
            core.send(asked.link, Abort(transfer=asked.pull.transfer, push=False, code=code))
        if code in (verdicts.STALE_BASE, verdicts.BELOW_FLOOR, verdicts.OLD_NEWS):
            self._drop_scan(bucket)
        self.on_failed(asked, code)

    # -- serving
    def serve(self, link: Link, peer: Peer, pull: Pull) -> None:
        """A peer asks for everything beyond its clock."""
        core = self.core
        if pull.transfer <= link.pulled.get(pull.bucket, 0):
            # Served twice under one id, from two states, its parts would mix: rows of the first, claim of the second.
            core.counters["pulls_repeated"] += 1
            return
        for key in [k for k, one in self.served.items() if one.link is link and one.bucket == pull.bucket]:
            self._drop(key)  # who asks anew has given up what it asked for before
        if not core.whole() or not core.is_counted(peer.node) or self._has_enough(peer):
            core.send(link, Abort(transfer=pull.transfer, push=False, code="busy"))
            return
        if peer.lacks and self.compatibility.withholds(link, peer, pull.bucket, NO_ROWS):
            core.send(link, Abort(transfer=pull.transfer, push=False, code="features"))
            return
        if not core.is_member(peer.node):
            core.persist()  # what a joiner's rescue is measured against must be on this disk
        elif pull.scan_from is None and not pull.scan_clock:  # else its clock is that of a scan
            self._learn(peer, pull)
        link.pulled[pull.bucket] = pull.transfer
        shared = _meet(pull.clock, core.store.clock(pull.bucket))
        served = Served(link, peer, pull, shared, core.settings.credit_parts, core.now)
        if pull.scan_from is None:
            served.reading = self._reading(pull, peer)
        else:
            served.source = core.replica.open_scan(pull.bucket, pull.scan_from, pull.scan_clock, pull.transfer)
            if served.source is None:
                core.send(link, Abort(transfer=pull.transfer, push=False, code="stale_base"))
                return
        self.served[link.number, pull.transfer] = served
        core.counters["pulls_served"] += 1
        if self._may_turn(served, self._has_room()):
            self._turn(served)

    def _reading(self, pull: Pull, peer: Peer) -> Reading:
        """What is asked for: the same as for somebody else, if that is so."""
        # RULE: no more at once than the receiver takes: it would refuse that, ask again and get the same.
        own = self.core.settings.transfer_bytes_max
        most = min(own, peer.transfer_bytes_max or own)
        readings = (served.reading for served in self.served.values() if served.reading is not None)
        same = (reading for reading in readings if reading.serves(pull.bucket, pull.clock, most))
        return next(same, None) or Reading(self.core.replica, pull.bucket, pull.clock, most)

    def served_bytes(self, peer: Peer | None = None) -> int:
        """Bytes of rows that wait in memory to be sent, to one peer or to all; what several are sent counts once."""
        readings = {served.reading for served in self.served.values() if peer is None or served.peer is peer}
        return sum(reading.bytes for reading in readings if reading)

    def _has_room(self) -> bool:
        """Whether much may be read now: one thing at a time, as that takes more memory than its rows."""
        reads = any(served.reading is not None and served.reading.under_way for served in self.served.values())
        return not reads and self.served_bytes() < self.core.settings.served_bytes_max

    def _has_its_share(self, peer: Peer) -> bool:
        """Whether there is no room for more to this peer: it would take more than it leaves."""
        return self.served_bytes() + self.served_bytes(peer) >= self.core.settings.served_bytes_max

    def _may_turn(self, served: Served, room: bool) -> bool:
        """Whether something may be done for it: what is being read is read to its end, as others wait for that."""
        if served.source is None and served.reading is not None and served.reading.under_way:
            return True
        return (not served.waits or self._goes_on(served, room)) and self._may_feed(served.peer)

    def _goes_on(self, served: Served, room: bool) -> bool:
        """Whether one that has been put off need not wait any longer: without room, some are sent it from the disk."""
        if served.needs_room:
            return room and not self._has_its_share(served.peer)
        return room or self._has_its_share(served.peer)

    def _has_enough(self, peer: Peer) -> bool:
        """Whether a peer has to ask again later: all places are taken, and it has one.  Who has none gets one."""
        taken = len(self.served) >= self.core.settings.transfers_out_max
        return taken and any(served.peer is peer for served in self.served.values())

    def _may_feed(self, peer: Peer) -> bool:
        """Whether a part may follow to a peer: little is on its way to it, or nothing but pushes.

        Those may have been parked there, until the very transfer that this is about has brought what they build on.
        """
        parts = any(served.under_way for served in self.served.values() if served.peer is peer)
        return not parts or self.under_way(peer) < self.under_way_max()

    def under_way(self, peer: Peer) -> int:
        """Bytes of rows, in pushes and parts, that were sent to a peer and that it has not confirmed."""
        parts = (size for served in self.served.values() if served.peer is peer for size in served.under_way.values())
        return peer.flight_bytes + sum(parts)

    def under_way_max(self) -> int:
        """Bytes on their way to one peer at which nothing large follows."""
        return max(self.core.settings.send_queue_bytes_max // UNDER_WAY, 1)  # whatever it is, one thing may leave

    def moves(self, peer: Peer) -> None:
        """A peer confirms something: to be called while that still counts as being under way."""
        if peer.link is not None and self.under_way(peer) >= BULK:
            peer.link.moved_at = self.core.now

    def _learn(self, peer: Peer, pull: Pull) -> None:
        """A pull tells the asker's true clock, and whether the pushes of others reach it."""
        bucket = pull.bucket
        peer.holds(bucket, _meet(pull.clock, self.core.store.clock(bucket)))
        if not peer.flight.get(bucket) and not covers(pull.clock, peer.believed.get(bucket, {})):
            peer.disbelieve(bucket)
            peer.unsure_until = self.core.now + UNSURE

    def _turn(self, served: Served) -> None:
        """Read some more of what is to be sent, or send a part.

        In turns, since pushes leave between them: all of a large transfer takes a hundred milliseconds and more.
        """
        key = served.link.number, served.transfer
        self.served[key] = self.served.pop(key)  # behind the others
        served.moved_at = self.core.now
        try:
            if served.source is None:
                served.source = self._opened(served)
            elif served.has_turn():
                self._feed(served, served.source)
        except BaseException:
            self._refuse(served, "gone")
            raise
        self._turn_at = self.core.now + TURN_PAUSE

    def _opened(self, served: Served) -> Outgoing | Scan | None:
        """What is to be sent, once it has been read, and then its first part is; None before."""
        replica, reading = self.core.replica, served.reading
        assert reading is not None
        if not reading.done:
            room = reading.under_way or (self._has_room() and not self._has_its_share(served.peer))
            reading.turn()
            if not reading.done and room:
                return None
            if not reading.done:
                reading.put_off()
                if served.needs_room or not self._has_its_share(served.peer):
                    return None
                served.reading = None
        source: Outgoing | Scan | None = None
        if reading.answer is not None:
            source = replica.outgoing(served.bucket, reading.clock, served.transfer, False, reading.answer)
        source = source or replica.open_changes(served.bucket, served.scan_clock, served.transfer)
        source = source or replica.open_scan(served.bucket, transfer=served.transfer)
        if source is None:
            self._refuse(served, "busy")
        elif self._may_feed(served.peer):
            self._feed(served, source)
        return source

    def _feed(self, served: Served, source: Outgoing | Scan) -> None:
        """Send the next part."""
        core = self.core
        part = source.next_part()
        if served.peer.lacks:
            rows = served.pieces.take(part.rows, pieces_bytes_max(core.settings))
            if self.compatibility.withholds(served.link, served.peer, served.bucket, rows):
                self._refuse(served, "features")
                return
        if part.members:
            members = core.list_to(served.link, part.members, part.members_digest)
            part = msgspec.structs.replace(part, members=members)
        core.counters["rows_sent"] += part.rows.count
        core.counters["row_bytes_sent"] += part.rows.size()  # "bytes_sent" is the transport's: all of it
        core.send(served.link, part)
        served.under_way[part.number] = part.rows.size()
        served.bytes += part.rows.size()
        if source.done:
            served.reading = None
            if served.bytes < BULK:
                self._drop((served.link.number, served.transfer))
            if isinstance(source, Outgoing):
                served.peer.believe(source.bucket, source.target)
                served.peer.paused.pop(source.bucket, None)

    def _refuse(self, served: Served, code: str) -> None:
        """Serve it no longer, and say so: whoever asked asks nobody else before."""
        if self._drop((served.link.number, served.transfer)):
            self.core.send(served.link, Abort(transfer=served.transfer, push=False, code=code))

    def _drop(self, key: tuple[int, int]) -> bool:
        """Serve it no longer; whether it was."""
        served = self.served.pop(key, None)
        if served is None:
            return False
        if served.reading is not None and all(one.reading is not served.reading for one in self.served.values()):
            served.reading.put_off()  # nobody else waits for it
        if isinstance(served.source, Scan):
            served.source.close()
        return True

    def credit(self, link: Link, credit: Credit) -> None:
        """A receiver has taken parts up to a number."""
        served = self.served.get((link.number, credit.transfer))
        if served is None:
            return
        if credit.number >= served.parts:
            raise BadTransfer(f"Credit for part {credit.number}, which was not sent.")
        window = min(credit.window, self.core.settings.credit_parts)
        served.allowed = max(served.allowed, credit.number + 1 + window)
        served.moved_at = self.core.now
        self.moves(served.peer)
        served.under_way = {number: size for number, size in served.under_way.items() if number > credit.number}
        if served.done and not served.under_way:
            self._drop((link.number, credit.transfer))

    def aborted(self, link: Link, abort: Abort) -> None:
        """The other end gives a pull up, as server or as asker."""
        served = self._drop((link.number, abort.transfer))
        for asked in list(self.asked.values()):
            if asked.link is link and asked.pull.transfer == abort.transfer:
                if served:  # started in the same ms, both ends may count alike: whichever was meant, both begin anew
                    self.core.send(link, Abort(transfer=abort.transfer, push=False, code="gone"))
                if abort.code == "stale_base" and asked.pull.scan_from is not None:
                    self._drop_scan(asked.pull.bucket)
                self.give_up(asked, abort.code, tell=False)

    def serving(self, peer: Peer, bucket: str) -> bool:
        """Whether a transfer of that bucket is being sent to `peer`."""
        return any(one.peer is peer and one.bucket == bucket and not one.done for one in self.served.values())

    # -- ends
    def lost(self, link: Link, peer: Peer) -> None:
        """A link is gone, and what was under way on it."""
        for key in [key for key in self.served if key[0] == link.number]:
            self._drop(key)
        for asked in [asked for asked in self.asked.values() if asked.link is link]:
            self.give_up(asked, "link lost", tell=False)

    def patience(self) -> float:
        """s for which a transfer may not move."""
        return 2 * self.core.settings.connect_timeout

    def due(self) -> float:
        if not self.asked and not self.served:
            return NEVER
        moved = [_moved_at(asked) + self.patience() for asked in self.asked.values()]
        patience = min(moved + [self._late_at(served) for served in self.served.values()])
        return min(self._turn_at, patience) if self._next_turn() is not None else patience

    def _late_at(self, served: Served) -> float:
        """When it is given up.  Who waits for room is told before it gives up itself: others may have it by then."""
        return served.moved_at + self.patience() / 2 if served.waits else _moved_at(served) + self.patience()

    def _next_turn(self) -> Served | None:
        """Whose turn it is."""
        ready = [served for served in self.served.values() if served.has_turn()]
        room = any(served.waits for served in ready) and self._has_room()
        return next((served for served in ready if self._may_turn(served, room)), None)

    def tick(self) -> None:
        """Do something for whom it is the turn of; give up what has not moved for long."""
        turn = self._next_turn() if self._turn_at <= self.core.now else None
        if turn is not None and (not self.core.effects or self._turn_at + TURN_LATE <= self.core.now):
            self._turn(turn)
        self._give_up_late()

    def _give_up_late(self) -> None:
        now, patience = self.core.now, self.patience()  # summed as in `due`: no rounding apart from it
        for asked in [asked for asked in self.asked.values() if _moved_at(asked) + patience <= now]:
            self.core.counters["transfer_timeouts"] += 1
            self.give_up(asked, "gone")
        for served in [served for served in self.served.values() if self._late_at(served) <= now]:
            self.core.counters["pulls_put_off" if served.waits else "transfer_timeouts"] += 1
            self._refuse(served, "busy" if served.waits else "gone")


def _moved_at(one: Asked | Served) -> float:
    """When a transfer last moved, or much on its link that it may have had to wait for.

    What has been sent to its end waits for a word alone, which may never come.
    """
    return one.moved_at if isinstance(one, Served) and one.done else max(one.moved_at, one.link.moved_at)


def _meet(x: Clock, y: Clock) -> Clock:
    """What both hold: a peer's claim to events that I have never heard of is no reason to ask it for them now."""
    return {actor: min(seq, y[actor]) for actor, seq in x.items() if actor in y}
