"""Bootstrap: joining a cluster through a sponsor, and the full resync of a node that was removed.

A joiner asks one member after another until one durably records it as joining. It pulls every bucket that both hold
from that sponsor alone and sends JoinDone. It becomes a member when the sponsor has recorded that. Until then it
accepts no writes, serves nothing and takes no data from other nodes. If the sponsor disappears, it restarts with
another. The buckets that the sponsor does not hold follow afterwards; see `loading`.

A full resync is a join by a node that has state. Every bucket is marked for replacement, and stays readable until the
sponsor's copy is complete. Then the rows that the sponsor does not have on disk go to a rescue file, the sponsor's copy
replaces the bucket, and later writes use a new actor. Progress survives a crash in the buckets' marks and in this
node's own member record: EVICTED restarts the resync, and JOINING resumes it after the completed buckets.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdtsync.errors import BadRecord
from crdtsync.membership.placement import (
    RESERVED,
    Placement,
    by_priority,
)
from crdtsync.membership.records import (
    EVICTED,
    EXPIRED,
    JOINING,
    LEFT,
    MEMBER,
    RANK,
    Holding,
    MemberRecord,
    join_members,
)
from crdtsync.replication import peers as states
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.messages import Hello, JoinAccept, JoinDone, JoinRequest, Part
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.sync.transfers import RequestedPull, Transfers

ANSWER_TIMEOUT = 2.0  # seconds before another member is asked
SPONSOR_TIMEOUT = 5.0  # seconds that a sponsor may be unreachable before it is replaced
REINSTATE_AFTER = 5.0  # seconds that the cluster must have no members before an evicted node reinstates itself
STEP = 0.05  # seconds between bootstrap steps
PULLS_AT_ONCE = 4  # buckets pulled from the sponsor concurrently


class Bootstrap:
    """The state machine that takes this node from joining or resyncing to membership."""

    def __init__(
        self,
        ctx: Context,
        handshake: Handshake,
        dialer: Dialer,
        compatibility: Compatibility,
        membership: Membership,
        transfers: Transfers,
        *,
        on_resync: Callable[[], None],
        on_joined: Callable[[], None],
        wanted: Callable[[], Holding | None],
    ) -> None:
        """`on_resync` is called when a full resync begins, and `on_joined` when this node has become a member.

        `wanted` returns the holding to ask a sponsor for.
        """
        self.ctx, self.handshake, self.dialer, self.transfers = ctx, handshake, dialer, transfers
        self.compatibility, self.membership = compatibility, membership
        self.on_resync, self.on_joined, self.wanted = on_resync, on_joined, wanted
        self.sponsor = ""  # the member that recorded this node as joining
        self.sponsor_seen = ctx.now
        self.cut_off_at: float | None = None  # since when no node has been in reach, while it has a sponsor
        self.through = ""  # the member to ask first
        self.asked, self.asked_at = "", NEVER
        self.pending: set[str] = set()  # buckets not yet received completely
        self.done_at = NEVER  # when to send or resend JoinDone
        self.step_at = NEVER
        self.refused: dict[str, float] = {}  # member -> earliest time to ask it again
        self.lists: dict[str, tuple[MemberRecord, ...]] = {}  # member lists from the Hellos of other resyncing nodes
        self.intact: list[str] = []  # nodes that could reinstate themselves if no member is left
        self.alone_since = NEVER  # when that list last changed

    # -- starting and cancelling
    def begin(self, state: str, reason: str) -> None:
        """Enter `state`, which is JOINING or STARTING_OVER."""
        ctx = self.ctx
        ctx.state = state
        self.transfers.begin_bootstrap()
        self.step_at = ctx.now
        ctx.counters[state] += 1
        ctx.notify("state", state=state, reason=reason)
        self._restart()  # last, because it can fail on a full disk

    def begin_resync(self, reason: str, through: str = "") -> None:
        """Begin a full resync: take a member's state, after rescuing the rows that the member lacks.

        `through` is the member to ask first, normally the one whose GC horizon this node is behind.
        """
        ctx, mine = self.ctx, self.ctx.me()
        if ctx.state not in (states.MEMBER, states.LEAVING) or mine is None:
            return
        log.error("%s: starting a full resync: %s", ctx.store.node, reason)
        try:
            with ctx.store.lock:  # writers check the state under this lock
                states.step(states.NODE_STATES, ctx.state, states.STARTING_OVER)
                ctx.store.identity.put_members([msgspec.structs.replace(mine, state=EVICTED)])
                self.begin(states.STARTING_OVER, reason)
        finally:
            if ctx.state == states.STARTING_OVER:  # peers on existing links see a member and would not sponsor it
                self.through = through
                ctx.persist()
                self.on_resync()
                for link in list(ctx.links.values()):
                    self.handshake.drop(link, "starting over")

    def behind_horizon(self, bucket: str, peer: Peer) -> None:
        """Begin a full resync from `peer`, which has collected tombstones that this node never saw."""
        self.ctx.counters["below_floor"] += 1
        self.ctx.notify("below_floor", bucket=bucket, node=peer.node)
        self.begin_resync(f"behind the GC horizon of {peer.node} in bucket {bucket!r}", through=peer.node)

    def cancel_join(self) -> bool:
        """Cancel a join that has no sponsor yet and restore the previous state. Return whether it was cancelled."""
        ctx, mine = self.ctx, self.ctx.me()
        if ctx.state != states.JOINING or self.sponsor or (mine is not None and mine.state == JOINING):
            return False
        if ctx.may_found():  # as a standalone node it could found a cluster without an election
            return False
        with ctx.store.lock:
            ctx.state = states.LEFT if mine is not None and mine.state == LEFT else states.MEMBER
        self.transfers.end_bootstrap()
        self.step_at = NEVER
        self.asked, self.asked_at = "", NEVER  # a late JoinAccept is ignored
        for link in list(ctx.links.values()):  # a member that recorded this node anyway will expire it
            self.handshake.drop(link, "join cancelled")
        ctx.notify("state", state=ctx.state, reason="no member accepted the join")
        return True

    def _restart(self) -> None:
        """Forget the sponsor, and discard the transfers and staged snapshots of this attempt."""
        store = self.ctx.store
        self.sponsor, self.asked, self.asked_at, self.done_at = "", "", NEVER, NEVER
        self.pending, self.cut_off_at = set(), None
        for asked in list(self.transfers.asked.values()):
            self.transfers.abort_pull(asked, "join restarted")
        for bucket in store.staging.names():
            store.staging.drop(bucket)

    def on_hello(self, link: Link, hello: Hello) -> None:
        """Learn other members, or the list of another resyncing node, from a Hello."""
        if hello.state == states.MEMBER:
            self.dialer.hint(hello.members)
            self.check_sponsor_list(hello.node, hello.members)
        elif hello.cluster == self.ctx.store.identity.cluster() and hello.cluster:
            self.lists[hello.node] = hello.members

    # -- finding a sponsor
    def on_first_heartbeat(self, peer: Peer) -> None:
        """Ask a member that has just become eligible at once, unless another is asked or preferred."""
        if peer.state == states.MEMBER and not (self.sponsor or self.asked) and self.through in ("", peer.node):
            self.step_at = min(self.step_at, self.ctx.now)

    def _request_sponsor(self) -> None:
        ctx = self.ctx
        if self.asked and ctx.now < self.asked_at + ANSWER_TIMEOUT:
            return
        if self.asked:
            self.refused[self.asked] = ctx.now + ANSWER_TIMEOUT
        eligible = [
            peer for peer in ctx.ready_peers()
            if peer.state == states.MEMBER and peer.announced and self.refused.get(peer.node, 0.0) <= ctx.now
            and not ctx.is_out(peer.node, peer.epoch)  # two nodes may have evicted each other
        ]  # fmt: skip
        self.asked, self.asked_at = "", NEVER
        for peer in [peer for peer in eligible if peer.node == self.through] or ctx.sample(eligible, 1):
            if peer.link is not None:
                self._ask(peer.link, peer)
        self._last_resort(bool(eligible))

    def _ask(self, link: Link, peer: Peer) -> None:
        ctx = self.ctx
        if not self._keeps_rows() or self.compatibility.may_bring_rows(link, peer):
            self.asked, self.asked_at = peer.node, ctx.now
            ctx.send(link, JoinRequest(node=ctx.store.node, address=ctx.address, holding=self.wanted()))

    def _keeps_rows(self) -> bool:
        """Return whether this node brings its rows into the cluster, instead of replacing them with the sponsor's."""
        mine = self.ctx.me()
        return not self.ctx.store.identity.cluster() or (mine is not None and mine.state == JOINING)

    def _last_resort(self, eligible: bool) -> None:
        """RULE: if all nodes are evicted, the eligible node with the lowest name among those linked reinstates itself.

        Votes always leave a member, but forced evictions may not.
        """
        ctx, intact = self.ctx, [] if eligible else self._reinstatement_candidates()
        if intact != self.intact:  # also changes when the reinstated node disconnects to handshake again
            self.intact, self.alone_since = intact, ctx.now
        if intact and ctx.now >= self.alone_since + REINSTATE_AFTER * (1 + intact.index(ctx.store.node)):
            self._reinstate()

    def _reinstatement_candidates(self) -> list[str]:
        """Return the sorted linked, evicted nodes with intact state, or [] if any node may still be a member."""
        ctx = self.ctx
        mine = ctx.me()
        damaged = any(ctx.store.buckets.damaged(bucket) for bucket in ctx.store.buckets.names())
        if ctx.state != states.STARTING_OVER or mine is None or mine.state != EVICTED or damaged:
            return []
        others = [peer.node for peer in ctx.ready_peers() if peer.state == states.STARTING_OVER]
        reported = {node: self.lists.get(node, ()) for node in others}
        members = ctx.store.identity.members()
        for records in reported.values():
            members = join_members(members, records)
        # A bootstrapping node cannot sponsor. If its record says MEMBER, it has lost its disk or runs from an old copy.
        entering = {peer.node for peer in ctx.ready_peers() if peer.state in (states.JOINING, states.STARTING_OVER)}
        entering.add(ctx.store.node)
        if any(record.state == MEMBER and record.node not in entering for record in members.values()):
            return []
        eligible = [
            node for node, records in reported.items() if any((r.node, r.state) == (node, EVICTED) for r in records)
        ]
        return sorted([ctx.store.node, *eligible])

    def _reinstate(self) -> None:
        ctx = self.ctx
        top = max((r.epoch for records in self.lists.values() for r in records if r.node == ctx.store.node), default=0)
        # First, because it can fail on a full disk.
        self.membership.reassert_membership(top, "all members were evicted, and this node is the first eligible one")
        self.become_first_member("no member was left to resync from")

    def become_first_member(self, reason: str) -> None:
        """End the bootstrap without a sponsor. The caller has recorded this node as a member."""
        ctx = self.ctx
        with ctx.store.lock:
            ctx.state = states.step(states.NODE_STATES, ctx.state, states.MEMBER)
        self.transfers.end_bootstrap()
        self.step_at, self.intact = NEVER, []
        ctx.notify("state", state=ctx.state, reason=reason)
        self.dialer.changed()
        self.on_joined()

    def on_join_accept(self, link: Link, peer: Peer, accept: JoinAccept) -> None:
        """Handle JoinAccept: the sponsor has recorded this node, so start pulling its state."""
        ctx, store = self.ctx, self.ctx.store
        if not self._in_progress() or self.sponsor or peer.node != self.asked:
            ctx.counters["joins_unasked"] += 1
            return
        mine = next((record for record in accept.members if record.node == store.node), None)
        if mine is None or mine.state != JOINING or (store.identity.cluster() not in (0, accept.cluster)):
            raise BadRecord("JoinAccept does not list this node as joining, or is from another cluster.")
        if mine.start != store.identity.start:  # this answers the request of an earlier incarnation
            ctx.counters["joins_unasked"] += 1
            return
        before = ctx.me()
        if before is not None and (before.epoch, RANK[before.state]) > (mine.epoch, RANK[JOINING]):
            # The sponsor does not know this node's latest epoch and would assign the same stale one again. Reconnecting
            # sends it a new Hello with the current record.
            ctx.counters["joins_outdated"] += 1
            self.asked, self.asked_at = "", NEVER
            self.handshake.drop(link, "admitted at a stale epoch")
            return
        if not self._keeps_rows():
            self._discard_state()
        store.identity.publish(accept.cluster)
        if before is None or before.version() < mine.version():
            store.identity.put_members([mine])
        ctx.replica.merge_members(record for record in accept.members if record.node != store.node)
        ctx.persist()
        self.sponsor, self.sponsor_seen, self.asked = peer.node, ctx.now, ""
        peer.epoch = max(peer.epoch, next((r.epoch for r in accept.members if r.node == peer.node), 0))
        self.pending = set(accept.buckets)
        self.done_at = NEVER if self.pending else ctx.now
        self.dialer.changed()
        self.step_at = ctx.now

    def _discard_state(self) -> None:
        """Mark every bucket for replacement. Each stays readable until the sponsor's copy is complete."""
        for bucket in self.ctx.store.buckets.names():
            self.discard_bucket(bucket)
        self.ctx.store.identity.new_actor()
        self.ctx.counters["started_over"] += 1

    def discard_bucket(self, bucket: str) -> None:
        """Mark a bucket for replacement."""
        self.ctx.store.staging.drop(bucket)
        self.ctx.store.resync.begin(bucket)
        self.ctx.replica.announced.pop(bucket, None)

    def discard_if_damaged(self, bucket: str) -> None:
        """Mark a corrupt bucket for replacement, once, because marking it again drops what is staged."""
        if self.ctx.store.buckets.damaged(bucket) and not self.ctx.store.resync.is_pending(bucket):
            self.discard_bucket(bucket)

    def _clear_missing_buckets(self) -> None:
        """Empty the marked buckets that the sponsor holds and does not have. Those that it does not hold load later."""
        store, replica = self.ctx.store, self.ctx.replica
        for bucket in filter(store.resync.is_pending, replica.copies()):
            if replica.placement().partial and not bucket.startswith(RESERVED):  # this may be the only copy
                store.holdings.keep(bucket)
            else:
                self._replaced(bucket, store.installer.replace(bucket, [], {}, {}, 0, {}).rescued)

    def _replaced(self, bucket: str, rows: int) -> None:
        """Report the number of rows that were rescued when a bucket was replaced."""
        ctx = self.ctx
        ctx.counters["rows_rescued"] += rows
        if rows:
            log.warning("%s: %d rows of bucket %r are in the rescue file", ctx.store.node, rows, bucket)
            ctx.notify("rescued", bucket=bucket, rows=rows)

    # -- pulling the sponsor's state
    def step(self) -> None:
        """Advance the bootstrap by one step."""
        ctx = self.ctx
        if not self.sponsor:
            self._request_sponsor()
            return
        peer = ctx.peer(self.sponsor)
        mine = ctx.me()
        if mine is None or mine.state not in (JOINING, MEMBER):
            self._restart()
        elif peer.link is not None and peer.state == states.MEMBER:  # a sponsor that was itself removed serves nothing
            self.sponsor_seen, self.cut_off_at = ctx.now, None
            self._pull_pending(peer, mine.epoch)
        else:
            self._wait_for_sponsor()

    def _wait_for_sponsor(self) -> None:
        """Dial the sponsor, and restart the join once it has been unreachable for too long.

        A restart loses the staged snapshots. Time without any link says nothing about the sponsor, and does not count.
        """
        ctx = self.ctx
        if not ctx.ready_peers():
            if self.cut_off_at is None:
                self.cut_off_at = ctx.now
        elif self.cut_off_at is not None:  # the line is back, and another node has answered first
            self.sponsor_seen += ctx.now - self.cut_off_at
            self.cut_off_at = None
            self.dialer.end_backoff(self.sponsor)
        if self.cut_off_at is None and ctx.now - self.sponsor_seen > SPONSOR_TIMEOUT:
            log.warning("%s: sponsor %s is unreachable; restarting the join", ctx.store.node, self.sponsor)
            ctx.counters["sponsors_lost"] += 1
            self.refused[self.sponsor] = ctx.now + SPONSOR_TIMEOUT
            self._restart()
        else:
            self.dialer.seek(self.sponsor)

    def _pull_pending(self, sponsor: Peer, epoch: int) -> None:
        ctx = self.ctx
        free = PULLS_AT_ONCE - len(self.transfers.asked)
        waiting = by_priority(ctx.settings.bucket_priorities, self.pending - set(self.transfers.asked))
        for bucket in waiting[: max(free, 0)]:
            self.discard_if_damaged(bucket)
            self.transfers.pull(bucket, sponsor)
        if not self.pending and sponsor.link is not None and ctx.now >= self.done_at:
            self._clear_missing_buckets()
            self.done_at = ctx.now + ANSWER_TIMEOUT
            ctx.persist()
            ctx.send(sponsor.link, JoinDone(node=ctx.store.node, epoch=epoch))

    def finish_copy(self, asked: RequestedPull, part: Part) -> None:
        """After the first copy of a bucket: report rescued rows, and restamp registers that were written alone."""
        bucket, store = part.bucket, self.ctx.store
        self._replaced(bucket, self.ctx.replica.last_applied.rescued)
        theirs = store.buckets.expand(bucket, part.target, asked.pull.clock)
        alone = [actor for actor in asked.pull.clock if actor not in theirs]
        if alone and part.stamp_floor:
            store.rebase.restamp(bucket, alone, part.stamp_floor)

    def on_pull_applied(self, asked: RequestedPull, part: Part) -> None:
        """Handle the completed pull of a bucket."""
        self.finish_copy(asked, part)
        self.pending.discard(part.bucket)
        if not self.pending:
            self.done_at = self.ctx.now
        self.step_at = self.ctx.now

    def on_pull_failed(self, asked: RequestedPull, code: str) -> None:
        """Handle a failed pull. A bucket behind the sponsor's GC horizon is marked for replacement."""
        # With partial replication, no other holder may be left to bring the sponsor up to this node's horizon.
        stuck = code == verdicts.OLD_NEWS and self.ctx.replica.placement().partial
        if (code == verdicts.BELOW_FLOOR or stuck) and self.ctx.store.buckets.clock(asked.pull.bucket):
            self.discard_bucket(asked.pull.bucket)

    def on_members_update(self, link: Link, peer: Peer, records: tuple[MemberRecord, ...]) -> None:
        """Handle member records during bootstrap. Only the sponsor's record of this node matters."""
        ctx = self.ctx
        mine = ctx.me()
        listed = next((record for record in records if record.node == ctx.store.node), None)
        if mine is None or listed is None or peer.node != self.sponsor:
            return
        if listed.epoch != mine.epoch:
            if not self.pending and self.done_at != NEVER:
                # The reply to JoinDone is about another attempt. The sponsor has forgotten this one (its disk was
                # rolled back) or never knew it (another sponsor replied late). Without a restart, JoinDone would repeat
                # forever.
                log.warning(
                    "%s: the sponsor has this node at epoch %d; restarting the join", ctx.store.node, listed.epoch
                )
                self._restart()
            return
        if listed.state == MEMBER and not self.pending and self.done_at != NEVER:
            self._become_member(listed, records)
        elif listed.state in (EXPIRED, LEFT, EVICTED):
            log.warning("%s: the sponsor has expired this join; restarting it", ctx.store.node)
            self._restart()

    def check_sponsor_list(self, author: str, records: Iterable[MemberRecord]) -> None:
        """Check the sponsor's complete member list, and restart if this attempt is not in it.

        The update that ended the attempt may have been lost, and the sponsor would then refuse every pull forever.
        """
        mine, name = self.ctx.me(), self.ctx.store.node
        listed = next((record for record in records if record.node == name), None)
        if mine is None or mine.state != JOINING or author != self.sponsor or not records:
            return
        # The sponsor may have a different disk now, or have learned of a later attempt through another member.
        if listed is None or listed.epoch != mine.epoch or listed.state in (EXPIRED, LEFT, EVICTED):
            log.warning("%s: the sponsor does not list this node at epoch %d; restarting the join", name, mine.epoch)
            self._restart()
        elif any(record.node == author and record.holding is not None for record in records):
            placement = Placement({record.node: record for record in records})
            if not all(placement.has_copy(author, bucket) for bucket in self.pending):
                log.warning("%s: the sponsor has dropped a bucket; restarting the join", name)
                self._restart()
                if link := self.ctx.peer(author).link:  # a request on the same link would repeat this attempt
                    self.handshake.drop(link, "join restarted")

    def _become_member(self, listed: MemberRecord, records: tuple[MemberRecord, ...]) -> None:
        """Become a member, now that the sponsor has recorded this node as one."""
        ctx, store = self.ctx, self.ctx.store
        mine = self.membership.own_record(listed.epoch)
        with store.lock:
            store.identity.put_members([mine])
            ctx.state = states.step(states.NODE_STATES, ctx.state, states.MEMBER)
        ctx.persist()
        ctx.broadcast_members([mine])
        self.transfers.end_bootstrap()
        self.step_at = NEVER
        log.info("%s: joined cluster %016x", store.node, store.identity.cluster())
        ctx.counters["joined"] += 1
        ctx.notify("state", state=ctx.state, reason=f"admitted by {self.sponsor}")
        self.dialer.changed()
        self.on_joined()

    def _in_progress(self) -> bool:
        return self.ctx.state in (states.JOINING, states.STARTING_OVER)

    # -- timers
    def due(self) -> float:
        return self.step_at if self._in_progress() else NEVER  # a node superseded during bootstrap takes no more steps

    def tick(self) -> None:
        if self._in_progress() and self.ctx.now >= self.step_at:
            self.step_at = self.ctx.now + ANSWER_TIMEOUT  # the retry time if this step fails on a full disk
            self.step()
            self.step_at = self.asked_at + ANSWER_TIMEOUT if self.asked else self.ctx.now + STEP
