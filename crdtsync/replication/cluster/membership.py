"""Maintenance of the member list: merging records, sponsoring joiners and leaving gracefully.

Records are versioned per node (membership/records.py) and merged whenever a list arrives. This node's own join or full
resync is in `bootstrap`, and the removal of other members is in `eviction`.

A sponsor expires its joiner only while it reaches most members, or in a large cluster as many as it keeps links to.
Other members watch the joiner too, since the sponsor may be gone; one with a link to it renews its record's `revision`.
`expired` ranks below `member`, so that a sponsor restored from an old copy cannot remove a member by expiring it again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdtsync.clocks.vector import covers
from crdtsync.errors import BadRecord, MembershipMisuse
from crdtsync.membership.placement import (
    FULL,
    HELD,
    RESERVED,
    TOO_MANY,
    access_of,
    intersection,
    is_full,
    listing,
)
from crdtsync.membership.records import (
    EVICTED,
    EXPIRED,
    JOINING,
    LEFT,
    MEMBER,
    Holding,
    MemberRecord,
    counted,
)
from crdtsync.membership.votes import binding, with_ballot
from crdtsync.membership.workers import workers_of
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.messages import Bye, Hello, JoinAccept, JoinDone, JoinRequest, MembersUpdate
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.validate import SEQ_MAX

EXPIRY_CHECK = 1.0  # seconds between checks for expired joiners
RENEWALS = 10  # times per `joining_expiry` that a node linked to a joiner renews the joiner's record
ASK_AGAIN = 1.0  # seconds before an unanswered leave request goes to another member
PAUSE = 2.0  # heartbeats for which a leaving node pauses, then resumes, its intake; doubles each round
PAUSE_MAX = 64.0  # upper bound of that pause, because GC waits for what the node has not received


class Membership:
    """Owns the member list and acts on changes to it."""

    def __init__(
        self,
        ctx: Context,
        handshake: Handshake,
        dialer: Dialer,
        compatibility: Compatibility,
        *,
        on_removed: Callable[[str], None],
        on_change: Callable[[], None],
        on_list: Callable[[str, Iterable[MemberRecord]], None],
        handed_over: Callable[[], bool],
    ) -> None:
        """Each callback reports one event.

        - `on_removed`: peers no longer count this node as a member; the argument is the reason.
        - `on_change`: the member list may have changed.
        - `on_list`: the complete member list of the named node has been merged.

        `handed_over` returns whether other holders have confirmed all buckets of this leaving node.
        """
        self.ctx, self.handshake, self.dialer, self.compatibility = ctx, handshake, dialer, compatibility
        self.on_removed, self.on_change, self.on_list = on_removed, on_change, on_list
        self.handed_over = handed_over
        self.has_asked_to_leave = False  # whether a request to leave may be in flight
        self.sponsoring: dict[str, tuple[int, float]] = {}  # joiner -> its epoch, time of its last update
        self.expiry_check_at = ctx.now  # when to check for expired joiners
        self.leavers: dict[str, tuple[int, int]] = {}  # node that asked to leave -> its epoch and incarnation
        self.ask_at = NEVER  # while leaving: when to send the next leave request
        self.paused, self.pause, self.toggle_at = (
            False,
            PAUSE,
            NEVER,
        )  # see `accepts_remote_writes`: paused?, heartbeats, next toggle
        self._track_joiners()

    def _track_joiners(self) -> None:
        """Start the expiry timer of every known joiner, because its sponsor may be gone."""
        for record in self.ctx.store.identity.members().values():
            seen = self.sponsoring.get(record.node, (0, 0.0))[0] == record.epoch
            if record.state == JOINING and record.node != self.ctx.store.node and not seen:
                self.sponsoring[record.node] = (record.epoch, self.ctx.now)

    # -- records
    def merge(self, records: Iterable[MemberRecord], link: Link | None = None, author: str = "") -> None:
        """Merge records into the list, forward those that are new, and act on them.

        `author` names the node whose complete list this is. It is empty for a partial update.
        """
        ctx = self.ctx
        if not ctx.is_active():
            return
        mine, before = ctx.me(), ctx.store.identity.members()
        if records is ctx.replica.roster().records:  # identical to the local list
            if author:
                self.on_list(author, records)
                self.on_change()
            return
        names = {record.node for record in records} | set(before)
        if len(names) > ctx.settings.records_max:
            raise BadRecord(f"A member list would raise the number of records to {len(names)}, above the limit.")
        own = [record for record in records if record.node == ctx.store.node]
        news = ctx.replica.merge_members(record for record in records if record.node != ctx.store.node)
        if news:
            ctx.broadcast_members(news, besides=link)
            for record in news:
                self._on_record(record, before.get(record.node))
            self.dialer.changed()
        if mine is not None and own:
            self._on_own_record(mine, own[0])
        if author and ctx.is_active():
            self.on_list(author, records)
        if news or author:
            self.on_change()

    def _on_record(self, record: MemberRecord, before: MemberRecord | None) -> None:
        """Act on a changed record of another node."""
        ctx = self.ctx
        if before is None or (before.epoch, before.state) != (record.epoch, record.state):
            log.info("%s: %s is %s (epoch %d)", ctx.store.node, record.node, record.state, record.epoch)
            ctx.notify("member", node=record.node, state=record.state)
        if before is None or before.start != record.start:
            self.dialer.member_restarted(record)
        peer = ctx.peers.get(record.node)
        if record.state != JOINING:
            self.sponsoring.pop(record.node, None)
        elif record.node in self.sponsoring:
            self.sponsoring[record.node] = (record.epoch, ctx.now)
        if before is not None and (record.state in (LEFT, EVICTED) or before.epoch < record.epoch):
            self._track_joiners()  # the node may have been sponsoring them
        if peer is None or peer.link is None:
            return
        if record.state == EVICTED and peer.epoch <= record.epoch:
            self.handshake.refuse(peer.link, "evicted", f"{record.node} was evicted", "It must do a full resync.")

    def _on_own_record(self, mine: MemberRecord, theirs: MemberRecord) -> None:
        """Act on a peer's record of this node, which may say that it was removed or has another incarnation."""
        is_member = theirs.epoch == mine.epoch and theirs.state == MEMBER
        if is_member and theirs.address != self.ctx.address:
            # It may be a clone's address. Ours replaces it once the handshake has raised this node's incarnation.
            self.advertise()
        if theirs.version() <= mine.version():
            return
        if is_member:
            # Written by a later incarnation; the handshake decides which of the two continues.
            if theirs.holding != mine.holding:
                self.advertise()
            return
        # RULE: a LEFT record applies to one incarnation. A later one that lost the record may have written since.
        if self.ctx.state == states.LEAVING and (theirs.epoch, theirs.state, theirs.start) == (
            mine.epoch, LEFT, self.ctx.store.identity.start,
        ):  # fmt: skip
            self.ctx.store.identity.put_members([theirs])
            self.ctx.persist()
            self._left()
        else:
            self.ctx.counters["told_out"] += 1
            # Store it as EVICTED, the only state from which a restart resumes the full resync.
            self.ctx.store.identity.put_members([msgspec.structs.replace(theirs, state=EVICTED, holding=mine.holding)])
            self.on_removed(f"other nodes say {theirs.state} at epoch {theirs.epoch}")

    def put(self, *records: MemberRecord) -> None:
        """Store records durably, then send them to every peer in one message."""
        ctx, before = self.ctx, self.ctx.store.identity.members()
        ctx.store.identity.put_members(records)
        for record in records:
            known = before.get(record.node)
            if known is not None and known.epoch < record.epoch:
                ctx.replica.forget(record.node, record.epoch)
        ctx.persist()
        ctx.broadcast_members(
            ctx.store.identity.members()[record.node] for record in records
        )  # as stored, with their features
        for record in records:
            if record.node != ctx.store.node:
                self._on_record(record, before.get(record.node))
        self.dialer.changed()
        self.on_change()

    def own_record(self, epoch: int, revision: int = 0) -> MemberRecord:
        """Return this node's record as a member at `epoch`."""
        ctx, identity = self.ctx, self.ctx.store.identity
        return MemberRecord(
            ctx.store.node, epoch, MEMBER, ctx.address, identity.start, revision,
            features=identity.features, holding=ctx.replica.holding(),
        )  # fmt: skip

    def advertise(self) -> None:
        """Write the current incarnation, address and features into this node's record."""
        ctx, mine = self.ctx, self.ctx.me()
        if mine is None or mine.state != MEMBER:
            return
        record = msgspec.structs.replace(mine, address=ctx.address, start=ctx.store.identity.start)
        if mine.start != ctx.store.identity.start and mine.ballot is not None and mine.ballot.proposer == mine.node:
            record = with_ballot(record, None)  # RULE: a proposal does not outlive its incarnation
        if mine.start != ctx.store.identity.start and is_full(mine.holding):
            record = msgspec.structs.replace(record, holding=None)  # the new incarnation fences earlier vectors
        record = msgspec.structs.replace(record, features=ctx.store.identity.features)
        if record != mine and record.version() > mine.version():
            ctx.store.identity.put_members([record])
            ctx.broadcast_members([record])

    def on_evicted_hello(self, hello: Hello) -> None:
        """Handle a Hello from an evicted node. If the two nodes have evicted each other, the lower name stays.

        Votes cannot conflict in this way, but forced evictions can, and so can votes that were lost with a disk.
        """
        mine = self.ctx.me()
        theirs = next((record for record in hello.members if record.node == self.ctx.store.node), None)
        if mine is None or theirs is None or self.ctx.state != states.MEMBER or mine.node > hello.node:
            return
        if theirs.epoch > mine.epoch or (theirs.epoch == mine.epoch and theirs.state == EVICTED):
            self.reassert_membership(theirs.epoch, f"{hello.node}, which was evicted, says that {mine.node} was")

    def reassert_membership(self, epoch: int, reason: str) -> None:
        """Remain a member despite an eviction, at an epoch above `epoch`, because no member would be left otherwise.

        This is safe. Whatever the records say, a node behind a GC horizon detects that from deltas and resyncs.
        """
        ctx, mine = self.ctx, self.ctx.me()
        if mine is None or max(epoch, mine.epoch) >= SEQ_MAX:
            return
        log.error("%s: stays a member although it was evicted: %s", ctx.store.node, reason)
        ctx.counters["evictions_withstood"] += 1
        ctx.store.identity.put_members([self.own_record(max(epoch, mine.epoch) + 1, mine.revision + 1)])
        ctx.persist()
        ctx.notify("withstood", reason=reason)
        self.dialer.changed()
        for link in list(ctx.links.values()):  # a new handshake makes every peer see the new epoch
            self.handshake.drop(link, "reinstated at a new epoch")

    def on_hello(self, link: Link, hello: Hello) -> None:
        """Merge the member list in a Hello, if its sender is a member of this cluster."""
        if hello.state == states.MEMBER and hello.cluster and hello.cluster == self.ctx.store.identity.cluster():
            self.merge(hello.members, link, author=hello.node)

    def on_left_hello(self, hello: Hello, record: MemberRecord) -> None:
        """Merge a known node's own report that it has left.

        RULE: this is the only record accepted from a non-member. A member must have recorded the departure, but may
        since have lost or rolled back its disk, leaving no other copy. A record of a later epoch still takes
        precedence.
        """
        if (
            hello.cluster
            and hello.cluster == self.ctx.store.identity.cluster()
            and self.ctx.record(record.node) is not None
        ):
            self.merge((record,))

    # -- sponsoring
    def on_join_request(self, link: Link, peer: Peer, request: JoinRequest) -> None:
        """Handle JoinRequest. The joiner is recorded durably before it can pull its initial snapshot."""
        ctx, store = self.ctx, self.ctx.store
        if request.node != peer.node:
            raise BadRecord(f"{peer.node} sent a JoinRequest for another node, {request.node}.")
        if peer.state == states.MEMBER:
            ctx.counters["joins_outdated"] += 1  # a delayed request: a real rejoin starts with a new Hello
            return
        known = ctx.record(peer.node)
        if not self._may_sponsor() or any(not ctx.replica.serves(bucket) for bucket in ctx.replica.copies()):
            why = "has corrupt rows" if self._may_sponsor() else f"is {ctx.state}"
            self.handshake.refuse(link, "busy", f"{store.node} {why}", "Ask another member.")
            return
        if known is None and len(store.identity.members()) >= ctx.settings.members_max:
            count = len(store.identity.members())
            text = f"the cluster has had {count} members, and members_max is {ctx.settings.members_max}"
            self.handshake.refuse(link, "busy", text, "Raise members_max on every member.")
            return
        if not self._placement_admits(link, peer, request):
            return
        if not self.compatibility.admits(link, peer, lambda: self.on_join_request(link, peer, request)):
            return
        self.found()
        # Each attempt gets an epoch above any that either side knows, so a delayed record of an earlier attempt (its
        # expiry, say) cannot remove the node. A duplicated request is the same attempt, because the joiner keeps the
        # first reply and would not recognize the epoch of a second.
        # RULE: a request on another link is a new attempt. The joiner may have learned meanwhile that it was removed at
        # the first epoch, and would reject that epoch forever.
        epoch = max(known.epoch if known is not None else 0, peer.epoch) + 1
        holding = self._joiner_holding(request)
        if known is not None and (known.state, known.epoch) == (JOINING, link.sponsored):
            epoch, holding = known.epoch, known.holding
        self.put(MemberRecord(peer.node, epoch, JOINING, request.address, peer.start, 0, None, peer.features, holding))
        self.sponsoring[peer.node] = (epoch, ctx.now)
        peer.epoch = link.sponsored = epoch
        ctx.counters["joins_sponsored"] += 1
        accept = JoinAccept(
            cluster=store.identity.cluster(),
            members=tuple(store.identity.members().values()),
            buckets=tuple(name for name in store.buckets.names() if access_of(holding, name) == HELD),
        )
        ctx.send(link, accept)

    def _placement_admits(self, link: Link, peer: Peer, request: JoinRequest) -> bool:
        """Refuse a joiner whose patterns do not fit."""
        placement, frame_bytes = self.ctx.replica.placement(), self.ctx.settings.message_bytes_max
        if request.holding is not None and not placement.fits(peer.node, request.holding.wanted, frame_bytes):
            self.handshake.refuse(link, "busy", TOO_MANY, 'Use "prefix*" patterns.')
            return False
        return True

    def _joiner_holding(self, request: JoinRequest) -> Holding | None:
        """RULE: the sponsor supplies what both hold. The joiner loads the rest once it is a member."""
        mine, theirs = self.ctx.replica.holding() or FULL, request.holding or FULL
        ready = intersection(theirs.wanted, intersection(mine.wanted, mine.ready))
        holding = Holding(theirs.wanted, ready, 0, theirs.drops)
        return None if holding == FULL else holding

    def _may_sponsor(self) -> bool:
        """Return whether this node may sponsor. A leaving node does so only if no other member can.

        Otherwise it would wait for a member to record its departure while all other nodes wait for a sponsor.
        """
        ctx = self.ctx
        if ctx.state != states.LEAVING:
            return ctx.state == states.MEMBER
        entering = {peer.node for peer in ctx.ready_peers() if peer.state in (states.JOINING, states.STARTING_OVER)}
        members = {record.node for record in ctx.store.identity.members().values() if record.state == MEMBER}
        return members <= entering | {ctx.store.node}

    def found(self) -> None:
        """Create a cluster with this node as its first member, unless it already belongs to one."""
        ctx, store = self.ctx, self.ctx.store
        if store.identity.cluster() == 0:
            store.identity.publish(ctx.rng.getrandbits(64) | 1)
        if ctx.me() is None:
            store.identity.put_members([self.own_record(1)])

    def on_join_done(self, link: Link, peer: Peer, done: JoinDone) -> None:
        """Handle JoinDone by recording the joiner as a member. Until then the joiner can still expire."""
        ctx = self.ctx
        record = ctx.record(peer.node)
        if done.node != peer.node or record is None:
            raise BadRecord(f"{peer.node} sent an unexpected JoinDone for {done.node}.")
        if record.state == JOINING and record.epoch == done.epoch:  # otherwise it is from an earlier attempt
            # the member owns `revision` from now on
            self.put(msgspec.structs.replace(record, state=MEMBER, revision=0))
        else:
            ctx.send(link, MembersUpdate(members=(record,)))

    def _expire(self) -> None:
        """Expire joiners that never finished, because they block garbage collection. A spoke may take any time."""
        ctx = self.ctx
        for node, (epoch, seen) in list(self.sponsoring.items()):
            peer, record = ctx.peers.get(node), ctx.record(node)
            if record is None or record.state != JOINING or record.epoch != epoch or not record.address:
                del self.sponsoring[node]
            elif peer is not None and peer.link is not None:
                # RULE: a node linked to the joiner renews its record, since other nodes may be unable to reach it.
                if ctx.now - seen > ctx.tuning.joining_expiry / RENEWALS:
                    self.put(msgspec.structs.replace(record, revision=record.revision + 1))
            elif ctx.now - seen > ctx.tuning.joining_expiry and self._has_majority():
                self.expire(record)

    def expire(self, joiner: MemberRecord) -> None:
        """Mark a joiner as expired, so that it is no longer counted."""
        self.ctx.counters["joiners_expired"] += 1
        self.put(msgspec.structs.replace(joiner, state=EXPIRED))

    def _has_majority(self) -> bool:
        """Return whether a majority is reachable. A partitioned node may have missed that a joiner became a member.

        In a partial mesh, the number of links that a node aims for is enough.
        """
        ctx = self.ctx
        members = [record for record in ctx.store.identity.members().values() if record.state == MEMBER]
        reached = len(ctx.reachable())
        return 2 * (reached + 1) > len(members) or 0 < ctx.links_wanted() <= reached

    # -- leaving
    def check_leave(self) -> None:
        """Raise MembershipMisuse if this node cannot leave."""
        ctx = self.ctx
        if ctx.state == states.MEMBER and ctx.store.identity.cluster() == 0:
            raise MembershipMisuse("There is no cluster to leave: no peer has been met yet.")
        if ctx.state != states.MEMBER:
            raise MembershipMisuse(f"{ctx.store.node} is {ctx.state} and cannot leave.")
        if len([name for name in counted(ctx.store.identity.members()) if ctx.is_member(name)]) < 2:
            raise MembershipMisuse("The last member cannot leave.", hint="Close the node instead.")
        if workers := workers_of(ctx.store.node, counted(ctx.store.identity.members())):
            text = f"{ctx.store.node} cannot leave before its workers have: {listing(workers)}."
            raise MembershipMisuse(text, hint="Remove them with `crdtsync workers 1`.")

    def leave(self) -> None:
        """Begin to leave: stop writes, push until a member has everything on disk, then ask to be removed."""
        ctx = self.ctx
        ctx.state = states.step(states.NODE_STATES, ctx.state, states.LEAVING)
        ctx.notify("state", state=ctx.state, reason="leave() was called")
        self.ask_at = self.toggle_at = ctx.now
        self.paused, self.pause = False, PAUSE / 2

    def stay(self, reason: str) -> None:
        """Give up leaving, before any request to leave has been sent."""
        ctx = self.ctx
        log.warning("%s: stays a member: %s", ctx.store.node, reason)
        ctx.state = states.step(states.NODE_STATES, ctx.state, states.MEMBER)
        ctx.notify("state", state=ctx.state, reason=reason)

    def accepts_remote_writes(self) -> bool:
        """Return whether to accept remote writes. A leaving node pauses periodically so that a member can catch up.

        Under steady writes, no member would otherwise ever cover this node's version vector. The pause is not
        permanent, because if all members are leaving, one of them must receive the data of the others.
        """
        return not (self.paused and self.ctx.state == states.LEAVING)

    def _toggle_intake(self) -> None:
        """Pause or resume the intake of remote writes."""
        self.paused = not self.paused
        if self.paused:
            self.pause = min(2 * self.pause, PAUSE_MAX)
        self.toggle_at = self.ctx.now + self.pause * self.ctx.settings.heartbeat_interval

    def _ask_to_leave(self) -> None:
        """Ask a member that has all local events on disk to record this node's departure."""
        ctx, store = self.ctx, self.ctx.store
        self.ask_at = ctx.now + ASK_AGAIN / 10
        mine = ctx.me()
        if mine is None or binding(store.identity.members(), store.node) is not None:
            return  # RULE: a node bound by a vote does not leave before it knows the outcome
        buckets, members = store.buckets.names(), ctx.replica.roster().records if self.handed_over() else ()
        if members:
            buckets = [name for name in buckets if name.startswith(RESERVED)]
        elif ctx.replica.placement().partial:
            return
        able = [
            peer for peer in ctx.partners()
            if all(covers(peer.synced.get(bucket, {}), store.buckets.clock(bucket)) for bucket in buckets)
        ]  # fmt: skip
        for peer in ctx.sample(able, 1):
            if peer.link is not None:
                self.ask_at, self.has_asked_to_leave = ctx.now + ASK_AGAIN, True
                bye = Bye(reason="leaving", epoch=mine.epoch, start=store.identity.start, members=members)
                ctx.send(peer.link, bye)

    def on_leave_request(self, link: Link, peer: Peer, bye: Bye) -> None:
        """Handle a member's request to leave.

        A leaving node does not record another's departure, because each could be relying on the other to keep the data.
        If all members are leaving, the one with the lowest name stays and records the rest.

        RULE: a request is valid for one incarnation in one epoch. A delayed copy could otherwise remove a node that has
        stayed, or complete a later leave before any member has the node's last writes.
        """
        ctx = self.ctx
        if bye.members:
            self.merge(bye.members, link)
        elif ctx.replica.holding() is not None:  # the sender relies on this node to have every bucket
            return
        record = ctx.record(peer.node)
        if ctx.state not in states.ACTIVE_STATES or record is None or record.epoch != peer.epoch:
            return
        if (bye.epoch, bye.start) != (record.epoch, peer.start):
            ctx.counters["leaves_outdated"] += 1
            return
        self.leavers[peer.node] = bye.epoch, bye.start
        if ctx.state == states.LEAVING and not self._is_last():
            return
        if record.state == MEMBER:
            self.put(msgspec.structs.replace(record, state=LEFT, start=peer.start))
        else:
            ctx.send(link, MembersUpdate(members=(record,)))

    def _is_last(self) -> bool:
        """Return whether all members are leaving and this node has the lowest name, so the others leave through it."""
        ctx = self.ctx
        others = [r for r in ctx.store.identity.members().values() if r.state == MEMBER and r.node != ctx.store.node]
        # RULE: a node that has rejoined since its request is not leaving. It may have recorded this node's departure,
        # and the data that the others hand to this node would then be lost.
        starts = {node: peer.start for node, peer in ctx.peers.items()}
        leaving = all(self.leavers.get(r.node) == (r.epoch, starts.get(r.node)) for r in others)
        return leaving and all(ctx.store.node < r.node for r in others)

    def _left(self) -> None:
        ctx = self.ctx
        ctx.state = states.step(states.NODE_STATES, ctx.state, states.LEFT)
        self.ask_at = NEVER
        log.info("%s: has left the cluster", ctx.store.node)
        ctx.notify("state", state=ctx.state, reason="a member has recorded it")
        for link in list(ctx.links.values()):
            ctx.send(link, Bye(reason="left"))
            self.handshake.drop(link, "left")

    # -- timers
    def due(self) -> float:
        # a node evicted while leaving resyncs instead
        asking = self.ask_at if self.ctx.state == states.LEAVING else NEVER
        return min(asking, self.expiry_check_at if self.sponsoring else NEVER)

    def tick(self) -> None:
        if self.expiry_check_at <= self.ctx.now:
            self.expiry_check_at = self.ctx.now + EXPIRY_CHECK
            self._expire()
        if self.ctx.state == states.LEAVING and self.ask_at <= self.ctx.now:
            if self.toggle_at <= self.ctx.now:
                self._toggle_intake()
            self._ask_to_leave()
