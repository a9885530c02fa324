"""The replication engine: constructs the components, and routes messages and timers to them.

Components are constructed in dependency order, and each is given the earlier ones that it calls. One that must reach a
later component is given a bound method of the engine. The package docstring explains how to drive the engine.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from crdtsync.clocks.vector import missing
from crdtsync.config import Config
from crdtsync.errors import BadTransfer, EnvironmentFault, MembershipMisuse, Overloaded, PeerFault
from crdtsync.membership.clusters import restored_id
from crdtsync.membership.placement import HELD, Placement
from crdtsync.membership.records import EVICTED, JOINING, LEFT, MEMBER, Ballot, Holding, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.auto_evict import AutoEviction
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.cluster.catch_up import CatchUp
from crdtsync.replication.cluster.clones import Clones
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.cluster.eviction import Eviction
from crdtsync.replication.cluster.founding import Founding
from crdtsync.replication.cluster.holdings import Holdings
from crdtsync.replication.cluster.loading import Loader
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.cluster.queries import Queries
from crdtsync.replication.context import Context, Random
from crdtsync.replication.edge.server import EdgeServer
from crdtsync.replication.effects import Effect
from crdtsync.replication.gc import GarbageCollector
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.links.heartbeat import Heartbeats
from crdtsync.replication.lost_events import LostEvents
from crdtsync.replication.peers import BULK, Link, Peer
from crdtsync.replication.retirement import Retirement
from crdtsync.replication.status import snapshot
from crdtsync.replication.store_protocol import ReplicaStore
from crdtsync.replication.sync.gossip import SMALL, Gossip
from crdtsync.replication.sync.repair import Repair
from crdtsync.replication.sync.transfers import RequestedPull, Transfers
from crdtsync.replication.tuning import TUNING, Tuning
from crdtsync.replication.validate import check

FAULT_PAUSE = 1.0  # seconds that a bucket is not pulled from a peer that sent invalid rows
Handler = Callable[[Link, Peer, Any], None]


class Engine:
    """The replication state machine of one node. Not thread-safe: drive it from one thread."""

    def __init__(
        self, store: ReplicaStore, settings: Config, rng: Random, now: float, wall_ms: int, address: str = "",
        tuning: Tuning = TUNING,
    ) -> None:  # fmt: skip
        """`now` is monotonic seconds, `wall_ms` is Unix time in milliseconds, and `address` is what peers dial."""
        address = address or settings.advertise or settings.listen
        ctx = self.ctx = Context(store, settings, rng, now, wall_ms, address, tuning)
        self.dialer = Dialer(ctx)
        self.handshake = Handshake(
            ctx, self.dialer,
            on_ready=self._link_ready, on_lost=self._link_lost,
            on_evicted=self._evicted_greeted, on_left=self._peer_left,
        )  # fmt: skip
        self.compatibility = Compatibility(ctx, self.handshake, expire=self._expire_joiner)
        self.membership = Membership(
            ctx, self.handshake, self.dialer, self.compatibility,
            on_removed=self._removed, on_change=self._members_changed, on_list=self._list_merged,
            handed_over=self._handed_over,
        )  # fmt: skip
        self.eviction = Eviction(ctx, self.membership, agrees=self._agrees)
        self.transfers = Transfers(
            ctx, self.compatibility, install=self._install, on_applied=self._pull_applied, on_failed=self._pull_failed
        )
        self.bootstrap = Bootstrap(
            ctx, self.handshake, self.dialer, self.compatibility, self.membership, self.transfers,
            on_resync=self._reset_for_bootstrap, on_joined=self._joined, wanted=self._join_holding,
        )  # fmt: skip
        self.clones = Clones(ctx, self.handshake, self.bootstrap)
        self.gossip = Gossip(ctx, self.compatibility, self.membership, self.transfers, self.bootstrap)
        self.founding = Founding(ctx, self.dialer, self.membership, self.bootstrap, send=self._send_heartbeat)
        self.heartbeats = Heartbeats(
            ctx, self.handshake, self.dialer, self.membership, self.bootstrap, self.founding, self.gossip
        )
        self.auto_eviction = AutoEviction(ctx, self.eviction, self.heartbeats)
        self.gc = GarbageCollector(ctx)
        self.repair = Repair(ctx, self.transfers, self.bootstrap)
        self.lost_events = LostEvents(ctx)
        self.queries = Queries(ctx, self.dialer, self.membership, on_answer=self._answered)
        self.loader = Loader(ctx, self.queries, self.transfers, self.bootstrap)
        self.holdings = Holdings(
            ctx, self.membership, self.queries, self.loader, on_ready=self._bucket_loaded, on_dropped=self._dropped
        )
        self.edges = EdgeServer(
            ctx, self.handshake, self.membership, self.lost_events, seek=self.queries.seek, on_upload=self._uploaded
        )
        self.retirement = Retirement(ctx, self.gossip, self.edges.in_use)
        self._components = (
            self.handshake, self.dialer, self.bootstrap, self.membership, self.eviction, self.auto_eviction,
            self.retirement,  # before gossip and heartbeats, which send what it has written
            self.gossip, self.heartbeats, self.repair, self.gc, self.compatibility, self.founding,
            self.holdings,
            self.edges,
            self.transfers,  # last, so that the other components' messages go out before bulk data
        )  # fmt: skip
        self._dues = [part.due for part in self._components]  # polled after every event
        self._wakeup_at: float | None = None
        self._handlers: dict[type[m.Message], Handler] = {
            m.Announce: self._on_heartbeat,
            m.JoinRequest: self.membership.on_join_request,
            m.JoinAccept: self.bootstrap.on_join_accept,
            m.JoinDone: self.membership.on_join_done,
            m.Pull: self.transfers.serve,
            m.Part: self._on_part,
            m.Credit: self._on_credit,
            m.Abort: self._on_abort,
            m.RepairRequest: self.repair.on_request,
            m.RepairReply: self.repair.on_reply,
            m.MembersUpdate: self._on_members_update,
            m.Bye: self._on_bye,
            m.HoldingQuery: self.queries.on_query,
            m.HoldingAnswer: self.queries.on_holding_answer,
        }
        self._enter_initial_state()
        self.catch_up = CatchUp(ctx, self.dialer, self.transfers)

    def _enter_initial_state(self) -> None:
        """Choose the initial node state from what is on disk."""
        ctx, store = self.ctx, self.ctx.store
        if ctx.settings.new_cluster and store.identity.cluster():
            self._found_new_cluster()
        mine = ctx.me()
        if store.identity.cluster() == 0:
            if ctx.settings.join:
                self.bootstrap.begin(states.JOINING, "the directory belongs to no cluster yet")
        elif mine is None or mine.state in (JOINING, LEFT):
            self.bootstrap.begin(states.JOINING, "it has left, or had not finished joining")
        elif mine.state == EVICTED:
            self.bootstrap.begin(states.STARTING_OVER, "it was evicted, or is behind the GC horizon")
        else:
            self.membership.advertise()
            self.holdings.start()

    def _found_new_cluster(self) -> None:
        """Apply `new_cluster`: found a cluster from a restored backup or a removed node. Other members must rejoin.

        Raises MembershipMisuse if this node is one of several members. The setting may have been left on by mistake,
        and would then evict the others at every restart.
        """
        ctx, store = self.ctx, self.ctx.store
        mine = ctx.me() or MemberRecord(node=store.node, epoch=1, state=JOINING)
        others = [record for record in store.identity.members().values() if record.node != store.node]
        if mine.state != MEMBER:
            # RULE: edge nodes follow only a restored directory. The cluster of a removed node is still there.
            is_restored = mine.state == JOINING and not others
            random = ctx.rng.getrandbits(64)
            store.identity.publish(restored_id(store.identity.cluster(), random >> 32) if is_restored else random | 1)
            mine = msgspec.structs.replace(
                mine, epoch=mine.epoch + 1, state=MEMBER, start=store.identity.start, features=store.identity.features
            )
            store.identity.put_members([mine, *(msgspec.structs.replace(record, state=EVICTED) for record in others)])
            ctx.persist()
        elif members := ", ".join(sorted(record.node for record in others if record.state == MEMBER)):
            raise MembershipMisuse(
                f"new_cluster is set, but the cluster of this directory has other members: {members}.",
                hint="Unset it to stay with them. For a separate cluster, restore a backup with --new-cluster.",
            )

    # -- the event loop
    def receive(self, link: int, message: m.Message, now: float, wall_ms: int) -> None:
        """Handle a message from a link. An invalid message neither raises nor changes replicated state."""
        self._set_time(now, wall_ms)
        known = self.ctx.links.get(link)
        if self.edges.receive(link, message) or known is None:
            return
        try:
            check(message, self.ctx.settings)
            self._dispatch(known, message)
        except PeerFault as fault:
            self._peer_fault(known, message, fault)
        except EnvironmentFault as error:
            self._local_fault(known, message, error)

    def tick(self, now: float, wall_ms: int) -> None:
        """Run the timers that are due."""
        self.ctx.lateness.ran(self._wakeup_at, now)
        self._wakeup_at = None
        self._set_time(now, wall_ms)
        for part in self._components:
            try:
                part.tick()
            except EnvironmentFault as error:
                self.ctx.count(error)

    def local(self, now: float, buckets: Iterable[str] = ()) -> None:
        """Schedule a push after a local write to `buckets`. If none are given, any bucket may have changed."""
        self.ctx.now = max(self.ctx.now, now)
        buckets = tuple(buckets)
        if buckets:
            self.gossip.local(buckets)
        else:
            self.gossip.push_all()
        self.edges.changed(buckets)

    def is_light(self, link: int, message: m.Message) -> bool:
        """Return whether a message is quick to handle, also under the store's lock: a small push or its Credit."""
        if link in self.edges.devices:
            return False
        if type(message) is m.Credit:
            return message.push
        if type(message) is not m.Part or not message.push or message.rows.size() > SMALL:
            return False
        return not self.gossip.parked.bytes and not self.ctx.store.resync.is_pending(message.bucket)

    def push_is_light(self) -> bool:
        """Return whether a push is due and is quick to make, also under the store's lock."""
        return self.gossip.push_is_light()

    def push(self) -> None:
        """Make the push that is due, without running the other timers as `tick` would."""
        try:
            self.gossip.flush()
        except EnvironmentFault as error:
            self.ctx.count(error)

    def can_wait(self, wakeup: float | None) -> bool:
        """Return whether `take_effects` and `next_wakeup` can wait for some milliseconds after a light step.

        They can if the effects only acknowledge pushes whose sender has credit for more, and no timer that passes data
        on has moved before `wakeup`, which is the last result of `next_wakeup`.
        """
        gossip = self.gossip
        if wakeup is None or len(self.ctx.effects) != gossip.credits_unsent or not gossip.credits_can_wait():
            return False
        return wakeup <= min(gossip.due(), self.heartbeats.due(), self.edges.due())

    def next_wakeup(self) -> float | None:
        """Return the time by which `tick` must be called next."""
        self._wakeup_at = min([due() for due in self._dues])
        return self._wakeup_at

    def take_effects(self) -> list[Effect]:
        """Return and clear the pending effects, in order; see `driver.Driver`."""
        self.holdings.notice()
        if self.catch_up.is_pending:
            self.catch_up.check()
        if self.catch_up.is_alone:
            self.catch_up.warn_if_still_alone()
        self.gossip.credits_unsent = self.gossip.credited_bytes = 0
        effects, self.ctx.effects = self.ctx.effects, []
        return effects

    # -- links
    def link_up(
        self, link: int, address: str, outgoing: bool, now: float, node: str = "", edge_role: str | None = None
    ) -> None:
        """Handle a new connection. `outgoing` means this node dialed.

        `node` is the name in the peer's certificate, and `edge_role` the role in it if it is an edge node's.
        """
        self.ctx.now = max(self.ctx.now, now)
        self.edges.link_up(link, edge_role)
        self.handshake.link_up(link, address, outgoing, node)

    def link_moved(self, link: int, now: float) -> None:
        """Note that a large message is crossing a slow link. The peer is alive, and its answers are only late."""
        self.ctx.now = max(self.ctx.now, now)
        known = self.ctx.links.get(link)
        if link in self.edges.devices:
            self.edges.devices[link].session.on_moved()
        elif known is not None and known.peer is not None:
            known.peer.detector.heard(self.ctx.now)
            self.transfers.on_link_moved(known)

    def link_down(self, link: int, now: float) -> None:
        """Handle a closed connection."""
        self.ctx.now = max(self.ctx.now, now)
        self.handshake.link_down(link)
        self.edges.link_down(link)

    def connect_failed(self, address: str, now: float) -> None:
        """Handle a failed attempt to dial an address."""
        self.ctx.now = max(self.ctx.now, now)
        self.ctx.counters["connects_failed"] += 1
        self.dialer.failed(address)

    def resolved(self, name: str, addresses: Sequence[str], now: float) -> None:
        """Handle the lookup of a "host:port" with a DNS name. `addresses` is empty if it failed."""
        self.ctx.now = max(self.ctx.now, now)
        self.dialer.resolved(name, addresses)

    # -- operations for the node
    @property
    def state(self) -> str:
        """The node state: member, joining, starting_over, leaving, left or superseded."""
        return self.ctx.state

    @property
    def writable(self) -> bool:
        """Whether local writes are allowed. Read it under the store's lock."""
        return self.ctx.state == states.MEMBER

    def access(self, bucket: str) -> str:
        """Return "held", "loading", "dropping" or "absent". Any thread may call this; a writer holds the store's lock.

        The "placement" notification follows every change of an answer.
        """
        return self.ctx.replica.access(bucket)

    @property
    def holds_all(self) -> bool:
        """Whether `access` is "held" for all but partitions. This ends only in `set_buckets`, or in a bootstrap."""
        return self.holdings.holds_all

    def placement(self) -> Placement:
        """Return who holds which bucket. Any thread may call this."""
        return self.ctx.replica.placement()

    def set_buckets(self, patterns: Iterable[str] | None, force: bool, now: float) -> None:
        """Begin to hold exactly the buckets that match `patterns`, or all if None.

        Raises LastHolder unless `force` is set, MembershipMisuse and ValueError.
        """
        self.ctx.now = max(self.ctx.now, now)
        self.holdings.set_buckets(patterns, force)

    def leave(self, now: float, force: bool = False) -> None:
        """Begin to leave gracefully, which ends when `state` is "left".

        Raises MembershipMisuse if that is not possible, and LastHolder unless `force` is set.
        """
        self.ctx.now = max(self.ctx.now, now)
        with self.ctx.store.lock:
            self.holdings.leave(force)
        self.gossip.push_all()

    def found(self, now: float) -> None:
        """Create a cluster with this node as its first member, unless it already belongs to one."""
        self.ctx.now = max(self.ctx.now, now)
        if self.ctx.may_found():
            raise MembershipMisuse("The node has no cluster yet, and bootstrap_expect forbids it to found one alone.")
        self.membership.found()
        self.ctx.persist()

    def join(self, addresses: Sequence[str], now: float) -> list[str]:
        """Add seed addresses. A node that has no cluster, or has left it, joins through them.

        Return the addresses that are new. Raises MembershipMisuse if the node is leaving or superseded.
        """
        ctx = self.ctx
        ctx.now = max(ctx.now, now)
        if ctx.state in (states.LEAVING, states.SUPERSEDED):
            raise MembershipMisuse(f"The node cannot join while it is {ctx.state}.")
        fresh = self.dialer.add_seeds(addresses)
        if ctx.state == states.LEFT or (ctx.state == states.MEMBER and ctx.store.identity.cluster() == 0):
            with ctx.store.lock:  # writers check the state under this lock
                self.bootstrap.begin(states.JOINING, "join() was called")
            self._reset_for_bootstrap()
        return fresh

    def met(self, addresses: Iterable[str]) -> bool:
        """Return whether one of the seed addresses led to a peer that is linked now, or to this node itself."""
        linked = {self.ctx.store.node, *(peer.node for peer in self.ctx.ready_peers())}
        return any(self.dialer.seeds.get(address) in linked for address in self.dialer.names.expand(addresses))

    def entered(self) -> tuple[str, int]:
        """Return the bootstrap's progress: the sponsor, or "" if there is none, and a counter that grows with work."""
        return self.bootstrap.sponsor, self.transfers.taken + self.compatibility.steps

    def give_up_joining(self, addresses: Iterable[str], now: float) -> bool:
        """Cancel `join` and forget these addresses. Return False, changing nothing, if a sponsor has been found."""
        self.ctx.now = max(self.ctx.now, now)
        if self.ctx.state == states.MEMBER or self.bootstrap.cancel_join():
            self.dialer.drop_seeds(addresses)
            return True
        return False

    def evict(self, node: str, force: bool, now: float) -> None:
        """Propose to evict a member, or with `force` evict it without a vote.

        The "eviction" notification reports the outcome. Raises QuorumMissing if no majority is reachable for the vote.
        """
        self.ctx.now = max(self.ctx.now, now)
        self.eviction.evict(node, force)

    def reachable(self) -> list[str]:
        """Return the names of the other reachable members."""
        return self.ctx.reachable()

    def hurry(self, now: float) -> None:
        """Push what peers lack, and dial those without a link now, whatever their backoff."""
        self.ctx.now = max(self.ctx.now, now)
        self.gossip.hurry()
        self.dialer.hurry()

    def is_dialing(self) -> bool:
        """Return whether a dial may still give a link: not every address has failed since `hurry`."""
        return self.dialer.is_dialing()

    def close(self, now: float) -> None:
        """Begin shutdown by pushing what peers lack. Poll `drained`, then call `bye`."""
        self.ctx.now = max(self.ctx.now, now)
        self.gossip.hurry()

    def drained(self) -> bool:
        """Return whether some linked holder is known to have all local events, unless no holder is linked."""
        store, partners, placement = self.ctx.store, self.ctx.partners(), self.placement()
        if placement.partial:
            return all(self._drained(bucket, placement) for bucket in self.ctx.replica.copies())
        return not partners or any(
            all(
                not missing(peer.clock.get(bucket, {}), store.buckets.clock(bucket)) for bucket in store.buckets.names()
            )
            for peer in partners
        )

    def _drained(self, bucket: str, placement: Placement) -> bool:
        clock = self.ctx.store.buckets.clock(bucket)
        holders = [peer for peer in self.ctx.partners() if placement.access(peer.node, bucket) == HELD]
        return not holders or any(not missing(peer.clock.get(bucket, {}), clock) for peer in holders)

    def passed_on(self, node: str, bucket: str) -> None:
        """Note that a member has on disk all that this superseded node has of a bucket."""
        peer, clock = self.ctx.peer(node), self.ctx.store.buckets.clock(bucket)
        peer.note_clocks(m.BucketClocks(bucket, clock, clock))

    def bye(self, now: float) -> None:
        """Send a last heartbeat and Bye on every link, and close it."""
        self.ctx.now = max(self.ctx.now, now)
        self.heartbeats.send_last()
        self.edges.bye()
        for link in list(self.ctx.links.values()):
            self.ctx.send(link, m.Bye(reason="closing"))
            self.handshake.drop(link, "closing")

    def token_lost(self, bucket: str, clock: m.Clock) -> bool:
        """Return whether some event in `clock` is known to be lost; see `lost_events`."""
        return self.lost_events.lost(bucket, clock) and not self.edges.may_hold_events(bucket)

    def lost(self, clocks: Mapping[str, m.Clock]) -> bool:
        """Return whether `token_lost` is true for any of these buckets."""
        return any(self.token_lost(bucket, clock) for bucket, clock in clocks.items())

    def absences(self) -> dict[str, float | None]:
        """Return the `absent` of the other members in the status, and the same for the edge nodes."""
        store, indirect = self.ctx.store, self.ctx.intermediaries()
        members = {name for name, each in store.identity.members().items() if each.state == MEMBER}
        found = {name: self.auto_eviction.status(name, is_reached=name in indirect)["absent"] for name in members}
        found.pop(store.node, None)
        return self.edges.absences() | dict(sorted(found.items()))

    def status(self) -> dict[str, Any]:
        """Return the status report as plain values; see `status.snapshot`."""
        report = snapshot(self.ctx, self.transfers, self.gc, self.bootstrap, self.auto_eviction, self.founding) | {
            "placement": self.holdings.status()
        }
        return report | {"retirement": self.retirement.status(), "edges": self.edges.status()}

    # -- dispatch
    def _set_time(self, now: float, wall_ms: int) -> None:
        self.ctx.now, self.ctx.wall_ms = max(self.ctx.now, now), wall_ms

    def _dispatch(self, link: Link, message: m.Message) -> None:
        if isinstance(message, m.Hello):
            self.founding.on_hello(message)
            self.handshake.on_hello(link, message)
        elif isinstance(message, m.Refuse):
            self.handshake.on_refuse(link, message)
        elif link.state == states.READY and link.peer is not None:
            link.peer.detector.heard(self.ctx.now)
            self.handshake.on_accepted()
            if link.state == states.READY and not link.peer.announced:
                self.clones.check(link.peer, message)
            if link.state == states.READY:
                self._handlers[type(message)](link, link.peer, message)
        else:
            self.ctx.counters["before_greeting"] += 1

    def _on_heartbeat(self, link: Link, peer: Peer, announce: m.Announce) -> None:
        is_first = not peer.announced
        self.heartbeats.on_heartbeat(link, peer, announce)
        self.catch_up.on_heartbeat(peer, is_first)

    def _on_part(self, link: Link, peer: Peer, part: m.Part) -> None:
        if part.node != peer.node:
            raise BadTransfer(f"{peer.node} sent a chunk in the name of {part.node}.")
        if part.rows.size() >= BULK:
            link.moved_at = self.ctx.now
        if part.push:
            self.gossip.on_push(link, peer, part)
        else:
            self.transfers.on_part(link, peer, part)
        self.retirement.on_part(part)
        self.edges.changed((part.bucket,))

    def _count_sender(self, part: m.Part, peer: Peer, link: Link) -> None:
        """Process the member list and durable vector in a pull's last chunk, like those of a heartbeat."""
        records = self.ctx.resolve_list(part.members, part.members_digest)
        if records is None:
            return
        self.membership.merge(records, link)
        if link.state == states.READY:
            self.ctx.replica.hear(part.bucket, peer.node, part.synced, records, {} if part.leased else None)
            self.ctx.clock_advanced(part.bucket)

    def _on_credit(self, link: Link, peer: Peer, credit: m.Credit) -> None:
        if credit.push:
            self.gossip.on_credit(peer, credit)
        else:
            self.transfers.on_credit(link, credit)
        self.gossip.resume_deferred(peer)

    def _on_abort(self, link: Link, peer: Peer, abort: m.Abort) -> None:
        if abort.push:
            self.gossip.on_abort(peer, abort)
        else:
            self.transfers.on_abort(link, abort)
        self.gossip.resume_deferred(peer)

    def _on_members_update(self, link: Link, peer: Peer, update: m.MembersUpdate) -> None:
        if self.ctx.is_active():
            self.membership.merge(update.members, link)
        else:
            self.bootstrap.on_members_update(link, peer, update.members)

    def _on_bye(self, link: Link, peer: Peer, bye: m.Bye) -> None:
        if bye.epoch:
            self.membership.on_leave_request(link, peer, bye)
        else:
            self.handshake.drop(link, "bye")

    # -- callbacks: how a component reaches one that is constructed after it
    def _link_ready(self, link: Link, hello: m.Hello) -> None:
        self.membership.on_hello(link, hello)
        if not self.ctx.is_active():
            self.bootstrap.on_hello(link, hello)
        if link.state == states.READY:
            self.clones.on_link_ready(link)
            self.heartbeats.on_link_ready(link)

    def _send_heartbeat(self, link: Link) -> None:
        self.heartbeats.on_link_ready(link)

    def _link_lost(self, link: Link, peer: Peer) -> None:
        self.transfers.on_link_lost(link, peer)
        self.repair.on_link_lost(link)
        self.compatibility.on_link_lost(link)

    def _evicted_greeted(self, hello: m.Hello) -> None:
        self.membership.on_evicted_hello(hello)

    def _peer_left(self, hello: m.Hello, record: MemberRecord) -> None:
        self.membership.on_left_hello(hello, record)

    def _expire_joiner(self, joiner: MemberRecord) -> None:
        self.membership.expire(joiner)

    def _removed(self, reason: str) -> None:
        self.bootstrap.begin_resync(reason)

    def _members_changed(self) -> None:
        self.eviction.on_members_changed()

    def _list_merged(self, author: str, records: Iterable[MemberRecord]) -> None:
        self.eviction.on_member_list(author, records)

    def _agrees(self, ballot: Ballot) -> bool:
        return self.auto_eviction.agrees(ballot)

    def _install(self, part: m.Part, asked: RequestedPull) -> str:
        return self.repair.install(part, asked)

    def _pull_applied(self, asked: RequestedPull, part: m.Part) -> None:
        if self.transfers.joining:
            self.bootstrap.on_pull_applied(asked, part)
            return
        if not self.ctx.replica.has_copy(part.bucket):
            self.loader.on_pull_applied(asked, part)
            self.holdings.wake()
            return
        self.gossip.on_pull_applied(asked, part)
        if asked.link.state == states.READY and self.ctx.is_active():
            self._count_sender(part, asked.peer, asked.link)

    def _pull_failed(self, asked: RequestedPull, code: str) -> None:
        if self.transfers.joining:
            self.bootstrap.on_pull_failed(asked, code)
        elif not self.ctx.replica.has_copy(asked.pull.bucket):
            self.loader.on_pull_failed(asked, code)
        else:
            self.repair.on_pull_failed(asked, code)
            self.gossip.on_pull_failed(asked, code)

    def _uploaded(self, bucket: str) -> None:
        self.gossip.local([bucket])
        self.ctx.clock_advanced(bucket)

    def _joined(self) -> None:
        self.heartbeats.on_joined()
        self.catch_up.on_joined()
        self.holdings.start()

    def _join_holding(self) -> Holding | None:
        return self.holdings.join_holding()

    def _handed_over(self) -> bool:
        return self.holdings.handed_over

    def _answered(self) -> None:
        self.holdings.wake()

    def _bucket_loaded(self, bucket: str) -> None:
        for peer in self.ctx.peers.values():
            if bucket in peer.synced:
                peer.uncounted.add(bucket)
        self.ctx.clock_advanced(bucket)
        self.gossip.on_loaded(bucket)

    def _dropped(self, bucket: str) -> None:
        for part in (self.transfers, self.gossip, self.repair, self.gc):
            part.on_dropped(bucket)

    def _reset_for_bootstrap(self) -> None:
        """Discard peers' version vectors and pending work when a bootstrap begins."""
        self.gossip.reset()
        self.ctx.replica.announced.clear()
        self.gc.reset()
        self.holdings.reset()
        self.membership.has_asked_to_leave = False
        self.compatibility.searches.clear()

    # -- faults
    def _peer_fault(self, link: Link, message: m.Message, fault: PeerFault) -> None:
        """Handle an invalid message: count it, and abort its transfer or refuse the link."""
        ctx = self.ctx
        ctx.counters["peer_faults"] += 1
        ctx.count(fault, link.peer.node if link.peer is not None else link.address)
        if isinstance(message, m.Part) and isinstance(fault, BadTransfer) and link.peer is not None:
            asked = self.transfers.asked.get(message.bucket)
            if not message.push and asked is not None and (asked.link, asked.pull.transfer) == (link, message.transfer):
                self.transfers.abort_pull(asked, "bad")  # now, because the pull blocks the bucket until it times out
            link.peer.hold[message.bucket] = ctx.now + FAULT_PAUSE
            if message.push and link.number in ctx.links:
                ctx.send(link, m.Abort(transfer=message.transfer, push=True, code="bad", text=fault.message))
        elif link.number in ctx.links:
            self.handshake.refuse(link, "fault", fault.message)

    def _local_fault(self, link: Link, message: m.Message, error: EnvironmentFault) -> None:
        """Handle a local fault, such as a full disk, by aborting the incoming transfer as "busy"."""
        ctx = self.ctx
        if isinstance(error, Overloaded):  # flow control, which any burst can cause; a failed checkpoint is logged
            ctx.counters[error.counter] += 1
        else:
            ctx.count(error)
        if not isinstance(message, m.Part):
            return
        asked = self.transfers.asked.get(message.bucket)
        if message.push:
            ctx.send(link, m.Abort(transfer=message.transfer, push=True, code="busy"))
        elif asked is not None and asked.link is link:
            self.transfers.abort_pull(asked, "busy")
