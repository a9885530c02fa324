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
from crdtsync.errors import BadTransfer, EnvironmentFault, MembershipMisuse, PeerFault
from crdtsync.membership.records import EVICTED, JOINING, LEFT, MEMBER, Ballot, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.auto_evict import Absence
from crdtsync.replication.cluster.bootstrap import Entry
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.cluster.eviction import Eviction
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import Core, Random
from crdtsync.replication.effects import Effect
from crdtsync.replication.gc import Collection
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Sessions
from crdtsync.replication.links.heartbeat import Announcer
from crdtsync.replication.lost_events import Tokens
from crdtsync.replication.peers import BULK, Link, Peer
from crdtsync.replication.status import snapshot
from crdtsync.replication.store_protocol import ReplicaStore
from crdtsync.replication.sync.gossip import Gossip
from crdtsync.replication.sync.repair import Repair
from crdtsync.replication.sync.transfers import Asked, Transfers
from crdtsync.replication.validate import check

FAULT_PAUSE = 1.0  # seconds that a bucket is not pulled from a peer that sent invalid rows
Handler = Callable[[Link, Peer, Any], None]


class Engine:
    """The replication state machine of one node. Not thread-safe: drive it from one thread."""

    def __init__(
        self, store: ReplicaStore, settings: Config, rng: Random, now: float, wall_ms: int, address: str = ""
    ) -> None:
        """`now` is monotonic seconds, `wall_ms` is Unix time in milliseconds, and `address` is what peers dial."""
        core = self.core = Core(store, settings, rng, now, wall_ms, address or settings.advertise or settings.listen)
        self.dialer = Dialer(core)
        self.sessions = Sessions(
            core, self.dialer,
            on_ready=self._ready, on_lost=self._lost, on_evicted=self._evicted_greeted, on_left=self._peer_left,
        )  # fmt: skip
        self.compatibility = Compatibility(core, self.sessions, expire=self._expire_joiner)
        self.membership = Membership(
            core, self.sessions, self.dialer, self.compatibility,
            told_out=self._removed, on_change=self._members_changed, on_list=self._list_merged,
        )  # fmt: skip
        self.eviction = Eviction(core, self.membership, agrees=self._agrees)
        self.transfers = Transfers(
            core, self.compatibility, install=self._install, on_applied=self._applied, on_failed=self._failed
        )
        self.entry = Entry(
            core, self.sessions, self.dialer, self.compatibility, self.membership, self.transfers,
            on_out=self._out, on_joined=self._joined,
        )  # fmt: skip
        self.gossip = Gossip(core, self.compatibility, self.membership, self.transfers, self.entry)
        self.announcer = Announcer(core, self.sessions, self.dialer, self.membership, self.entry, self.gossip)
        self.absence = Absence(core, self.eviction, self.announcer)
        self.collection = Collection(core)
        self.repair = Repair(core, self.transfers, self.entry)
        self.tokens = Tokens(core)
        self._parts = (
            self.sessions, self.dialer, self.entry, self.membership, self.eviction, self.absence, self.gossip,
            self.announcer, self.repair, self.collection, self.compatibility,
            self.transfers,  # last, so that the other components' messages go out before bulk data
        )  # fmt: skip
        self._dues = [part.due for part in self._parts]  # polled after every event
        self._asked_to_wake: float | None = None
        self._handlers: dict[type[m.Message], Handler] = {
            m.Announce: self.announcer.heard,
            m.JoinRequest: self.membership.asked_to_sponsor,
            m.JoinAccept: self.entry.accepted,
            m.JoinDone: self.membership.joined,
            m.Pull: self.transfers.serve,
            m.Part: self._part,
            m.Credit: self._credit,
            m.Abort: self._abort,
            m.RepairRequest: self.repair.requested,
            m.RepairReply: self.repair.replied,
            m.MembersUpdate: self._members,
            m.Bye: self._bye,
        }
        self._begin()

    def _begin(self) -> None:
        """Choose the initial node state from what is on disk."""
        core, store = self.core, self.core.store
        if core.settings.new_cluster and store.cluster():
            self._found_anew()
        mine = core.me()
        if store.cluster() == 0:
            if core.settings.join:
                self.entry.begin(states.JOINING, "the directory belongs to no cluster yet")
        elif mine is None or mine.state in (JOINING, LEFT):
            self.entry.begin(states.JOINING, "it has left, or had not finished joining")
        elif mine.state == EVICTED:
            self.entry.begin(states.STARTING_OVER, "it was evicted, or is behind the GC horizon")
        else:
            self.membership.advertise()

    def _found_anew(self) -> None:
        """Apply `new_cluster`: found a cluster from a restored backup or a removed node. Other members must rejoin.

        Raises MembershipMisuse if this node is one of several members. The setting may have been left on by mistake,
        and would then evict the others at every restart.
        """
        core, store = self.core, self.core.store
        mine = core.me() or MemberRecord(node=store.node, epoch=1, state=JOINING)
        others = [record for record in store.members().values() if record.node != store.node]
        if mine.state != MEMBER:
            store.publish(core.rng.getrandbits(64) | 1)
            mine = msgspec.structs.replace(
                mine, epoch=mine.epoch + 1, state=MEMBER, start=store.start, features=store.features
            )
            store.put_members([mine, *(msgspec.structs.replace(record, state=EVICTED) for record in others)])
            core.persist()
        elif members := ", ".join(sorted(record.node for record in others if record.state == MEMBER)):
            raise MembershipMisuse(
                f"new_cluster is set, but the cluster of this directory has other members: {members}.",
                hint="Unset it to stay with them. For a separate cluster, restore a backup with --new-cluster.",
            )

    # -- the event loop
    def receive(self, link: int, message: m.Message, now: float, wall_ms: int) -> None:
        """Handle a message from a link. An invalid message neither raises nor changes replicated state."""
        self._time(now, wall_ms)
        known = self.core.links.get(link)
        if known is None:
            return
        try:
            check(message, self.core.settings)
            self._dispatch(known, message)
        except PeerFault as fault:
            self._fault(known, message, fault)
        except EnvironmentFault as trouble:
            self._trouble(known, message, trouble)

    def tick(self, now: float, wall_ms: int) -> None:
        """Run the timers that are due."""
        self.core.lateness.ran(self._asked_to_wake, now)
        self._asked_to_wake = None
        self._time(now, wall_ms)
        for part in self._parts:
            try:
                part.tick()
            except EnvironmentFault as trouble:
                self.core.count(trouble)

    def local(self, now: float, buckets: Iterable[str] = ()) -> None:
        """Schedule a push after a local write to `buckets`. If none are given, any bucket may have changed."""
        self.core.now = max(self.core.now, now)
        self.gossip.local(tuple(buckets) or self.core.store.buckets())

    def next_wakeup(self) -> float | None:
        """Return the time by which `tick` must be called next."""
        self._asked_to_wake = min([due() for due in self._dues])
        return self._asked_to_wake

    def take_effects(self) -> list[Effect]:
        """Return and clear the pending effects, in order; see `driver.Driver`."""
        effects, self.core.effects = self.core.effects, []
        return effects

    # -- links
    def link_up(self, link: int, address: str, outgoing: bool, now: float, node: str = "") -> None:
        """Handle a new connection. `outgoing` means this node dialed; `node` is the name in the peer's certificate."""
        self.core.now = max(self.core.now, now)
        self.sessions.link_up(link, address, outgoing, node)

    def link_down(self, link: int, now: float) -> None:
        """Handle a closed connection."""
        self.core.now = max(self.core.now, now)
        self.sessions.link_down(link)

    def connect_failed(self, address: str, now: float) -> None:
        """Handle a failed attempt to dial an address."""
        self.core.now = max(self.core.now, now)
        self.core.counters["connects_failed"] += 1
        self.dialer.failed(address)

    def set_address(self, address: str) -> None:
        """Set the address that peers dial, once the operating system has chosen the port."""
        self.core.address = address
        self.membership.advertise()

    # -- operations for the node
    @property
    def state(self) -> str:
        """The node state: member, joining, starting_over, leaving, left or superseded."""
        return self.core.state

    @property
    def writable(self) -> bool:
        """Whether local writes are allowed. Read it under the store's lock."""
        return self.core.state in (states.MEMBER, states.SUPERSEDED)

    def leave(self, now: float) -> None:
        """Begin to leave gracefully, which ends when `state` is "left". Raises MembershipMisuse if not possible."""
        self.core.now = max(self.core.now, now)
        with self.core.store.lock:
            self.membership.leave()
        self.gossip.everything()

    def found(self, now: float) -> None:
        """Create a cluster with this node as its first member, unless it already belongs to one."""
        self.core.now = max(self.core.now, now)
        self.membership.found()
        self.core.persist()

    def join(self, addresses: Sequence[str], now: float) -> list[str]:
        """Add seed addresses. A node that has no cluster, or has left it, joins through them.

        Return the addresses that are new. Raises MembershipMisuse if the node is leaving or superseded.
        """
        core = self.core
        core.now = max(core.now, now)
        if core.state in (states.LEAVING, states.SUPERSEDED):
            raise MembershipMisuse(f"The node cannot join while it is {core.state}.")
        fresh = self.dialer.add_seeds(addresses)
        if core.state == states.LEFT or (core.state == states.MEMBER and core.store.cluster() == 0):
            with core.store.lock:  # writers check the state under this lock
                self.entry.begin(states.JOINING, "join() was called")
            self._out()
        return fresh

    def met(self, addresses: Iterable[str]) -> bool:
        """Return whether one of the seed addresses led to a peer that is linked now, or to this node itself."""
        there = {self.core.store.node, *(peer.node for peer in self.core.ready_peers())}
        return any(self.dialer.seeds.get(address) in there for address in addresses)

    def entered(self) -> tuple[str, int]:
        """Return the bootstrap's progress: the sponsor, or "" if there is none, and a counter that grows with work."""
        return self.entry.sponsor, self.transfers.taken + self.compatibility.steps

    def give_up_joining(self, addresses: Iterable[str], now: float) -> bool:
        """Cancel `join` and forget these addresses. Return False, changing nothing, if a sponsor has been found."""
        self.core.now = max(self.core.now, now)
        if self.core.state == states.MEMBER or self.entry.give_up():
            self.dialer.drop_seeds(addresses)
            return True
        return False

    def evict(self, node: str, force: bool, now: float) -> None:
        """Propose to evict a member, or with `force` evict it without a vote.

        The "eviction" notification reports the outcome. Raises QuorumMissing if no majority is reachable for the vote.
        """
        self.core.now = max(self.core.now, now)
        self.eviction.evict(node, force)

    def reachable(self) -> list[str]:
        """Return the names of the other reachable members."""
        return self.core.reachable()

    def close(self, now: float) -> None:
        """Begin shutdown by pushing what peers lack. Poll `drained`, then call `bye`."""
        self.core.now = max(self.core.now, now)
        self.gossip.everything()

    def drained(self) -> bool:
        """Return whether some linked member is known to have all local events, or no member is linked."""
        store, partners = self.core.store, self.core.partners()
        return not partners or any(
            all(not missing(peer.clock.get(bucket, {}), store.clock(bucket)) for bucket in store.buckets())
            for peer in partners
        )

    def bye(self, now: float) -> None:
        """Send Bye on every link and close it."""
        self.core.now = max(self.core.now, now)
        for link in list(self.core.links.values()):
            self.core.send(link, m.Bye(reason="closing"))
            self.sessions.drop(link, "closing")

    def token_lost(self, bucket: str, clock: m.Clock) -> bool:
        """Return whether some event in `clock` is known to be lost; see `lost_events`."""
        return self.tokens.lost(bucket, clock)

    def lost(self, clocks: Mapping[str, m.Clock]) -> bool:
        """Return whether `token_lost` is true for any of these buckets."""
        return any(self.tokens.lost(bucket, clock) for bucket, clock in clocks.items())

    def status(self) -> dict[str, Any]:
        """Return the status report as plain values; see `status.snapshot`."""
        return snapshot(self.core, self.transfers, self.collection, self.entry, self.absence)

    # -- dispatch
    def _time(self, now: float, wall_ms: int) -> None:
        self.core.now, self.core.wall_ms = max(self.core.now, now), wall_ms

    def _dispatch(self, link: Link, message: m.Message) -> None:
        if isinstance(message, m.Hello):
            self.sessions.hello(link, message)
        elif isinstance(message, m.Refuse):
            self.sessions.refused(link, message)
        elif link.state == states.READY and link.peer is not None:
            link.peer.detector.heard(self.core.now)
            self.sessions.accepted()
            if link.state == states.READY:
                self._handlers[type(message)](link, link.peer, message)
        else:
            self.core.counters["before_greeting"] += 1

    def _part(self, link: Link, peer: Peer, part: m.Part) -> None:
        if part.node != peer.node:
            raise BadTransfer(f"{peer.node} sent a chunk in the name of {part.node}.")
        if part.rows.size() >= BULK:
            link.moved_at = self.core.now
        if part.push:
            self.gossip.pushed(link, peer, part)
        else:
            self.transfers.part(link, peer, part)

    def _heard_with(self, part: m.Part, peer: Peer, link: Link) -> None:
        """Process the member list and durable vector in a pull's last chunk, like those of a heartbeat."""
        records = self.core.list_from(part.members, part.members_digest)
        if records is None:
            return
        self.membership.merge(records, link)
        if link.state == states.READY:
            self.core.replica.hear(part.bucket, peer.node, part.synced, records)
            self.core.clock_advanced(part.bucket)

    def _credit(self, link: Link, peer: Peer, credit: m.Credit) -> None:
        if credit.push:
            self.gossip.credit(peer, credit)
        else:
            self.transfers.credit(link, credit)
        self.gossip.go_on(peer)

    def _abort(self, link: Link, peer: Peer, abort: m.Abort) -> None:
        if abort.push:
            self.gossip.aborted(peer, abort)
        else:
            self.transfers.aborted(link, abort)
        self.gossip.go_on(peer)

    def _members(self, link: Link, peer: Peer, update: m.MembersUpdate) -> None:
        if self.core.whole():
            self.membership.merge(update.members, link)
        else:
            self.entry.heard(link, peer, update.members)

    def _bye(self, link: Link, peer: Peer, bye: m.Bye) -> None:
        if bye.epoch:
            self.membership.leaves(link, peer, bye)
        else:
            self.sessions.drop(link, "bye")

    # -- callbacks: how a component reaches one that is constructed after it
    def _ready(self, link: Link, hello: m.Hello) -> None:
        self.membership.hello(link, hello)
        if not self.core.whole():
            self.entry.hello(link, hello)
        if link.state == states.READY:
            self.announcer.ready(link)

    def _lost(self, link: Link, peer: Peer) -> None:
        self.transfers.lost(link, peer)
        self.repair.lost(link)
        self.compatibility.lost(link)

    def _evicted_greeted(self, hello: m.Hello) -> None:
        self.membership.contradicted(hello)

    def _peer_left(self, hello: m.Hello, record: MemberRecord) -> None:
        self.membership.says_it_left(hello, record)

    def _expire_joiner(self, joiner: MemberRecord) -> None:
        self.membership.expire(joiner)

    def _removed(self, reason: str) -> None:
        self.entry.start_over(reason)

    def _members_changed(self) -> None:
        self.eviction.look()

    def _list_merged(self, author: str, records: Iterable[MemberRecord]) -> None:
        self.eviction.heard(author, records)

    def _agrees(self, ballot: Ballot) -> bool:
        return self.absence.agrees(ballot)

    def _install(self, part: m.Part, asked: Asked) -> str:
        return self.repair.install(part, asked)

    def _applied(self, asked: Asked, part: m.Part) -> None:
        if self.transfers.joining:
            self.entry.applied(asked, part)
            return
        self.gossip.applied(asked, part)
        if asked.link.state == states.READY and self.core.whole():
            self._heard_with(part, asked.peer, asked.link)

    def _failed(self, asked: Asked, code: str) -> None:
        if self.transfers.joining:
            self.entry.failed(asked, code)
        else:
            self.repair.failed(asked, code)
            self.gossip.failed(asked, code)

    def _joined(self) -> None:
        self.announcer.joined()

    def _out(self) -> None:
        """Discard peers' version vectors and pending work when a bootstrap begins."""
        self.gossip.out()
        self.core.replica.announced.clear()
        self.collection.forget()
        self.compatibility.searches.clear()

    # -- faults
    def _fault(self, link: Link, message: m.Message, fault: PeerFault) -> None:
        """Handle an invalid message: count it, and abort its transfer or refuse the link."""
        core = self.core
        core.counters["peer_faults"] += 1
        core.count(fault, link.peer.node if link.peer is not None else link.address)
        if isinstance(message, m.Part) and isinstance(fault, BadTransfer) and link.peer is not None:
            asked = self.transfers.asked.get(message.bucket)
            if not message.push and asked is not None and (asked.link, asked.pull.transfer) == (link, message.transfer):
                self.transfers.give_up(asked, "bad")  # now, because the pull blocks the bucket until it times out
            link.peer.hold[message.bucket] = core.now + FAULT_PAUSE
            if message.push and link.number in core.links:
                core.send(link, m.Abort(transfer=message.transfer, push=True, code="bad", text=fault.message))
        elif link.number in core.links:
            self.sessions.refuse(link, "fault", fault.message)

    def _trouble(self, link: Link, message: m.Message, trouble: EnvironmentFault) -> None:
        """Handle a local fault, such as a full disk, by aborting the incoming transfer as "busy"."""
        core = self.core
        core.count(trouble)
        if not isinstance(message, m.Part):
            return
        asked = self.transfers.asked.get(message.bucket)
        if message.push:
            core.send(link, m.Abort(transfer=message.transfer, push=True, code="busy"))
        elif asked is not None and asked.link is link:
            self.transfers.give_up(asked, "busy")
