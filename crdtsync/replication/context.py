"""The state that the engine's components share: store, settings, time, peers, links, effects and counters."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Protocol

from crdtsync.config import Config
from crdtsync.errors import CrdtsyncError
from crdtsync.membership.records import EVICTED, JOINING, LEFT, MEMBER, MemberRecord, Members, Roster
from crdtsync.replication import peers as states
from crdtsync.replication.effects import Connect, Disconnect, Effect, Notify, Persist, Resolve, Send
from crdtsync.replication.links.failure_detector import Lateness
from crdtsync.replication.messages import MembersUpdate, Message, Part
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.replica import Replica
from crdtsync.replication.store_protocol import ReplicaStore
from crdtsync.replication.tuning import TUNING, Tuning

log = logging.getLogger("crdtsync.replication")
NEVER = float("inf")
Records = tuple[MemberRecord, ...]
LISTS_CACHED = 16  # sent member lists to cache; must cover the changes that can happen while a heartbeat is in flight
ALL_LINKED = 4  # up to this multiple of full_mesh_max members, every node dials every other
LINKS = 4  # in larger clusters a node aims for this multiple of fan_out links
SUSPECT_PHI = 8.0  # value of the failure detector at which a peer counts as unreachable
ID_BITS_PER_START = 20  # bits of id space per incarnation; incarnations count ms, and no node uses a million ids per ms
ID_MAX = 2**63 - 1


class Random(Protocol):
    """The injected source of randomness. `random.Random` satisfies it."""

    def random(self) -> float: ...
    def uniform(self, a: float, b: float) -> float: ...
    def getrandbits(self, k: int, /) -> int: ...
    def sample(self, population: Any, k: int) -> list[Any]: ...


class Context:
    """Shared state and helpers. Components call each other directly, and emit all their effects through this class."""

    def __init__(
        self, store: ReplicaStore, settings: Config, rng: Random, now: float, wall_ms: int, address: str,
        tuning: Tuning = TUNING,
    ) -> None:  # fmt: skip
        self.store, self.settings, self.tuning, self.rng = store, settings, tuning, rng
        self.now, self.wall_ms, self.address = now, wall_ms, address
        self.replica = Replica(store, settings, on_forget=self._reset_peer_clocks, on_drops=self._note_drops)
        self.state = states.MEMBER
        self.peers: dict[str, Peer] = {}
        self.links: dict[int, Link] = {}
        self.effects: list[Effect] = []
        self.counters: Counter[str] = Counter()
        self.lateness = Lateness()
        self.last_transfer_id = rng.getrandbits(40)  # the last transfer id used
        # Sequence number of this node's latest heartbeat on any link. It exceeds those of earlier incarnations, so that
        # a delayed acknowledgement of one of theirs is not mistaken for a current one.
        self.announce_seq = (store.identity.start << ID_BITS_PER_START) % ID_MAX
        self.lists_sent: dict[int, Records] = {}  # digest -> recently sent member list, oldest first
        self._partners: list[Peer] = []
        self._partners_of: Members | None = None  # the member list that they were chosen from; None after a link change
        self.sent_until: dict[tuple[str, int], int] = {}  # (bucket, own actor) -> its last event that has been sent
        self.incarnations_seen = 0  # handshakes that showed a new incarnation, instance or epoch
        self.answer_wanted = 0  # every peer should soon acknowledge a heartbeat with a greater seq
        self.reached_at: dict[str, float] = {}  # member -> when a peer last said that it reaches that member
        self.all_passed = (0, 0)  # on a spoke: the digest of a member list, and `Announce.passed_ms` for it

    # -- effects
    def send(self, link: Link, message: Message) -> None:
        if type(message) is Part and (own := self.store.identity.actor()) in message.target:
            key = message.bucket, own
            self.sent_until[key] = max(self.sent_until.get(key, 0), message.target[own])
        self.effects.append(Send(link.number, message))

    def connect(self, address: str) -> None:
        self.effects.append(Connect(address))

    def resolve(self, address: str) -> None:
        self.effects.append(Resolve(address))

    def persist(self) -> None:
        if not self.effects or not isinstance(self.effects[-1], Persist):
            self.effects.append(Persist())

    def notify(self, event: str, **details: Any) -> None:
        self.effects.append(Notify(event, details))

    def disconnect(self, link: Link, reason: str) -> None:
        """Ask the transport to close a link. `Handshake.drop` calls this and also updates the engine's state."""
        self.effects.append(Disconnect(link.number, reason))

    # -- members and peers
    def me(self) -> MemberRecord | None:
        return self.store.identity.members().get(self.store.node)

    def record(self, node: str) -> MemberRecord | None:
        return self.store.identity.members().get(node)

    def is_member(self, node: str) -> bool:
        record = self.store.identity.members().get(node)
        return record is not None and record.state == MEMBER

    def is_counted(self, node: str) -> bool:
        record = self.record(node)
        return record is not None and record.state in (JOINING, MEMBER)

    def is_evicted(self, node: str) -> bool:
        record = self.record(node)
        return record is not None and record.state == EVICTED

    def is_out(self, node: str, epoch: int) -> bool:
        """Return whether `node` was evicted at `epoch`, or has rejoined at a later one."""
        record = self.record(node)
        return record is not None and (epoch < record.epoch or (epoch == record.epoch and record.state == EVICTED))

    def members_counted(self) -> int:
        return max(len(self.replica.roster().counted), 1)

    def full_mesh(self) -> bool:
        """Return whether this node pushes to all its peers. Spokes do not make a cluster large."""
        return self.settings.is_spoke or len(self.replica.roster().listening) <= self.tuning.full_mesh_max

    def links_wanted(self) -> int:
        """Return how many links a node aims for in a partial mesh, or 0 if every node dials every other."""
        all_linked = len(self.replica.roster().listening) <= ALL_LINKED * self.tuning.full_mesh_max
        return 0 if all_linked else LINKS * self.tuning.fan_out

    def is_active(self) -> bool:
        """Return whether this node is a bootstrapped member of a cluster, and so may push, serve and receive."""
        return self.state in states.ACTIVE_STATES and self.store.identity.cluster() != 0

    def may_found(self) -> bool:
        """Return whether this node has `bootstrap_expect` and belongs to no cluster yet."""
        return bool(self.settings.bootstrap_expect) and not self.store.identity.cluster()

    def ready_links(self) -> list[Link]:
        return [link for link in self.links.values() if link.state == states.READY]

    def ready_peers(self) -> list[Peer]:
        """Return the peers with a ready link, sorted so that random choices do not depend on arrival order."""
        return sorted((peer for peer in self.peers.values() if peer.link is not None), key=lambda peer: peer.node)

    def set_link(self, peer: Peer, link: Link | None) -> None:
        """Record a peer's ready link, or that it has none."""
        peer.link, self._partners_of = link, None

    def partners(self) -> list[Peer]:
        """Return the members with a ready link: the candidates for pushes and pulls. Do not modify the list."""
        members = self.store.identity.members()
        if members is not self._partners_of:
            self._partners = [peer for peer in self.ready_peers() if self.is_member(peer.node)]
            self._partners_of = members
        return self._partners

    def holders(self, bucket: str) -> list[Peer]:
        """Return the partners that have a complete copy of a bucket."""
        placement, partners = self.replica.placement(), self.partners()
        return [peer for peer in partners if placement.has_copy(peer.node, bucket)] if placement.partial else partners

    def interest(self, node: str) -> Callable[[str], bool] | None:
        """Return a test for the buckets that a peer holds, or None if all buckets concern it."""
        record = self.record(node)
        placement = self.replica.placement()
        if record is None or (record.holding is None and not placement.has_partitions) or not self.is_counted(node):
            return None
        return partial(placement.holds, node)

    def peer(self, node: str) -> Peer:
        """Return the peer with this name, creating it on first use."""
        peer = self.peers.get(node)
        if peer is None:
            peer = self.peers[node] = Peer(node, self.settings.heartbeat_interval, self.now)
        return peer

    def forget(self, peer: Peer) -> None:
        """Drop all state of a disconnected non-member. Anyone can invent names, so they must not accumulate."""
        self.peers.pop(peer.node, None)
        self.replica.heard.pop(peer.node, None)
        self.replica.forget(peer.node)

    def _reset_peer_clocks(self, node: str, epoch: int) -> None:
        """RULE: version vectors that a node reported before it rejoined never count, even once they are covered here.

        Vectors of the new epoch are kept. They are rarely resent, and may arrive before the new record is stored (when
        the disk is full).
        """
        peer = self.peers.get(node)
        if peer is not None and peer.epoch < epoch:
            peer.reset_clocks()

    def _note_drops(self, node: str, drops: int) -> None:
        peer = self.peers.get(node)
        if peer is not None:
            peer.note_drops(drops)
            peer.uncounted.update(peer.synced)

    def phi(self, peer: Peer) -> float:
        return peer.detector.phi(self.now, self.lateness.since(peer.detector.last, self.now))

    def is_suspected(self, peer: Peer) -> bool:
        return self.phi(peer) >= SUSPECT_PHI

    def reachable(self) -> list[str]:
        """Return the members that have a ready link and are not suspected."""
        return [peer.node for peer in self.partners() if not self.is_suspected(peer)]

    def intermediaries(self) -> dict[str, Peer]:
        """Map each member that is reached only through another node, as in a star, to that node."""
        found = {name: peer for peer in self.partners() if peer.link is not None for name in peer.link.reach}
        return {name: peer for name, peer in found.items() if name not in self.peers or self.peers[name].link is None}

    def clock_passed_ms(self, node: str) -> int:
        """Return a time that a member's wall clock is known to have passed, or 0."""
        peer, (digest, passed_ms) = self.peers.get(node), self.all_passed
        last = None if peer is None else peer.last_announce
        if last is not None and (not passed_ms or (peer is not None and peer.link is not None)):
            return last.wall_ms
        return passed_ms if passed_ms and digest == self.replica.roster().digest else 0

    def want_answers(self) -> int:
        """Have every peer acknowledge a new heartbeat soon. Return the seq that its `answered` then exceeds."""
        self.answer_wanted = self.announce_seq
        return self.answer_wanted

    # -- the peers' durable version vectors
    def count_synced(self, author: Peer, bucket: str) -> None:
        """Count a peer's durable vector for GC, if its member list is current and the local vector covers it."""
        synced, leased = author.synced.get(bucket, {}), author.leased.get(bucket)
        if author.list_is_current() and self.replica.hear(bucket, author.node, synced, leased=leased):
            author.uncounted.discard(bucket)

    def clock_advanced(self, bucket: str) -> None:
        """Count the durable vectors that were waiting for the local version vector to advance."""
        for author in self.peers.values():
            if bucket in author.uncounted and self.replica.has(bucket, author.synced.get(bucket, {})):
                self.count_synced(author, bucket)

    # -- member lists sent as digests
    def list_for_link(self, link: Link, records: Records, digest: int) -> Records:
        """Return the records to send on a link: none if the peer has reported a list with the same digest."""
        return () if digest and link.members_digest == digest else records

    def list_to_send(self) -> Roster:
        """Return the member list for sending, and cache it, because a peer may refer to it by digest later."""
        roster = self.replica.roster()
        self.lists_sent.pop(roster.digest, None)
        self.lists_sent[roster.digest] = roster.records
        if len(self.lists_sent) > LISTS_CACHED:
            del self.lists_sent[next(iter(self.lists_sent))]
        return roster

    def resolve_list(self, records: Records, digest: int) -> Records | None:
        """Return a received member list, resolving a bare digest to the current or a recent list; None if unknown.

        Relayed version vectors are rarely resent. Without the cache they would be unusable after every list change.
        """
        if records or not digest:
            return records
        roster = self.replica.roster()
        return roster.records if roster.digest == digest else self.lists_sent.get(digest)

    # -- randomness
    def jitter(self, seconds: float) -> float:
        """Return a random duration between 0.5 and 1.5 times `seconds`."""
        return seconds * self.rng.uniform(0.5, 1.5)

    def sample(self, peers: Iterable[Peer], count: int) -> list[Peer]:
        """Return a random sample of at most `count` peers."""
        pool = list(peers)
        return pool if len(pool) <= count else self.rng.sample(pool, count)

    def next_transfer(self) -> int:
        """Return a transfer id above those of earlier incarnations, so that their delayed Pulls are seen as stale."""
        self.last_transfer_id = (
            max(self.last_transfer_id, (self.store.identity.start << ID_BITS_PER_START) % ID_MAX) + 1
        )
        return self.last_transfer_id

    # -- reporting
    def broadcast_members(self, records: Iterable[MemberRecord], besides: Link | None = None) -> None:
        """Send member records on every ready link except `besides`."""
        news = tuple(records)
        # RULE: a node that stops waiting for a holder must learn which nodes are loading from that holder
        if self.replica.placement().partial and any(record.drops or record.state == LEFT for record in news):
            news = self.replica.roster().records
        for link in self.ready_links():
            if link is not besides:
                self.send(link, MembersUpdate(members=news))

    def report_refusal(self, link: Link, code: str, text: str, hint: str, *, by_peer: bool = False) -> None:
        """Send the notification "refused". Its `peer` is empty for a stranger, and for a node that was removed."""
        is_removed = self.record(link.name) is not None and not self.is_counted(link.name)
        # A node that has lost its directory knows none of its peers, and may have generated a new name.
        is_ours = link.is_ours or (code == "cluster" and not self.store.identity.cluster())
        place = link.address if link.outgoing else link.address.rpartition(":")[0]  # a caller's port keeps changing
        peer = (link.name or place) if is_ours and not is_removed else ""
        self.notify("refused", address=link.address, code=code, text=text, hint=hint, peer=peer, by_peer=by_peer)

    def count(self, error: CrdtsyncError, who: str = "") -> None:
        """Log and count an error. `who` is the peer that caused it, if any."""
        self.counters[error.counter] += 1
        fields = {"error": error.counter, "peer": who}
        log.warning("%s: %s%s", self.store.node, f"from {who}: " if who else "", error, extra=fields)
