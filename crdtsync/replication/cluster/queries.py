"""The question that a member asks while it loads or gives up buckets, and the other members' answers.

RULE: a member has the asker's record, and whatever it confirms, on disk before it answers.
RULE: an answer lapses when its author's holding changes, because a bucket may have moved there meanwhile.
RULE: a member that is dropping a bucket, or leaving, does not confirm it. The last holders would rely on each other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from crdtsync.membership.placement import ABSENT, FULL, HELD, LOADING, access_of
from crdtsync.membership.records import MEMBER, Holding, MemberRecord
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import Context
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.messages import BucketClocks, Clock, HoldingAnswer, HoldingQuery
from crdtsync.replication.peers import Link, Peer

ASK_AGAIN = 0.25  # seconds between queries to one member
BYTES_PER_ENTRY = 80  # of a frame, per vector entry offered; three quarters are left for names and the member list


class Answer(NamedTuple):
    """A member's record when it answered, and its buckets among those that this node is loading."""

    record: MemberRecord
    buckets: frozenset[str]

    @property
    def holding(self) -> Holding:
        return self.record.holding or FULL


class Queries:
    """Sends and answers HoldingQuery, and keeps the answers of the current round."""

    def __init__(self, ctx: Context, dialer: Dialer, membership: Membership, on_answer: Callable[[], None]) -> None:
        self.ctx, self.dialer, self.membership, self.on_answer = ctx, dialer, membership, on_answer
        self.round = 0  # chosen with the first query
        self.owed: Mapping[str, Clock] = {}  # bucket being given up -> the vector that another holder must have
        self.confirmed: set[str] = set()  # those of `owed` that one has
        self.leavers: dict[str, tuple[int, int]] = {}  # node that asked while leaving -> its epoch and incarnation
        self._answers: dict[str, Answer] = {}
        self._asked_at: dict[str, float] = {}

    def new_round(self, owed: Mapping[str, Clock]) -> None:
        """Discard all answers, because this node's question has changed."""
        self.round, self.owed, self.confirmed, self._answers, self._asked_at = 0, owed, set(), {}, {}

    def answers(self) -> dict[str, Answer]:
        """Return the answers that are still valid, by member."""
        return {node: one for node, one in self._answers.items() if _same(one.record, self.ctx.record(node))}

    def ask(self, nodes: Iterable[str]) -> None:
        """Query those of these members that are linked and have not been asked just now."""
        ctx = self.ctx
        self.round = self.round or ctx.next_transfer()
        for node in nodes:
            peer = ctx.peers.get(node)
            if peer is None or peer.link is None or peer.state != states.MEMBER:
                continue
            if ctx.now >= self._asked_at.get(node, float("-inf")) + ASK_AGAIN:
                self._asked_at[node] = ctx.now
                members, leaving = ctx.replica.roster().records, ctx.state == states.LEAVING
                query = HoldingQuery(round=self.round, members=members, owed=self._offer(node), leaving=leaving)
                ctx.send(peer.link, query)

    def seek(self, nodes: Iterable[str]) -> None:
        """In a partial mesh, dial a few of these members that are not linked."""
        ctx = self.ctx
        if ctx.links_wanted():
            unlinked = [node for node in nodes if node not in ctx.peers or ctx.peers[node].link is None]
            for node in ctx.rng.sample(unlinked, min(len(unlinked), ctx.tuning.fan_out)):
                self.dialer.seek(node)

    def _offer(self, node: str) -> tuple[BucketClocks, ...]:
        """Return as many of the unconfirmed vectors as fit a query, for the buckets that a member holds."""
        placement, room = self.ctx.replica.placement(), self.ctx.settings.message_bytes_max // BYTES_PER_ENTRY
        offered = []
        for bucket, clock in self.owed.items():
            if room > 0 and bucket not in self.confirmed and placement.access(node, bucket) == HELD:
                offered.append(BucketClocks(bucket, clock, {}))
                room -= len(clock)
        return tuple(offered)

    def on_query(self, link: Link, peer: Peer, query: HoldingQuery) -> None:
        """Answer a member's query."""
        ctx, replica, asker = self.ctx, self.ctx.replica, self._merge(link, peer, query.members)
        if asker is None:
            return
        if query.leaving:
            self.leavers[peer.node] = asker.epoch, asker.start
        else:
            self.leavers.pop(peer.node, None)
        if self.membership.has_asked_to_leave:  # RULE: that request had this node's last list, so it serves no loader
            return
        loading = (name for name in ctx.store.buckets.names() if access_of(asker.holding, name) == LOADING)
        confirmed = (
            one.bucket for one in query.owed
            if ctx.state == states.MEMBER and replica.access(one.bucket) == HELD
            and replica.serves(one.bucket) and replica.has(one.bucket, one.clock)
        )  # fmt: skip
        answer = HoldingAnswer(
            round=query.round, members=replica.roster().records, confirmed=tuple(confirmed),
            buckets=tuple(name for name in loading if replica.access(name) != ABSENT),
        )  # fmt: skip
        ctx.persist()
        ctx.send(link, answer)

    def on_holding_answer(self, link: Link, peer: Peer, answer: HoldingAnswer) -> None:
        """Keep an answer to the current round."""
        author = self._merge(link, peer, answer.members)
        if author is not None and answer.round == self.round:
            self._answers[peer.node] = Answer(author, frozenset(answer.buckets))
            self.confirmed.update(bucket for bucket in answer.confirmed if bucket in self.owed)
            self.on_answer()

    def _merge(self, link: Link, peer: Peer, members: tuple[MemberRecord, ...]) -> MemberRecord | None:
        """Merge a peer's list. Return its own record in it, if both nodes are still members."""
        ctx, own = self.ctx, next((record for record in members if record.node == peer.node), None)
        self.membership.merge(members, link)
        if own is None or own.state != MEMBER or link.state != states.READY or not ctx.is_active():
            return None
        return own if ctx.is_member(peer.node) and not ctx.is_out(peer.node, own.epoch) else None


def _same(then: MemberRecord, now: MemberRecord | None) -> bool:
    """Return whether a member's record is unchanged, except for its votes and its address."""
    if now is None or now.state != MEMBER:
        return False
    return (then.epoch, then.start, then.holding) == (now.epoch, now.start, now.holding)
