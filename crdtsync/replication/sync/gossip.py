"""Dissemination: pushing new writes, advertising version vectors, and pulling when behind.

Up to `full_mesh_max` members, every node pushes its writes to every other. Events received by push are therefore
assumed to have reached all peers, until one turns out to lack them.

In larger clusters a writer pushes to `fan_out` random members. A node that has advanced sends its version vector to
`fan_out` others, and those that are behind pull. A push then never includes other nodes' events, because several
senders would duplicate them. Advertisements and pulls are rate-limited, since their cost grows with the number of
members and not with the amount of new data.

A spoke hears only the members that it dials. So these push to it whatever they get, and pass its writes on to the
others. The more spokes a node has, the longer it collects changes for them, which bounds its pushes per second.

Nothing is sent twice: `Peer.believed` is the vector that a peer will have once everything in flight has arrived. A push
that arrives before its base waits briefly in the reorder buffer, since the base is usually in flight. While much data
is in flight to a peer, small pushes continue, and larger ones wait until half of it has arrived.

A busy writer is paced by its fastest peer, as in Nagle's algorithm: while every peer has a large push to acknowledge,
the next large one waits. A row that is overwritten meanwhile is then read, sent and merged only once. If that has
happened to many rows of a push, the next one is collected for a little longer than its acknowledgement takes.
Such a push may be larger for a peer that has just proved fast, since a pull would be read for that peer alone, and
would repeat what other nodes are pushing to it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crdtsync.clocks.vector import capped, covers, events_missing, missing
from crdtsync.membership.placement import by_priority, priority
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.messages import Abort, Clock, Credit, Part
from crdtsync.replication.peers import BULK, Link, Peer, Push
from crdtsync.replication.replica import Incoming
from crdtsync.replication.sync.reorder_buffer import BufferedPush, ReorderBuffer
from crdtsync.replication.sync.transfers import UNSURE, RequestedPull, Transfers

PUSH_SLACK = 0.0005  # seconds by which a late push lets the next one follow sooner than `push_delay`
GRACE_MESH = 0.02  # seconds to wait for a push before pulling its events; in a full mesh it is probably in flight
GRACE_FAN_OUT = 0.002  # the same in a large cluster, where most events arrive by pull
GRACE_BUSY = 0.5  # the same in a full mesh for a busy bucket, whose pushes are collected and take long to arrive
GRACE_DELIVERIES = 3  # or this many times as long as a large push to the peer has just taken, up to BUSY_SECONDS
# After a large push with fewer rows per event than OVERWRITTEN, the next one waits COLLECT_DELIVERIES times as long as
# it has taken, up to COLLECT_MAX seconds. Peers wait that much longer before they pull.
OVERWRITTEN, COLLECT_DELIVERIES, COLLECT_MAX = 0.8, 2, 0.25
BUSY_SECONDS = 2.0  # how long a bucket counts as busy after this node has dealt with a large push
# The limits on pushes grow, by up to this factor, to what a peer takes in this time at the rate it has just shown.
WINDOW_GROWTH_MAX, WINDOW_SECONDS = 4, 5.0
PUSH_TIMEOUT = 3.0  # seconds after which an unacknowledged push counts as lost
# The minimum time between pulls of a bucket, and between advertisements, is PACE * pull_interval in clusters of PACED
# or more members. It is proportionally less in smaller clusters, and zero in a full mesh.
PACE = 0.15
PACED = 100
PUSH_ID_SPREAD = 65_521  # the greatest step between two ids; a prime, as a clock may tick in round steps
RETRY_BUCKETS = 16  # deferred buckets that are retried at a time; most may have to be deferred again
# A push with more bytes of rows is large. None is sent while the data in flight is above its limit.
SMALL = 16 * 1024
TINY_WINDOW = 3  # multiple of credit_parts that may be in flight, while they total less than SMALL bytes
LIGHT_PAIRS = 16  # pairs of a changed bucket and a peer in a light push
LIGHT_EVENTS = 64  # events that a peer may lack in a light push
SPOKE_PACE = 0.002  # seconds between two rounds of pushes to spokes, for each spoke but the first
BULK_PAUSE = 0.5  # seconds without pushes to a peer that should pull instead


class Delivery(NamedTuple):
    """An acknowledged large push, which shows how fast a peer and its link are."""

    size: int  # bytes of its rows
    seconds: float  # until the acknowledgement
    ended_at: float
    bucket: str
    collect_until: float  # when the bucket's next large push may follow


class Gossip:
    """Decides when to push, to which peers, and when to pull."""

    def __init__(
        self,
        ctx: Context,
        compatibility: Compatibility,
        membership: Membership,
        transfers: Transfers,
        bootstrap: Bootstrap,
    ) -> None:
        self.ctx, self.compatibility, self.membership = ctx, compatibility, membership
        self.transfers, self.bootstrap = transfers, bootstrap
        self.dirty: set[str] = set()  # buckets with something to push
        self.all_dirty = False  # whether the next push also covers the buckets that are created until then
        self.push_at, self.last_push = NEVER, float("-inf")
        self.busy_until: dict[str, float] = {}  # by bucket
        self.deliveries: dict[str, Delivery] = {}  # the latest, by node
        self.collected: dict[str, float] = {}  # bucket -> when the push that is being collected is due
        self.for_spokes: set[str] = set()  # buckets with something to push to the spokes
        self.spokes_at = float("-inf")  # the earliest time for that
        self.behind: dict[str, tuple[float, str]] = {}  # bucket -> when to pull, from whom
        self.parked = ReorderBuffer(ctx.tuning.parked_bytes_max)
        self.news: dict[str, str] = {}  # bucket with a vector to advertise -> node that the change came from
        self.advertise_at, self.last_advertised = NEVER, float("-inf")
        self.pulled_at: dict[str, float] = {}  # bucket -> when it was last pulled
        self.pull_at = ctx.now + ctx.jitter(ctx.settings.pull_interval)
        self.advertise_to: list[tuple[Link, str]] = []  # (link, bucket) that `Heartbeats` must advertise now
        self.push_id = 0  # the last one used
        self.credits_unsent = 0  # acknowledgements of pushes among the effects that have not been taken yet
        self.credited_bytes = 0  # bytes of rows in those pushes

    # -- pushing
    def local(self, buckets: Iterable[str]) -> None:
        """Schedule a push of these buckets."""
        self.dirty.update(buckets)
        if self.dirty and self.push_at == NEVER and self.ctx.links:  # a peer that connects later gets everything
            self.push_at = max(self.ctx.now, self.last_push + self.ctx.settings.push_delay)

    def hurry(self) -> None:
        """Like `push_all`, but collect no push for longer than its predecessor's acknowledgement takes."""
        self.deliveries = {node: each._replace(collect_until=self.ctx.now) for node, each in self.deliveries.items()}
        self.push_all()

    def push_all(self) -> None:
        """Schedule a push of all buckets."""
        self.all_dirty = True
        self.local(self.ctx.store.buckets.names())

    def push_is_light(self) -> bool:
        """Return whether a push is due, and concerns only a few buckets, peers and events."""
        ctx = self.ctx
        if self.push_at > ctx.now or len(self.dirty) * len(ctx.peers) > LIGHT_PAIRS:
            return False
        for bucket in self.dirty:
            clock = ctx.store.buckets.clock(bucket)
            for peer in ctx.holders(bucket):
                if events_missing(peer.believed.get(bucket, {}), clock) > LIGHT_EVENTS:
                    return False
        return True

    def flush(self) -> None:
        """Push the buckets that have changed."""
        # The average rate stays bounded, and one late push does not make a steady writer's next ones late too.
        earliest = self.last_push + self.ctx.settings.push_delay
        self.push_at, self.last_push = NEVER, min(max(earliest, self.ctx.now - PUSH_SLACK), self.ctx.now)
        dirty, self.dirty = self.dirty, set()
        if self.all_dirty:
            self.all_dirty = False
            dirty.update(self.ctx.store.buckets.names())
        if not self.ctx.is_active():
            return
        for bucket in by_priority(self.ctx.settings.bucket_priorities, dirty):
            if self.ctx.replica.has_copy(bucket):
                self._push_to_listening(bucket)
        if self.ctx.replica.roster().spokes and not self.ctx.settings.is_spoke:
            self.for_spokes |= dirty
            if self.spokes_at <= self.ctx.now:
                self.push_to_spokes()
        for peer in self.ctx.partners():
            if peer.held:
                self.resume_deferred(peer)

    def push_to_spokes(self) -> None:
        """Push the changes that have been collected for the spokes."""
        ctx, dirty, pushes = self.ctx, self.for_spokes, self.ctx.counters["pushes"]
        self.for_spokes = set()
        for bucket in by_priority(ctx.settings.bucket_priorities, dirty) if ctx.is_active() else ():
            if ctx.replica.has_copy(bucket):
                self._push(bucket, [peer for peer in ctx.holders(bucket) if peer.is_spoke])
        if ctx.counters["pushes"] > pushes:
            self.spokes_at = ctx.now + SPOKE_PACE * (sum(peer.is_spoke for peer in ctx.partners()) - 1)

    def _push_to_listening(self, bucket: str) -> None:
        ctx, mesh = self.ctx, self.ctx.full_mesh()
        peers = [peer for peer in ctx.holders(bucket) if peer.announced and not peer.is_spoke]
        self._push(bucket, peers if mesh else ctx.sample(peers, ctx.tuning.fan_out), only_own=not mesh)

    def _push(self, bucket: str, peers: list[Peer], only_own: bool = False) -> None:
        """Push a bucket to these peers. With `only_own`, one that lacks other nodes' events is left to pull."""
        ctx = self.ctx
        clock = ctx.store.buckets.clock(bucket)
        ready: list[tuple[Peer, Clock]] = []  # with the base of the push
        for peer in peers:
            if not peer.announced:
                continue
            believed = peer.believed.get(bucket, {})
            if len(believed) > len(clock):
                believed = peer.believed[bucket] = ctx.store.buckets.shorten(bucket, believed)
            if covers(believed, clock) or not self._may_push(peer, bucket):
                continue
            if only_own and self._more_than_own(believed, clock):
                self._advertise_later(bucket, ctx.store.node)
            else:
                ready.append((peer, capped(believed, clock)))  # peers that are ahead in different ways share a base
        due = NEVER
        for peer, base in ready:
            due = min(due, self._collect_until(peer, bucket, base, clock))
            if due <= ctx.now:
                self._push_now(bucket, ready, clock)
                return
        if due < NEVER:
            self.collected[bucket] = min(due, self.collected.get(bucket, NEVER))
        for peer, _ in ready:
            peer.waiting.add(bucket)
            self.busy_until[bucket] = ctx.now + BUSY_SECONDS

    def _collect_until(self, peer: Peer, bucket: str, base: Clock, clock: Clock) -> float:
        """Return when the push from `base` to `clock` is due. NEVER: after the peer has acknowledged a large one."""
        delivery = self.deliveries.get(peer.node)
        if (delivery is None and peer.in_flight_bytes <= SMALL) or events_missing(base, clock) <= LIGHT_EVENTS:
            return self.ctx.now
        if any(push.size > SMALL for push in peer.in_flight.get(bucket, {}).values()):
            return NEVER
        return delivery.collect_until if delivery is not None and delivery.bucket == bucket else self.ctx.now

    def _push_now(self, bucket: str, ready: list[tuple[Peer, Clock]], clock: Clock) -> None:
        """Read and send each peer's push. Peers with the same base share one chunk."""
        ctx, is_busy = self.ctx, self._is_busy(bucket)
        made: list[tuple[Clock, int, Part | None]] = []
        for peer, base in sorted(ready, key=lambda each: each[0].in_flight_bytes):  # the highest limit is likely first
            limit = self._push_limit(peer, is_busy=is_busy)
            most = limit or (self._busy_push_limit(peer) if is_busy else ctx.settings.part_bytes)
            for other, bound, shared in made:
                if other == base and (bound >= most or shared is not None):  # another read would find the same
                    is_too_large = shared is not None and bound > most and shared.rows.size() > most
                    part = None if is_too_large else shared
                    break
            else:
                is_futile = bucket in peer.too_large and peer.too_large[bucket].items() <= _behind(base, clock).items()
                part = None if is_futile else ctx.replica.push(bucket, base, self._next_push_id(), most)
                made.append((base, most, part))
            if part is not None:
                peer.too_large.pop(bucket, None)
            elif limit:
                peer.held.add(bucket)
                continue
            else:
                peer.too_large[bucket] = _behind(base, clock)
            self._push_to(peer, bucket, part)

    def _next_push_id(self) -> int:
        """RULE: the ids depend on the time, so that two copies of one process use different ones; see `clones`."""
        self.push_id = max(self.push_id, self.ctx.next_transfer()) + 1 + int(self.ctx.now * 1e6) % PUSH_ID_SPREAD
        return self.push_id

    def _is_busy(self, bucket: str) -> bool:
        return bucket in self.busy_until and self.busy_until[bucket] > self.ctx.now

    def _busy_push_limit(self, peer: Peer) -> int:
        """Return the size limit in bytes for a push of a busy bucket, which may stand for a whole window of pushes."""
        settings = self.ctx.settings
        window = min(self.ctx.tuning.credit_parts * settings.part_bytes, self.transfers.bytes_in_flight_max())
        return max(min(int(self._growth(peer) * window), settings.cluster.part_bytes_max), settings.part_bytes)

    def _push_limit(self, peer: Peer, *, is_busy: bool) -> int:
        """Return the size limit in bytes for a push to a congested peer, or 0 if it is not congested."""
        under_way, bound = self.transfers.bytes_in_flight(peer), self.transfers.bytes_in_flight_max()
        if is_busy and 2 * under_way > bound:  # a peer pulls a backlog in other buckets, and would get that twice
            bound = int(self._growth(peer) * bound)
        if 2 * under_way <= bound:
            return 0
        return self.ctx.settings.part_bytes if under_way < bound else SMALL if under_way < 2 * bound else 1

    def _growth(self, peer: Peer) -> float:
        """Return the factor by which the limits on pushes to a peer exceed those that suit any link."""
        delivery = self._recent_delivery(peer.node)
        if delivery is None:
            return 1
        taken = WINDOW_SECONDS * delivery.size / max(delivery.seconds, PUSH_SLACK)
        return min(max(taken / self.transfers.bytes_in_flight_max(), 1), WINDOW_GROWTH_MAX)

    def _recent_delivery(self, node: str) -> Delivery | None:
        delivery = self.deliveries.get(node)
        return delivery if delivery is not None and delivery.ended_at + BUSY_SECONDS > self.ctx.now else None

    def _more_than_own(self, believed: Clock, clock: Clock) -> bool:
        """Return whether a peer also lacks events that other nodes wrote."""
        own = self.ctx.store.identity.actor()
        return any(actor != own for actor in missing(believed, clock))

    def _may_push(self, peer: Peer, bucket: str) -> bool:
        window = self.ctx.tuning.credit_parts * (TINY_WINDOW if peer.in_flight_bytes < SMALL else 1)
        if len(peer.in_flight.get(bucket, ())) >= window:
            peer.waiting.add(bucket)
            return False
        if bucket in peer.held:
            return False
        return peer.paused.get(bucket, 0.0) <= self.ctx.now and not self.transfers.serving(peer, bucket)

    def _push_to(self, peer: Peer, bucket: str, part: Part | None) -> None:
        ctx = self.ctx
        assert peer.link is not None
        if part is not None and peer.lacks and self.compatibility.withholds(peer.link, peer, bucket, part.rows):
            part = None
        if part is None:  # too large for a push, or the bucket is corrupt: let the peer pull
            peer.paused[bucket] = ctx.now + BULK_PAUSE
            self.advertise_to.append((peer.link, bucket))
            return
        size, is_overwritten = part.rows.size(), False
        if size > SMALL:
            self.busy_until[bucket] = ctx.now + BUSY_SECONDS
            is_overwritten = part.rows.count < OVERWRITTEN * events_missing(part.base, part.target)
        peer.pushed(bucket, part.transfer, Push(part.target, ctx.now, size, is_overwritten))
        ctx.counters["pushes"] += 1
        ctx.counters["rows_sent"] += part.rows.count
        ctx.counters["row_bytes_sent"] += size  # "bytes_sent" is the transport's total
        ctx.send(peer.link, part)

    def on_credit(self, peer: Peer, credit: Credit) -> None:
        """Handle the acknowledgement of a push."""
        self.transfers.note_link_progress(peer)
        for bucket, in_flight in peer.in_flight.items():
            if credit.transfer in in_flight:
                push, now = in_flight[credit.transfer], self.ctx.now
                if push.size > SMALL:
                    seconds = now - push.sent_at
                    pause = min(COLLECT_DELIVERIES * seconds, COLLECT_MAX) if push.is_overwritten else 0
                    self.deliveries[peer.node] = Delivery(push.size, seconds, now, bucket, now + pause)
                    self.busy_until[bucket] = now + BUSY_SECONDS
                peer.acknowledged(bucket, credit.transfer)
                if bucket in peer.waiting:
                    peer.waiting.discard(bucket)
                    self.local([bucket])
                return

    def on_abort(self, peer: Peer, abort: Abort) -> None:
        """Handle the rejection of a push."""
        for bucket, in_flight in peer.in_flight.items():
            if abort.transfer in in_flight:
                self.ctx.counters["pushes_refused"] += 1
                peer.disbelieve(bucket)
                peer.paused[bucket] = self.ctx.now + self.ctx.jitter(BULK_PAUSE)
                peer.unsure_until = self.ctx.now + UNSURE
                if abort.code == verdicts.BELOW_FLOOR:
                    self.schedule_pull(bucket, peer, 0.0)
                return

    def resume_deferred(self, peer: Peer) -> None:
        """Retry the pushes deferred for a peer, if enough of the data in flight has arrived."""
        if peer.held and self.transfers.bytes_in_flight(peer) <= self.transfers.bytes_in_flight_max() // 2:
            some = sorted(peer.held)[:RETRY_BUCKETS]
            peer.held.difference_update(some)
            self.local(some)

    # -- receiving pushes
    def on_push(self, link: Link, peer: Peer, part: Part) -> None:
        """Handle a peer's push, which is one chunk: apply it, buffer it or reject it."""
        ctx, bucket = self.ctx, part.bucket
        if part.start == peer.start:
            peer.last_push = part.transfer
        buckets = ctx.store.buckets
        too_many = not buckets.clock(bucket) and len(buckets.names()) >= buckets.names_max()
        asked = self.transfers.asked.get(bucket)
        if (
            not ctx.is_active()
            or not ctx.is_member(peer.node)
            or not ctx.replica.has_copy(bucket)
            or too_many
            or not self.membership.accepts_remote_writes()
        ):
            ctx.counters["too_many_buckets"] += too_many
            self._refuse(link, part, "busy")
        elif asked is not None and asked.scan:
            self._refuse(link, part, "catching_up")
        else:
            self._receive(link, peer, part)

    def _receive(self, link: Link, peer: Peer, part: Part) -> None:
        ctx = self.ctx
        if part.rows.size() > SMALL:
            self.busy_until[part.bucket] = ctx.now + BUSY_SECONDS
        if ctx.replica.receive_next(part):
            self._acknowledge(link, peer, part)
        else:
            staged = Incoming()
            self._handle_verdict(link, peer, part, staged, ctx.replica.receive(part, staged))

    def _refuse(self, link: Link, part: Part, code: str) -> None:
        if link.number in self.ctx.links:
            self.ctx.send(link, Abort(transfer=part.transfer, push=True, code=code))

    def _handle_verdict(self, link: Link, peer: Peer, part: Part, staged: Incoming, verdict: str) -> None:
        if verdict == verdicts.APPLIED:
            self._acknowledge(link, peer, part)
        elif verdict == verdicts.STALE_BASE:
            self._park(link, peer, part, staged)
        else:
            self.ctx.counters["pushes_" + verdict] += 1
            self._refuse(link, part, verdict if verdict != verdicts.OLD_NEWS else verdicts.BELOW_FLOOR)
            if verdict == verdicts.BELOW_FLOOR:
                self.bootstrap.behind_horizon(part.bucket, peer)

    def _acknowledge(self, link: Link, peer: Peer, part: Part) -> None:
        """Count and acknowledge a push that has just been applied."""
        ctx = self.ctx
        ctx.counters["rows_received"] += ctx.replica.last_applied.rows
        ctx.counters["conflicts"] += ctx.replica.last_applied.conflicts
        if link.number in ctx.links:
            ctx.send(link, Credit(transfer=part.transfer, push=True, number=0, window=ctx.tuning.credit_parts))
            self.credits_unsent += 1
            self.credited_bytes += part.rows.size()
        if self.behind.get(part.bucket, (NEVER, ""))[1] == peer.node and part.rows.size() > SMALL:
            del self.behind[part.bucket]  # its pushes do arrive, so the wait for the next one begins again
        self._advanced(part, peer, by_push=True)

    def credits_can_wait(self) -> bool:
        """Return whether the unsent acknowledgements take up less than half of a sender's window."""
        return 2 * self.credits_unsent < TINY_WINDOW * self.ctx.tuning.credit_parts and 2 * self.credited_bytes < SMALL

    def _park(self, link: Link, peer: Peer, part: Part, staged: Incoming) -> None:
        self.ctx.counters["pushes_parked"] += 1
        for gone in self.parked.add(BufferedPush(link, peer, part, staged)):
            self.ctx.counters["pushes_parked_refused"] += 1
            self._refuse(gone.link, gone.part, verdicts.STALE_BASE)
        self.schedule_pull(part.bucket, peer, self._grace(part.bucket, peer))

    def _unpark(self, bucket: str) -> None:
        """Retry the buffered pushes of a bucket whose version vector has advanced."""
        waiting = self.parked.take(bucket)
        for number, (link, peer, part, staged) in enumerate(waiting):
            verdict = self.ctx.replica.apply(part, staged)
            if verdict != verdicts.STALE_BASE:
                self.parked.put_back(bucket, waiting[:number] + waiting[number + 1 :])
                self._handle_verdict(link, peer, part, staged, verdict)  # calls back here if the push was applied
                return
        self.parked.put_back(bucket, waiting)

    def refuse_parked(self, bucket: str) -> None:
        """Reject all buffered pushes of a bucket."""
        for parked in self.parked.take(bucket):
            self._refuse(parked.link, parked.part, verdicts.STALE_BASE)

    # -- after applying a delta
    def _advanced(self, part: Part, source: Peer, by_push: bool) -> None:
        """Record the sender's version vector after applying its delta, and spread the change if necessary."""
        ctx, bucket = self.ctx, part.bucket
        source.holds(bucket, part.target)
        for peer in ctx.holders(bucket):
            if peer is source:
                continue
            if peer.is_spoke or source.is_spoke:
                self.local([bucket])
            elif not (by_push and ctx.full_mesh()):
                self._advertise_later(bucket, source.node)
            elif peer.unsure_until > ctx.now:
                self.local([bucket])
            else:
                peer.believe(bucket, part.target)
        ctx.clock_advanced(bucket)
        if self.parked.of(bucket):
            self._unpark(bucket)
        self._pull_if_behind(bucket)

    def _advertise_later(self, bucket: str, source: str) -> None:
        self.news.setdefault(bucket, source)
        if self.advertise_at == NEVER:
            self.advertise_at = max(self.ctx.now + self.ctx.settings.push_delay, self.last_advertised + self._pace())

    def _advertise(self) -> None:
        self.advertise_at, self.last_advertised = NEVER, self.ctx.now
        news, self.news = self.news, {}
        for bucket, source in news.items():
            clock = self.ctx.store.buckets.clock(bucket)
            unaware = [
                peer for peer in self.ctx.holders(bucket)
                if peer.node != source and not peer.is_spoke and not covers(peer.clock.get(bucket, {}), clock)
            ]  # fmt: skip
            for peer in self.ctx.sample(unaware, self.ctx.tuning.fan_out):
                if peer.link is not None:
                    self.advertise_to.append((peer.link, bucket))

    # -- pulling
    def _pace(self) -> float:
        ctx = self.ctx
        listening = len(ctx.replica.roster().listening)
        return 0.0 if ctx.full_mesh() else PACE * ctx.settings.pull_interval * min(1, listening / PACED)

    def _grace(self, bucket: str, peer: Peer) -> float:
        """Return the seconds to wait for a peer's push before pulling its events."""
        if not self.ctx.full_mesh():
            return self.ctx.jitter(GRACE_FAN_OUT)
        if not self._is_busy(bucket):
            return self.ctx.jitter(GRACE_MESH)
        delivery = self._recent_delivery(peer.node)
        taken = 0.0 if delivery is None else delivery.seconds
        return COLLECT_MAX + self.ctx.jitter(min(max(GRACE_DELIVERIES * taken, GRACE_BUSY), BUSY_SECONDS))

    def on_peer_clock(self, peer: Peer, bucket: str) -> None:
        """Schedule a pull if a peer's heartbeat shows it ahead, after a grace period for pushes in flight."""
        if not self.ctx.replica.has(bucket, peer.clock.get(bucket, {})):
            self.schedule_pull(bucket, peer, self._grace(bucket, peer))

    def schedule_pull(self, bucket: str, peer: Peer, delay: float) -> None:
        """Schedule a pull from `peer` in `delay` seconds. It is skipped if the events arrive before then."""
        if bucket in self.transfers.asked or not self.ctx.replica.has_copy(bucket):
            return  # the bucket is checked again when that transfer ends, or when it has loaded
        due = max(self.ctx.now + delay, self.pulled_at.get(bucket, float("-inf")) + self._pace())
        before, node = self.behind.get(bucket, (NEVER, ""))
        if due < before or self._should_switch(node, peer.node):
            self.behind[bucket] = (due, peer.node)

    def _should_switch(self, node: str, other: str) -> bool:
        """Return whether `node` is at its limit of concurrent pulls and `other` is not."""
        full = self.transfers.saturated_peers()
        return node in full and other not in full

    def _pull_if_behind(self, bucket: str) -> None:
        """Schedule another pull after a transfer, if some peer is still ahead."""
        ahead = self._ahead(bucket)
        for peer in ahead:
            self.schedule_pull(bucket, peer, self._grace(bucket, peer))
        if not ahead and not self.parked.of(bucket):
            self.behind.pop(bucket, None)  # the events have arrived by another route

    def _ahead(self, bucket: str) -> list[Peer]:
        buckets, ahead = self.ctx.store.buckets, []
        clock = buckets.clock(bucket)
        for peer in self.ctx.holders(bucket):
            theirs = peer.clock.get(bucket, {})
            if not covers(clock, theirs) and not buckets.has(bucket, theirs):
                ahead.append(peer)
        return ahead

    def _pulls_in_order(self) -> list[tuple[str, tuple[float, str]]]:
        """Return the scheduled pulls by priority. One that outranks a pull that is due becomes due as well."""
        now, priorities, pulls = self.ctx.now, self.ctx.settings.bucket_priorities, list(self.behind.items())
        if not priorities or all(due > now for _, (due, _) in pulls):
            return pulls
        ranks = {bucket: priority(priorities, bucket) for bucket in self.behind}
        least = min(ranks[bucket] for bucket, (due, _) in pulls if due <= now)
        pulls.sort(key=lambda pull: -ranks[pull[0]])
        return [(bucket, (now if ranks[bucket] > least else due, node)) for bucket, (due, node) in pulls]

    def _pull_due(self) -> None:
        full = self.transfers.saturated_peers()
        for bucket, (due, node) in self._pulls_in_order():
            if due > self.ctx.now or node in full:
                continue
            del self.behind[bucket]
            self._pull(bucket, node)
            full = self.transfers.saturated_peers()

    def _pull(self, bucket: str, node: str) -> None:
        """Pull from `node`, or from any other peer that is ahead."""
        ctx = self.ctx
        # A pull skipped here is scheduled again by the next heartbeat.
        wanted = ctx.is_active() and self.membership.accepts_remote_writes()
        if not wanted or bucket in self.transfers.asked or not ctx.replica.serves(bucket):
            return
        ahead = self._ahead(bucket)
        parked = [one.peer for one in self.parked.of(bucket) if not ctx.replica.has(bucket, one.part.target)]
        peers = [peer for peer in [*ahead, *parked] if peer.link is not None]
        full = self.transfers.saturated_peers()
        for peer in sorted(peers, key=lambda peer: peer.node != node):
            if peer.node not in full and self.transfers.pull(bucket, peer):
                self.pulled_at[bucket] = ctx.now
                return
        busy = next((peer.node for peer in peers if peer.node in full), "")
        if busy:
            self.behind[bucket] = ctx.now, busy
            return
        held = [peer.hold[bucket] for peer in peers if bucket in peer.hold]
        if held:
            self.schedule_pull(bucket, peers[0], max(min(held) - ctx.now, 0.0) + GRACE_MESH)
        self.refuse_parked(bucket)

    def on_pull_applied(self, asked: RequestedPull, part: Part) -> None:
        """Handle a pull that has been applied."""
        self._advanced(part, asked.peer, by_push=False)
        self.refuse_parked(part.bucket)

    def on_pull_failed(self, asked: RequestedPull, code: str) -> None:
        """Handle a failed pull: schedule a retry, or resync if this node is behind the peer's GC horizon."""
        bucket = asked.pull.bucket
        self.refuse_parked(bucket)
        if code == verdicts.BELOW_FLOOR:
            self.bootstrap.behind_horizon(bucket, asked.peer)
        elif self.ctx.is_active():
            self.schedule_pull(bucket, asked.peer, self.ctx.jitter(self.ctx.settings.heartbeat_interval / 4))

    def on_loaded(self, bucket: str) -> None:
        """Begin to replicate a bucket that has finished loading."""
        self.local([bucket])
        self._pull_if_behind(bucket)

    def on_dropped(self, bucket: str) -> None:
        """Discard the pending work of a bucket that has been deleted here."""
        self.refuse_parked(bucket)
        for pending in (self.behind, self.news, self.pulled_at, self.busy_until):
            pending.pop(bucket, None)

    def reset(self) -> None:
        """Discard all pending work, because this node is beginning a bootstrap."""
        self.dirty.clear()
        self.for_spokes.clear()
        self.behind.clear()
        self.parked.clear()
        self.news.clear()
        self.collected.clear()
        self.push_at = self.advertise_at = NEVER

    # -- timers
    def due(self) -> float:
        push_at = min(self.push_at, self.spokes_at) if self.for_spokes else self.push_at
        push_at = min(push_at, *self.collected.values()) if self.collected else push_at
        return min(push_at, self.advertise_at, self.pull_at, self._pulls_due() if self.behind else NEVER)

    def _pulls_due(self) -> float:
        """Return the time of the next pull, ignoring peers at their limit until one of their transfers ends."""
        full = self.transfers.saturated_peers()
        return min((due for due, node in self.behind.values() if node not in full), default=NEVER)

    def tick(self) -> None:
        now = self.ctx.now
        if self.pull_at <= now:
            self.pull_at = now + self.ctx.jitter(self.ctx.settings.pull_interval)
            self._anti_entropy()  # first, so that what it finds is pushed and pulled in this tick
        for bucket in [bucket for bucket, due in self.collected.items() if due <= now]:
            del self.collected[bucket]
            self.local([bucket])
        if self.push_at <= now:
            self.flush()
        if self.for_spokes and self.spokes_at <= now:
            self.push_to_spokes()
        if self.advertise_at <= now:
            self._advertise()
        if self.behind:
            self._pull_due()

    def _anti_entropy(self) -> None:
        """Run a periodic anti-entropy round: detect lost pushes, and pull from one random peer if it is ahead."""
        ctx = self.ctx
        self.deliveries = {node: each for node, each in self.deliveries.items() if self._recent_delivery(node)}
        for peer in ctx.partners():
            self._expire_pushes(peer)
            self.resume_deferred(peer)
        if ctx.is_active() and ctx.full_mesh():
            self.push_all()
        for peer in ctx.sample(ctx.partners(), 1):
            for bucket, clock in peer.clock.items():
                if not ctx.replica.has(bucket, clock):
                    self.schedule_pull(bucket, peer, self._grace(bucket, peer) if self._is_busy(bucket) else 0.0)

    def _expire_pushes(self, peer: Peer) -> None:
        """Treat long-unacknowledged pushes as lost. The timeout is longer while bulk data is in flight."""
        patience = PUSH_TIMEOUT if self.transfers.bytes_in_flight(peer) < BULK else self.transfers.patience()
        moved_at = peer.link.moved_at if peer.link is not None else NEVER
        for bucket, in_flight in list(peer.in_flight.items()):
            if any(max(push.sent_at, moved_at) < self.ctx.now - patience for push in in_flight.values()):
                self.ctx.counters["pushes_lost"] += 1
                peer.disbelieve(bucket)


def _behind(base: Clock, clock: Clock) -> Clock:
    """Return the entries of `base`, with 0 for an absent one, that are behind `clock`."""
    return {actor: base.get(actor, 0) for actor in missing(base, clock)}
