"""In-memory state of links and peers, and the link and node state machines.

A link is one connection. A peer is one node, across all the links it has had. Version vectors are immutable here: they
are joined with `merged`, and equal ones are shared.

    link    greeting --hello accepted--> ready
            greeting --refused, timeout, down--> closed
            ready --down, silent, replaced by another link, fault, bye--> closed

    node    founder of a cluster, or restarted             member
            no cluster and join= is set, or has left       joining --> member
            elected under bootstrap_expect                 joining --> member
            evicted, or behind a GC horizon                starting_over --> member
            member --leave()--> leaving --> left
            leaving --a bucket has no other holder left--> member
            any --a later incarnation of this node is alive--> superseded
"""

from __future__ import annotations

from collections import deque

import msgspec

from crdtsync.clocks.vector import merged
from crdtsync.errors import InvariantViolated
from crdtsync.replication.links.failure_detector import FailureDetector
from crdtsync.replication.messages import Announce, BucketClocks, Clock, FoundingState

GREETING, READY, CLOSED = "greeting", "ready", "closed"
LINK_STATES: dict[str, frozenset[str]] = {
    GREETING: frozenset({READY, CLOSED}),
    READY: frozenset({CLOSED}),
    CLOSED: frozenset(),
}

MEMBER, JOINING, STARTING_OVER = "member", "joining", "starting_over"
LEAVING, LEFT, SUPERSEDED = "leaving", "left", "superseded"
NODE_STATES: dict[str, frozenset[str]] = {
    JOINING: frozenset({MEMBER, STARTING_OVER, SUPERSEDED}),
    STARTING_OVER: frozenset({MEMBER, SUPERSEDED}),
    MEMBER: frozenset({LEAVING, STARTING_OVER, SUPERSEDED}),
    LEAVING: frozenset({LEFT, MEMBER, STARTING_OVER, SUPERSEDED}),
    LEFT: frozenset(),
    SUPERSEDED: frozenset(),
}
ACTIVE_STATES = frozenset({MEMBER, LEAVING})  # states in which a node may push, serve and receive
BULK = 128 * 1024  # bytes of rows that noticeably delay later messages on a link
LATER_KEPT = 16  # relayed heartbeats kept from a later incarnation than the one on a peer's link
PUSHES_KEPT = 256  # ids of the latest pushes to a peer; far more than can be in flight in one bucket
SKEW_SAMPLES = 8  # heartbeats over which clock skew is estimated; the least delayed one is used


def step(table: dict[str, frozenset[str]], old: str, new: str) -> str:
    """Return `new` if `table` allows the transition from `old`. Raises InvariantViolated otherwise."""
    if new not in table[old]:
        raise InvariantViolated(f"Invalid state transition from {old} to {new}.")
    return new


class Link:
    """One connection, from its `link_up` to its `link_down`."""

    def __init__(self, number: int, address: str, outgoing: bool, now: float, node: str = "") -> None:
        self.number, self.address, self.outgoing, self.opened = number, address, outgoing, now
        self.node = node  # the node name in the peer's certificate; "" without TLS
        self.name = node  # likewise, or else the name in its Hello
        self.is_ours = outgoing or bool(node)  # whether the peer is meant to replicate with this node
        self.state = GREETING
        self.peer: Peer | None = None  # set once the link is ready
        self.sent_clocks: dict[str, tuple[Clock, Clock, Clock | None]] = {}  # bucket -> vectors sent in heartbeats
        # Author -> (its incarnation, epoch and drops, the vectors relayed for those, by bucket).
        self.relayed: dict[str, tuple[tuple[int, int, int], dict[str, Clock]]] = {}
        self.pulled: dict[str, int] = {}  # bucket -> id of the peer's latest pull
        self.announcements = 0
        self.members_digest = 0  # of the member list that the peer last reported; 0 if unknown
        self.features_digest = 0  # the same for the features in that list
        self.withheld: dict[str, float] = {}  # bucket that the peer cannot read -> earliest time to offer it again
        self.greeted = ""  # the node state in the peer's Hello
        self.sponsored = 0  # epoch at which the peer was admitted over this link; 0 if it has not asked
        self.moved_at = float("-inf")  # when bulk data last made progress, which delays other messages
        self.founding: FoundingState | None = None  # from the peer's latest heartbeat
        self.founding_sent: FoundingState | None = None  # from this node's
        self.digests_sent = (0, 0)  # of the member list and its features, in the latest heartbeat
        self.digests_since = 0  # seq of the first heartbeat that had those
        # The rest is for spokes; see links/star.py.
        self.idle_interval = 0.0  # seconds between heartbeats without news; 0 if none may be skipped
        self.announced_at = self.stable_sent_at = float("-inf")
        self.has_sent_changes = False  # since its last rest
        self.owes_answer = False  # the peer has asked for a heartbeat
        self.reach: frozenset[str] = frozenset()  # the members that are reached through the peer
        self.reach_sent = b""
        self.stable_sent: dict[str, tuple[int, Clock]] = {}  # by bucket, with the digest of the member list
        self.stable_heard: dict[str, tuple[int, BucketClocks]] = {}  # likewise, those that do not count yet

    @property
    def is_summarized(self) -> bool:
        """Whether the peer is a spoke that gets summaries in place of relayed heartbeats."""
        return bool(self.idle_interval) and self.peer is not None and self.peer.is_spoke

    def become(self, state: str) -> None:
        """Move to `state`, which LINK_STATES must allow."""
        self.state = step(LINK_STATES, self.state, state)


class Push(msgspec.Struct, frozen=True):
    """An unacknowledged push."""

    claim: Clock
    sent_at: float
    size: int  # bytes of its rows
    is_overwritten: bool  # it is large, and many of its rows were overwritten while it was collected


class Peer:
    """What is known about another node, directly or through relays."""

    def __init__(self, node: str, heartbeat_interval: float, now: float) -> None:
        self.node = node
        self.start = self.instance = self.actor = 0
        self.epoch = 0  # of its member record, as it last reported
        self.state = ""  # its node state, from its Hello or a later heartbeat
        self.is_spoke = False  # its Hello had no address
        self.transfer_bytes_max = 0  # its setting, from its Hello
        self.features: tuple[str, ...] = ()  # from its Hello
        self.lacks: frozenset[str] = frozenset()  # features that this node has and the peer does not
        self.link: Link | None = None  # the ready link
        self.detector = FailureDetector(heartbeat_interval, now)
        self.rows_wasted: dict[str, int] = {}  # by bucket, in the deltas to it that were cut since the last whole one
        self.skew_ms = 0
        self.skews: deque[int] = deque(maxlen=SKEW_SAMPLES)  # recent samples of its clock's lead, in ms
        self.last_announce: Announce | None = None  # kept for relaying its identity and member list
        self.clocks_as_of = self.list_as_of = (0, 0)  # (incarnation, seq) of its latest vectors and latest list
        self.since = (0, 0)  # of the first heartbeat in its current epoch; older ones may be from another epoch
        self.synced: dict[str, Clock] = {}  # its reported durable version vectors
        self.leased: dict[str, Clock] = {}  # what its edge nodes have of those, in the buckets that they have leased
        self.uncounted: set[str] = set()  # buckets whose durable vector does not count for GC yet
        self.clock: dict[str, Clock] = {}  # what it is known to hold
        self.drops = 0  # of its holding when it reported those vectors
        self.silent: set[str] = set()  # buckets for which it reports no vector because they have corrupt rows
        self.announce_seq = 0  # of the latest heartbeat of its current incarnation, on any link
        self.last_push = 0  # likewise the id of its latest push; see cluster/clones.py
        self.pushes_sent: deque[int] = deque(maxlen=PUSHES_KEPT)  # ids, on any link
        self.latest_heartbeat = (0, 0)  # (incarnation, seq) of its latest heartbeat, direct or relayed
        self.relayed_at = 0.0  # when a new relayed heartbeat last arrived
        self.later: deque[tuple[Link, Announce]] = deque(maxlen=LATER_KEPT)  # deferred until the old link closes
        self.new_session(now)

    def new_session(self, now: float) -> None:
        """Reset the per-link state when a link opens or closes. Nothing is in flight any more."""
        self.announced = False  # whether it has sent a heartbeat on this link
        self.answered = 0  # seq of this node's latest heartbeat that it has acknowledged
        self.believed: dict[str, Clock] = dict(self.clock)
        self.in_flight: dict[str, dict[int, Push]] = {}  # bucket -> transfer -> push
        self.in_flight_bytes = 0  # total over all pushes in flight
        self.waiting: set[str] = set()  # buckets to push again once there is credit
        self.held: set[str] = set()  # buckets with a large push, deferred until less is in flight
        self.paused: dict[str, float] = {}  # bucket -> earliest time of the next push
        self.too_large: dict[str, Clock] = {}  # bucket -> the entries that were too far behind for a push
        self.hold: dict[str, float] = {}  # bucket -> earliest time of the next pull
        self.unanswered_pulls: dict[str, int] = {}  # bucket -> pulls in a row that timed out before their first chunk
        self.unsure_until = float("-inf")  # until then, do not assume that other nodes' pushes reach it
        self.detector.heard(now)

    def forget(self, now: float) -> None:
        """Discard what it reported. After a restart or a resync it may hold less."""
        self.clock, self.synced, self.uncounted, self.last_announce = {}, {}, set(), None
        self.clocks_as_of = self.list_as_of = self.since = (0, 0)
        self.silent, self.leased = set(), {}
        self.later.clear()
        self.new_session(now)

    def reset_clocks(self) -> None:
        """Discard its version vectors, because it is rejoining or has rejoined at a later epoch."""
        self.clock, self.synced, self.uncounted, self.since = {}, {}, set(), (0, 0)
        self.leased = {}

    def note_drops(self, drops: int) -> None:
        """Discard its version vectors if it has dropped buckets since it reported them."""
        if drops != self.drops:
            self.drops, self.believed, self.silent = drops, {}, set()
            self.clock, self.synced, self.leased, self.uncounted = {}, {}, {}, set()
            self.in_flight, self.in_flight_bytes = {}, 0

    def note_epoch(self, epoch: int, as_of: tuple[int, int]) -> None:
        """Record the epoch shown by heartbeat `as_of`. Later heartbeats belong to that epoch."""
        if epoch > self.epoch:
            self.epoch = epoch
            self.reset_clocks()
        if epoch == self.epoch and not any(self.since):
            self.since = as_of

    def list_is_current(self) -> bool:
        """Return whether its member list is as recent as its vectors. Until then the vectors must not count for GC."""
        return self.list_as_of >= self.clocks_as_of

    def start_heard(self) -> int:
        """Return the incarnation of its latest heartbeat."""
        return self.last_announce.start if self.last_announce is not None else self.start

    def holds(self, bucket: str, clock: Clock) -> None:
        """Record that it is known to hold `clock`."""
        self.clock[bucket] = merged(self.clock.get(bucket, {}), clock)
        self.believe(bucket, clock)

    def believe(self, bucket: str, clock: Clock) -> None:
        """Record that it will hold `clock` once everything in flight has arrived."""
        self.believed[bucket] = merged(self.believed.get(bucket, {}), clock)

    def disbelieve(self, bucket: str) -> None:
        """Fall back to what it is known to hold, because something sent to it did not arrive."""
        self.believed[bucket] = self.clock.get(bucket, {})
        self.in_flight_bytes -= sum(push.size for push in self.in_flight.pop(bucket, {}).values())

    def pushed(self, bucket: str, transfer: int, push: Push) -> None:
        """Record a push in flight."""
        self.believe(bucket, push.claim)
        self.pushes_sent.append(transfer)
        self.in_flight.setdefault(bucket, {})[transfer] = push
        self.in_flight_bytes += push.size

    def acknowledged(self, bucket: str, transfer: int) -> None:
        """Record that it has acknowledged a push."""
        push = self.in_flight[bucket].pop(transfer)
        self.in_flight_bytes -= push.size
        self.holds(bucket, push.claim)

    def note_clocks(self, clocks: BucketClocks) -> None:
        """Record the version vectors that it reported for a bucket."""
        bucket = clocks.bucket
        if not (clocks.clock or clocks.synced or clocks.whole):
            self.silent.add(bucket)
            return
        self.silent.discard(bucket)
        if clocks.leased is None:
            self.leased.pop(bucket, None)
        else:
            self.leased[bucket] = clocks.leased
        if clocks.whole:
            self.clock[bucket], self.synced[bucket] = clocks.clock, clocks.synced
        else:
            self.clock[bucket] = merged(self.clock.get(bucket, {}), clocks.clock)
            self.synced[bucket] = merged(self.synced.get(bucket, {}), clocks.synced)
        if self.synced[bucket] == self.clock[bucket]:
            self.synced[bucket] = self.clock[bucket]  # share one dict
        self.believe(bucket, self.clock[bucket])
        self.uncounted.add(bucket)
