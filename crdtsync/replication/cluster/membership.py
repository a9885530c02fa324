"""Who is in: member records and what follows from news of them; sponsoring, leaving, standing by one's membership.

Records are versioned per node (membership/records.py) and joined wherever two lists meet.  What this node must do when it
is itself out, or not yet in, is `entry.Entry`; how members are put out is `eviction.Eviction`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdtsync.clocks.vector import covers
from crdtsync.errors import BadRecord, MembershipMisuse
from crdtsync.membership.records import EVICTED, EXPIRED, JOINING, LEFT, MEMBER, MemberRecord, counted
from crdtsync.membership.votes import binding, with_ballot
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.compatibility import Compatibility
from crdtsync.replication.context import NEVER, Core, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Sessions
from crdtsync.replication.messages import Bye, Hello, JoinAccept, JoinDone, JoinRequest, MembersUpdate
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.validate import SEQ_MAX

EXPIRY_LOOK = 1.0  # s between looks for joiners that have expired
RENEWED = 10  # times in `joining_expiry` that who sees a joiner tells the others so
ASK_AGAIN = 1.0  # s until an unanswered question is put to another member
REST = 2.0  # heartbeats for which a leaver rests, and then takes in again; twice as long each time, up to
REST_MAX = 64.0  # so many: collection waits for what it has not taken in


class Membership:
    """Keeps the member list.  `told_out` is called when the list says that this node is no longer what it thought."""

    def __init__(
        self,
        core: Core,
        sessions: Sessions,
        dialer: Dialer,
        compatibility: Compatibility,
        *,
        told_out: Callable[[str], None],
        on_change: Callable[[], None],
        on_list: Callable[[str, Iterable[MemberRecord]], None],
    ) -> None:
        """Each callback reports one event.

        - `told_out`: peers no longer count this node as a member; the argument is the reason.
        - `on_change`: the member list may have changed.
        - `on_list`: the complete member list of the named node has been merged.
        """
        self.core, self.sessions, self.dialer, self.compatibility = core, sessions, dialer, compatibility
        self.told_out, self.on_change, self.on_list = told_out, on_change, on_list
        self.sponsoring: dict[str, tuple[int, float]] = {}  # joiner -> its epoch, when there was last news of it
        self.look_at = core.now  # when to look for joiners that have expired
        self.leavers: dict[str, tuple[int, int]] = {}  # who has asked to be recorded as having left -> epoch, start
        self.ask_at = NEVER  # while leaving: when to ask (another) member to record it
        self.resting, self.rest, self.turn_at = False, REST, NEVER  # see `takes_in`; for so many heartbeats, until then
        self._look_after_joiners()

    def _look_after_joiners(self) -> None:
        """Whoever lets them in may be gone: let those expire that nobody sees any more."""
        for record in self.core.store.members().values():
            seen = self.sponsoring.get(record.node, (0, 0.0))[0] == record.epoch
            if record.state == JOINING and record.node != self.core.store.node and not seen:
                self.sponsoring[record.node] = (record.epoch, self.core.now)

    # -- records
    def merge(self, records: Iterable[MemberRecord], link: Link | None = None, author: str = "") -> None:
        """Join records into the list, pass news on, and do what follows from them.

        `author`: whose whole list they are; nobody's when they are only some records.
        """
        core = self.core
        if not core.whole():
            return
        mine, before = core.me(), core.store.members()
        if records is core.replica.roster().records:  # the list held here
            if author:
                self.on_list(author, records)
                self.on_change()
            return
        names = {record.node for record in records} | set(before)
        if len(names) > core.settings.records_max:
            raise BadRecord(f"A list that brings the members to {len(names)}.")
        own = [record for record in records if record.node == core.store.node]
        news = core.replica.merge_members(record for record in records if record.node != core.store.node)
        if news:
            core.tell_members(news, besides=link)
            for record in news:
                self._follow(record, before.get(record.node))
            self.dialer.changed()
        if mine is not None and own:
            self._about_me(mine, own[0])
        if author and core.whole():
            self.on_list(author, records)
        if news or author:
            self.on_change()

    def _follow(self, record: MemberRecord, before: MemberRecord | None) -> None:
        """What news of another node brings about."""
        core = self.core
        if before is None or (before.epoch, before.state) != (record.epoch, record.state):
            log.info("%s: %s is %s (epoch %d)", core.store.node, record.node, record.state, record.epoch)
            core.notify("member", node=record.node, state=record.state)
        if before is None or before.start != record.start:
            self.dialer.moved(record)
        peer = core.peers.get(record.node)
        if record.state != JOINING:
            self.sponsoring.pop(record.node, None)
        elif record.node in self.sponsoring:
            self.sponsoring[record.node] = (record.epoch, core.now)
        if before is not None and (record.state in (LEFT, EVICTED) or before.epoch < record.epoch):
            self._look_after_joiners()  # it may have been their sponsor
        if peer is None or peer.link is None:
            return
        if record.state == EVICTED and peer.epoch <= record.epoch:
            self.sessions.refuse(peer.link, "evicted", f"{record.node} was evicted", "It starts over.")

    def _about_me(self, mine: MemberRecord, theirs: MemberRecord) -> None:
        """Others know something of this node: that it is out, or an address from another of its starts."""
        if theirs.version() <= mine.version():
            return
        if theirs.epoch == mine.epoch and theirs.state == MEMBER:
            return  # told by a later start of this node: `Sessions` settles which of the two goes on
        # RULE: that it left is about one start.  A later one, whose disk had lost that, has written since.
        if self.core.state == states.LEAVING and (theirs.epoch, theirs.state, theirs.start) == (
            mine.epoch, LEFT, self.core.store.start,
        ):  # fmt: skip
            self.core.store.put_members([theirs])
            self.core.persist()
            self._left()
        else:
            self.core.counters["told_out"] += 1
            # Kept as evicted: the one state from which a restart goes on with starting over.
            self.core.store.put_members([msgspec.structs.replace(theirs, state=EVICTED)])
            self.told_out(f"others say {theirs.state} at epoch {theirs.epoch}")

    def put(self, *records: MemberRecord) -> None:
        """Record something new, durably, before anybody is told; several records reach each peer together."""
        core, before = self.core, self.core.store.members()
        core.store.put_members(records)
        for record in records:
            known = before.get(record.node)
            if known is not None and known.epoch < record.epoch:
                core.replica.forget(record.node, record.epoch)
        core.persist()
        core.tell_members(core.store.members()[record.node] for record in records)  # as stored: with their features
        for record in records:
            if record.node != core.store.node:
                self._follow(record, before.get(record.node))
        self.dialer.changed()
        self.on_change()

    def advertise(self) -> None:
        """Put this start and its address into my own record."""
        core, mine = self.core, self.core.me()
        if mine is None or mine.state != MEMBER:
            return
        record = msgspec.structs.replace(mine, address=core.address, start=core.store.start)
        if mine.start != core.store.start and mine.ballot is not None and mine.ballot.proposer == mine.node:
            record = with_ballot(record, None)  # RULE: a proposal does not outlive the start that made it
        record = msgspec.structs.replace(record, features=core.store.features)
        if record != mine and record.version() > mine.version():
            core.store.put_members([record])
            core.tell_members([record])

    def contradicted(self, hello: Hello) -> None:
        """Somebody who was evicted here greets as a member.  When it says the same of this node, the lesser name stays.

        Votes cannot contradict each other; `force` can, and so can votes that were lost with a disk.
        """
        mine = self.core.me()
        theirs = next((record for record in hello.members if record.node == self.core.store.node), None)
        if mine is None or theirs is None or self.core.state != states.MEMBER or mine.node > hello.node:
            return
        if theirs.epoch > mine.epoch or (theirs.epoch == mine.epoch and theirs.state == EVICTED):
            self.stand(theirs.epoch, f"{hello.node}, which was evicted, says that {mine.node} was")

    def stand(self, epoch: int, reason: str) -> None:
        """Stay a member all the same, at an epoch above all that was heard: nobody else is left, or would be.

        Nothing is at risk: who is below a floor finds out from claims, whatever the records say, and starts over.
        """
        core, mine = self.core, self.core.me()
        if mine is None or max(epoch, mine.epoch) >= SEQ_MAX:
            return
        log.error("%s: stays a member although it was evicted: %s", core.store.node, reason)
        core.counters["evictions_withstood"] += 1
        record = MemberRecord(
            node=mine.node, epoch=max(epoch, mine.epoch) + 1, state=MEMBER, address=core.address,
            start=core.store.start, revision=mine.revision + 1, features=core.store.features,
        )  # fmt: skip
        core.store.put_members([record])
        core.persist()
        core.notify("withstood", reason=reason)
        self.dialer.changed()
        for link in list(core.links.values()):  # greeted anew, everybody counts it anew
            self.sessions.drop(link, "a member at a new epoch")

    def hello(self, link: Link, hello: Hello) -> None:
        """A link is ready: its Hello brought a member list, to be believed when its sender is in."""
        if hello.state == states.MEMBER and hello.cluster and hello.cluster == self.core.store.cluster():
            self.merge(hello.members, link, author=hello.node)

    def says_it_left(self, hello: Hello, record: MemberRecord) -> None:
        """A node that this one knows says that it has left.  RULE: on that, and on nothing else, its word counts.

        A member had recorded it, or it would not say so; that member may have lost its disk since, or have gone back to
        an older copy, and nobody else be left who knows.  A record of a later epoch, in which it is in again, stands.
        """
        if hello.cluster and hello.cluster == self.core.store.cluster() and self.core.record(record.node) is not None:
            self.merge((record,))

    # -- sponsoring
    def asked_to_sponsor(self, link: Link, peer: Peer, request: JoinRequest) -> None:
        """Let a node in: count it, durably, before it can take the snapshot that it starts from."""
        core, store = self.core, self.core.store
        if request.node != peer.node:
            raise BadRecord(f"{peer.node} asks to let {request.node} in.")
        if peer.state == states.MEMBER:
            core.counters["joins_outdated"] += 1  # who must get in again greets anew: this was asked before it was in
            return
        known = core.record(peer.node)
        if not self._lets_in() or any(not core.replica.serves(bucket) for bucket in store.buckets()):
            why = "has damaged rows" if self._lets_in() else f"is {core.state}"
            self.sessions.refuse(link, "busy", f"{store.node} {why}", "Ask another member.")
            return
        if known is None and len(store.members()) >= core.settings.members_max:
            text = f"the cluster has had {len(store.members())} members, and members_max is {core.settings.members_max}"
            self.sessions.refuse(link, "busy", text, "Raise members_max on every member.")
            return
        if not self.compatibility.admits(link, peer, lambda: self.asked_to_sponsor(link, peer, request)):
            return
        self.found()
        # Every attempt has an epoch of its own, above all that either has heard of: late word about an earlier
        # attempt (that it expired, say) then cannot throw the node out again.  A request that comes twice is one
        # attempt: the joiner holds on to the first answer, and would not know itself under the epoch of the second.
        # RULE: over another link it is a new attempt.  The joiner may have been told meanwhile that it is out at the
        # epoch of the first, and would turn that down for ever.
        epoch = max(known.epoch if known is not None else 0, peer.epoch) + 1
        if known is not None and (known.state, known.epoch) == (JOINING, link.sponsored):
            epoch = known.epoch
        record = MemberRecord(peer.node, epoch, JOINING, request.address, peer.start, features=peer.features)
        self.put(record)
        self.sponsoring[peer.node] = (epoch, core.now)
        peer.epoch = link.sponsored = epoch
        core.counters["joins_sponsored"] += 1
        accept = JoinAccept(
            cluster=store.cluster(), members=tuple(store.members().values()), buckets=tuple(store.buckets())
        )
        core.send(link, accept)

    def _lets_in(self) -> bool:
        """Whether to be a sponsor.  A leaver is one only where nobody else can be: it leaves once somebody is in.

        Else it would wait for a member to record that it leaves, and all others for a member to let them in.
        """
        core = self.core
        if core.state != states.LEAVING:
            return core.state == states.MEMBER
        entering = {peer.node for peer in core.ready_peers() if peer.state in (states.JOINING, states.STARTING_OVER)}
        members = {record.node for record in core.store.members().values() if record.state == MEMBER}
        return members <= entering | {core.store.node}

    def found(self) -> None:
        """A node that nobody has joined yet becomes the first member of a new cluster."""
        core, store = self.core, self.core.store
        if store.cluster() == 0:
            store.publish(core.rng.getrandbits(64) | 1)
        if core.me() is None:
            store.put_members([MemberRecord(store.node, 1, MEMBER, core.address, store.start, features=store.features)])

    def joined(self, link: Link, peer: Peer, done: JoinDone) -> None:
        """A joiner holds everything.  It is a member when its sponsor says so: before, it may still expire."""
        core = self.core
        record = core.record(peer.node)
        if done.node != peer.node or record is None:
            raise BadRecord(f"{peer.node} says that {done.node} has joined.")
        if record.state == JOINING and record.epoch == done.epoch:  # else it is late word of an earlier attempt
            self.put(msgspec.structs.replace(record, state=MEMBER, revision=0))  # from here on its own
        else:
            core.send(link, MembersUpdate(members=(record,)))

    def _expire(self) -> None:
        """Forget joiners that never became whole: collection waits for them."""
        core = self.core
        for node, (epoch, seen) in list(self.sponsoring.items()):
            peer, record = core.peers.get(node), core.record(node)
            if record is None or record.state != JOINING or record.epoch != epoch:
                del self.sponsoring[node]
            elif peer is not None and peer.link is not None:
                # RULE: whoever sees it tells the others, which may have no link to it, and no way to make one.
                if core.now - seen > core.settings.joining_expiry / RENEWED:
                    self.put(msgspec.structs.replace(record, revision=record.revision + 1))
            elif core.now - seen > core.settings.joining_expiry and self._in_touch():
                self.expire(record)

    def expire(self, joiner: MemberRecord) -> None:
        """Stop counting a joiner."""
        self.core.counters["joiners_expired"] += 1
        self.put(msgspec.structs.replace(joiner, state=EXPIRED))

    def _in_touch(self) -> bool:
        """Whether more than half of the members are in reach: who is cut off may not have heard that a joiner is in.

        Where not all are linked, as many are enough as a node dials for.
        """
        core = self.core
        members = [record for record in core.store.members().values() if record.state == MEMBER]
        reached = len(core.reachable())
        return 2 * (reached + 1) > len(members) or 0 < core.links_wanted() <= reached

    # -- leaving
    def leave(self) -> None:
        """Leave in good order: write nothing more, push until a member has everything on its disk, be recorded."""
        core = self.core
        if core.state == states.MEMBER and core.store.cluster() == 0:
            raise MembershipMisuse("There is no cluster to leave: no peer has been met yet.")
        if core.state != states.MEMBER:
            raise MembershipMisuse(f"{core.store.node} is {core.state} and cannot leave.")
        if len([name for name in counted(core.store.members()) if core.is_member(name)]) < 2:
            raise MembershipMisuse("The last member cannot leave.", hint="Close it; its directory is the cluster.")
        core.state = states.step(states.NODE_STATES, core.state, states.LEAVING)
        core.notify("state", state=core.state, reason="leave() was called")
        self.ask_at = self.turn_at = core.now
        self.resting, self.rest = False, REST / 2

    def takes_in(self) -> bool:
        """Whether to take in what others write: a leaver rests now and then, so that a member can catch up with it.

        Beside steady writes nobody would ever hold all that it does.  But where all are leaving, the others leave
        through one that takes in what they have.
        """
        return not (self.resting and self.core.state == states.LEAVING)

    def _turn(self) -> None:
        """Rest, or take in again."""
        self.resting = not self.resting
        if self.resting:
            self.rest = min(2 * self.rest, REST_MAX)
        self.turn_at = self.core.now + self.rest * self.core.settings.heartbeat_interval

    def _ask_to_leave(self) -> None:
        """Ask a member whose disk holds everything of mine to record that I have left."""
        core, store = self.core, self.core.store
        self.ask_at = core.now + ASK_AGAIN / 10
        mine = core.me()
        if mine is None or binding(store.members(), store.node) is not None:
            return  # RULE: who is bound by a vote does not leave before it knows how that ended
        able = [
            peer for peer in core.partners()
            if all(covers(peer.synced.get(bucket, {}), store.clock(bucket)) for bucket in store.buckets())
        ]  # fmt: skip
        for peer in core.some(able, 1):
            if peer.link is not None:
                self.ask_at = core.now + ASK_AGAIN
                core.send(peer.link, Bye(reason="leaving", epoch=mine.epoch, start=store.start))

    def leaves(self, link: Link, peer: Peer, bye: Bye) -> None:
        """A member asks to be recorded as having left.  A leaver does not do so for another: both may count on it.

        Where all are leaving, all but one can: through that one.
        RULE: it asks for one start in one epoch.  A late copy would put out who has stayed, or end a later leave before
        anybody has its last writes.
        """
        core = self.core
        record = core.record(peer.node)
        if core.state not in states.WHOLE or record is None or record.epoch != peer.epoch:
            return
        if (bye.epoch, bye.start) != (record.epoch, peer.start):
            core.counters["leaves_outdated"] += 1
            return
        self.leavers[peer.node] = bye.epoch, bye.start
        if core.state == states.LEAVING and not self._is_last():
            return
        if record.state == MEMBER:
            self.put(msgspec.structs.replace(record, state=LEFT, start=peer.start))
        else:
            core.send(link, MembersUpdate(members=(record,)))

    def _is_last(self) -> bool:
        """Whether all members are leaving, and this is the one that the others leave through: the least name."""
        core = self.core
        others = [r for r in core.store.members().values() if r.state == MEMBER and r.node != core.store.node]
        # RULE: who is in again since does not leave.  It may have recorded that this one has left, which would go with
        # what the others leave to it.
        starts = {node: peer.start for node, peer in core.peers.items()}
        leaving = all(self.leavers.get(r.node) == (r.epoch, starts.get(r.node)) for r in others)
        return leaving and all(core.store.node < r.node for r in others)

    def _left(self) -> None:
        core = self.core
        core.state = states.step(states.NODE_STATES, core.state, states.LEFT)
        self.ask_at = NEVER
        log.info("%s: has left the cluster", core.store.node)
        core.notify("state", state=core.state, reason="a member has recorded it")
        for link in list(core.links.values()):
            core.send(link, Bye(reason="left"))
            self.sessions.drop(link, "left")

    # -- time
    def due(self) -> float:
        asking = self.ask_at if self.core.state == states.LEAVING else NEVER  # evicted while leaving: it starts over
        return min(asking, self.look_at if self.sponsoring else NEVER)

    def tick(self) -> None:
        if self.look_at <= self.core.now:
            self.look_at = self.core.now + EXPIRY_LOOK
            self._expire()
        if self.core.state == states.LEAVING and self.ask_at <= self.core.now:
            if self.turn_at <= self.core.now:
                self._turn()
            self._ask_to_leave()
