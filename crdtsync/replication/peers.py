"""Links and peers: what is known of each, and the tables of states they go through.

A link is one connection; a peer is one node, whatever links it has had.  Everything here is volatile.
Clocks are values: joined by `merged`, never changed, and shared where they are equal.

    link    greeting --hello accepted--> ready
            greeting --refused, time-out, down--> closed
            ready --down, silent, replaced by another link, fault, bye--> closed

    node    founder of a cluster, or restarted          member
            empty or private with join=, or has left    joining --> member
            evicted, or below a floor                   starting_over --> member
            member --leave()--> leaving --> left
            any --a later start of this node is alive--> superseded
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from crdtsync.clocks.vector import merged
from crdtsync.errors import InvariantViolated
from crdtsync.replication.links.failure_detector import Detector
from crdtsync.replication.messages import Announce, BucketClocks, Clock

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
    LEAVING: frozenset({LEFT, STARTING_OVER, SUPERSEDED}),
    LEFT: frozenset(),
    SUPERSEDED: frozenset(),
}
WHOLE = frozenset({MEMBER, LEAVING})  # states in which a node may push, serve and take
BULK = 128 * 1024  # bytes of rows that what follows on a link may have to wait for noticeably
LATER_KEPT = 16  # announcements of others about a later start of a peer than that of its link
SKEW_SAMPLES = 8  # announcements of which the promptest tells how a peer's clock stands to ours


def step(table: dict[str, frozenset[str]], old: str, new: str) -> str:
    """`new`, when the table allows it after `old`."""
    if new not in table[old]:
        raise InvariantViolated(f"No way leads from {old} to {new}.")
    return new


class Link:
    """One connection, from its `link_up` to its `link_down`."""

    def __init__(self, number: int, address: str, outgoing: bool, now: float, node: str = "") -> None:
        self.number, self.address, self.outgoing, self.opened = number, address, outgoing, now
        self.node = node  # whose certificate the far end has shown; "" without TLS
        self.state = GREETING
        self.peer: Peer | None = None  # once ready
        self.told: dict[str, tuple[Clock, Clock]] = {}  # bucket -> clocks that the far end has been told
        # Author -> its start and epoch, and the clocks of that time that have been passed on, by bucket.
        self.passed_on: dict[str, tuple[tuple[int, int], dict[str, Clock]]] = {}
        self.pulled: dict[str, int] = {}  # bucket -> latest transfer that the far end has asked for
        self.announcements = 0
        self.members_digest = 0  # of the list that the far end has announced last; 0: none, or it cannot tell
        self.features_digest = 0  # likewise of the features in that list
        self.withheld: dict[str, float] = {}  # bucket with rows that the far end cannot read -> not offered before
        self.greeted = ""  # what the far end's Hello said of itself
        self.sponsored = 0  # epoch at which the far end was let in over it; 0: it has not asked
        self.moved_at = float("-inf")  # when some of BULK last got through: what follows has had to wait

    def become(self, state: str) -> None:
        """Move on in LINK_STATES."""
        self.state = step(LINK_STATES, self.state, state)


class Push(NamedTuple):
    """A push that has not been answered."""

    claim: Clock
    sent_at: float
    size: int  # bytes of its rows


class Peer:
    """One other node, as far as it has been heard of, directly or through others."""

    def __init__(self, node: str, heartbeat_interval: float, now: float) -> None:
        self.node = node
        self.start = self.instance = self.actor = 0
        self.epoch = 0  # of its member record, as it has last shown it itself
        self.state = ""  # what it says of itself: when its link began, or since
        self.transfer_bytes_max = 0  # its setting; 0: an older version, which does not tell
        self.features: tuple[str, ...] = ()  # from its Hello
        self.lacks: frozenset[str] = frozenset()  # features of this node that are not among them
        self.link: Link | None = None  # the ready link
        self.detector = Detector(heartbeat_interval, now)
        self.skew_ms = 0
        self.skews: deque[int] = deque(maxlen=SKEW_SAMPLES)  # ms that its clock seemed to be ahead, lately
        self.last_announce: Announce | None = None  # to be passed on: its identity and member list
        self.clocks_as_of = self.list_as_of = (0, 0)  # start and seq of its latest clocks, and of its latest list
        self.since = (0, 0)  # of the first announcement that has shown its epoch: what is older may be of another
        self.synced: dict[str, Clock] = {}  # what it has announced as being on its disk
        self.uncounted: set[str] = set()  # buckets whose announcement I could not count yet
        self.clock: dict[str, Clock] = {}  # what it is known to hold
        self.silent: set[str] = set()  # buckets that it has and makes no claims about: rows of theirs are damaged
        self.announce_seq = 0  # of the latest announcement of this start of its, on whatever link
        self.word = (0, 0)  # start and seq of its latest announcement, from whomever
        self.heard_of = 0.0  # when one that was news came through others
        self.later: deque[tuple[Link, Announce]] = deque(maxlen=LATER_KEPT)  # of a later start, while a link stands
        self.new_session(now)

    def new_session(self, now: float) -> None:
        """A link is ready, or gone: nothing is in flight, and belief falls back to knowledge."""
        self.announced = False  # it has told its clocks on this link
        self.answered = 0  # seq of the announcement of ours that it had heard when it sent its latest one
        self.believed: dict[str, Clock] = dict(self.clock)
        self.flight: dict[str, dict[int, Push]] = {}  # bucket -> transfer -> push
        self.flight_bytes = 0  # of all of them
        self.waiting: set[str] = set()  # buckets with more to push once there is credit
        self.held: set[str] = set()  # buckets with much to push once less is on its way
        self.paused: dict[str, float] = {}  # bucket -> no pushes before
        self.hold: dict[str, float] = {}  # bucket -> no pulls before
        self.unsure_until = float("-inf")  # others' pushes have not reached it: do not count on them
        self.detector.heard(now)

    def forget(self, now: float) -> None:
        """It has come back in a later life, or started over: it may hold less than it said."""
        self.clock, self.synced, self.uncounted, self.last_announce = {}, {}, set(), None
        self.clocks_as_of = self.list_as_of = self.since = (0, 0)
        self.silent = set()
        self.later.clear()
        self.new_session(now)

    def begins_anew(self) -> None:
        """It is in at a later epoch, or on its way: what it had announced before may be gone."""
        self.clock, self.synced, self.uncounted, self.since = {}, {}, set(), (0, 0)

    def shows(self, epoch: int, as_of: tuple[int, int]) -> None:
        """It announces as of an epoch: what it announces from there on is of that one."""
        if epoch > self.epoch:
            self.epoch = epoch
            self.begins_anew()
        if epoch == self.epoch and not any(self.since):
            self.since = as_of

    def listed(self) -> bool:
        """Whether its list is known as of its latest clocks: before that, none of them may count."""
        return self.list_as_of >= self.clocks_as_of

    def start_heard(self) -> int:
        """The start that its latest announcement was made in."""
        return self.last_announce.start if self.last_announce is not None else self.start

    def holds(self, bucket: str, clock: Clock) -> None:
        """It is known to hold `clock`."""
        self.clock[bucket] = merged(self.clock.get(bucket, {}), clock)
        self.believe(bucket, clock)

    def believe(self, bucket: str, clock: Clock) -> None:
        """It will hold `clock` if all that is on its way arrives."""
        self.believed[bucket] = merged(self.believed.get(bucket, {}), clock)

    def disbelieve(self, bucket: str) -> None:
        """Something has not arrived: fall back to what is known."""
        self.believed[bucket] = self.clock.get(bucket, {})
        self.flight_bytes -= sum(push.size for push in self.flight.pop(bucket, {}).values())

    def pushed(self, bucket: str, transfer: int, push: Push) -> None:
        """A push is on its way to it."""
        self.believe(bucket, push.claim)
        self.flight.setdefault(bucket, {})[transfer] = push
        self.flight_bytes += push.size

    def took(self, bucket: str, transfer: int) -> None:
        """It has applied a push that was on its way."""
        push = self.flight[bucket].pop(transfer)
        self.flight_bytes -= push.size
        self.holds(bucket, push.claim)

    def told(self, clocks: BucketClocks) -> None:
        """It has announced the clocks of a bucket itself."""
        bucket = clocks.bucket
        if not (clocks.clock or clocks.synced or clocks.whole):
            self.silent.add(bucket)
            return
        self.silent.discard(bucket)
        if clocks.whole:
            self.clock[bucket], self.synced[bucket] = clocks.clock, clocks.synced
        else:
            self.clock[bucket] = merged(self.clock.get(bucket, {}), clocks.clock)
            self.synced[bucket] = merged(self.synced.get(bucket, {}), clocks.synced)
        if self.synced[bucket] == self.clock[bucket]:
            self.synced[bucket] = self.clock[bucket]  # held once
        self.believe(bucket, self.clock[bucket])
        self.uncounted.add(bucket)
