"""Detects tokens that can never be satisfied, because their author lost an event before any other node saw it."""

from __future__ import annotations

from crdtsync.membership.placement import LOADING
from crdtsync.membership.records import counted
from crdtsync.replication.context import Context
from crdtsync.replication.messages import Clock

QUERIES_MAX = 1024  # queries kept; the oldest is dropped first


class LostEvents:
    """Records when each missing event was first queried. Every member must reply after that for it to count as lost.

    RULE: a reply is a heartbeat that acknowledges one that this node sent after the query. A heartbeat that was already
    in flight may predate its author's receiving or writing the event.
    RULE: a query restarts when the member list changes or a member restarts. That member may have passed the event to a
    node that had already replied, and then lost it.
    """

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.asked_at: dict[tuple[str, int, int], int] = {}  # (bucket, actor, seq) -> heartbeat seq at the first query
        self.valid_for = (0, 0)  # member list digest and `incarnations_seen` for which the queries are valid

    def lost(self, bucket: str, clock: Clock) -> bool:
        """Return True once some event in `clock` is known to exist on no node.

        That requires that no member still writes under the event's actor, that every member has replied since the first
        query, and that no member covers the event or is withholding its vector until corrupt rows are repaired.
        """
        replica = self.ctx.replica
        placement = replica.placement()
        if not replica.has_copy(bucket):
            return False
        if placement.partial and any(placement.access(node, bucket) == LOADING for node in placement.holdings):
            return False  # a loader reports no vector, and may have the event
        beyond = self.ctx.store.buckets.lacks(bucket, clock)
        return any(self._is_lost(bucket, actor, seq) for actor, seq in beyond.items())

    def _is_lost(self, bucket: str, actor: int, seq: int) -> bool:
        ctx = self.ctx
        asked_at = self._asked(bucket, actor, seq)
        if not ctx.is_active() and ctx.store.identity.cluster() != 0:
            return False
        if actor == ctx.store.identity.actor():
            return True  # this node's actor, beyond what it has written: the event never existed
        for name in counted(ctx.store.identity.members()):
            if name == ctx.store.node:
                continue
            peer = ctx.peers.get(name)
            if peer is None or peer.link is None or not peer.announced or peer.answered <= asked_at:
                return False
            if bucket in peer.silent:
                return False
            theirs = peer.clock.get(bucket, {})
            if peer.actor == actor or theirs.get(actor, 0) >= seq:
                return False
            if not ctx.store.buckets.lacks(bucket, theirs).keys() <= ctx.store.buckets.clock(bucket).keys():
                return False  # an unknown actor may be the marker of a retirement that lists the event
        return True

    def _asked(self, bucket: str, actor: int, seq: int) -> int:
        ctx, query = self.ctx, (bucket, actor, seq)
        valid_for = (ctx.replica.roster().digest, ctx.incarnations_seen)
        if valid_for != self.valid_for:
            self.valid_for = valid_for
            self.asked_at.clear()
        if query not in self.asked_at:
            while len(self.asked_at) >= QUERIES_MAX:
                del self.asked_at[next(iter(self.asked_at))]
            self.asked_at[query] = ctx.want_answers()
        return self.asked_at[query]
