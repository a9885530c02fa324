"""Eviction of members, by majority vote (membership/votes.py) or forced by an operator.

A proposal spreads in its proposer's member record. A voter writes its vote durably into its own record before sending
it, and the proposer counts the votes in its member list. Votes therefore need no messages of their own. A proposal that
does not pass in time is withdrawn.

After forced evictions, two nodes can each be behind the other's GC horizon. The one with the greater name resyncs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdtsync.errors import EnvironmentFault, MembershipMisuse, QuorumMissing
from crdtsync.membership.placement import Placement
from crdtsync.membership.records import EVICTED, JOINING, MEMBER, Ballot, MemberRecord, Members, counted
from crdtsync.membership.votes import (
    binding,
    carried,
    config_of,
    electable,
    electorate,
    given_up,
    hopeless,
    proposal,
    propose,
    voters,
    with_ballot,
)
from crdtsync.membership.workers import is_worker, parent_of, without_workers, workers_of
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.validate import NAME_BYTES_MAX

VOTES_TIMEOUT = 5.0  # seconds until a proposal is withdrawn; a vote takes one round trip and one fsync


class Eviction:
    """Proposes evictions, votes on them and counts the votes."""

    def __init__(self, ctx: Context, membership: Membership, agrees: Callable[[Ballot], bool]) -> None:
        """`agrees` returns whether this node is willing to vote for a proposal."""
        self.ctx, self.membership, self.agrees = ctx, membership, agrees
        self.victim, self.epoch, self.until = "", 0, NEVER  # of this node's open proposal
        self.absent = 0  # the victim's silence in seconds for an automatic eviction; 0 if an operator asked

    # -- manual eviction
    def evict(self, node: str, force: bool) -> None:
        """Propose to evict a member that will not return. With `force`, evict it without a vote.

        The "eviction" notification reports the outcome. Raises MembershipMisuse or QuorumMissing.
        """
        ctx = self.ctx
        record = ctx.record(node)
        if node == ctx.store.node or record is None or record.state not in (JOINING, MEMBER):
            raise MembershipMisuse(f"{node[:NAME_BYTES_MAX]!r} is not another member of this cluster.")
        if ctx.state != states.MEMBER:
            raise MembershipMisuse(f"{ctx.store.node} is {ctx.state} and cannot evict.")
        if is_worker(ctx.store.node):
            text = f"{ctx.store.node} is a worker and cannot evict."
            raise MembershipMisuse(text, hint=f"Ask its node, {parent_of(ctx.store.node)}.")
        if self._outdated():
            raise MembershipMisuse(f"{ctx.store.node} has a newer incarnation elsewhere, so this one cannot evict.")
        if force:
            self._evict_now(record)
            return
        self._check_unbound()
        reached = {name for name in without_workers(ctx.reachable()) if name != node} | {ctx.store.node}
        total = len(electorate(ctx.store.identity.members()))
        if 2 * len(reached) <= total:
            raise QuorumMissing(f"{len(reached)} of {total} members are reachable; an eviction needs more than half.")
        self._begin(record, 0)

    def _begin(self, record: MemberRecord, absent: int) -> None:
        self.victim, self.epoch, self.absent = record.node, record.epoch, absent
        self.until = self.ctx.now + VOTES_TIMEOUT
        self.ctx.counters["evictions_proposed"] += 1
        self._propose()

    # -- automatic eviction
    def propose_absent(self, node: str, absent: int) -> None:
        """Propose to evict a member that has been silent for `absent` seconds. Each voter checks this itself."""
        record = self.ctx.record(node)
        if record is not None and not self.busy() and not self._outdated():
            self._begin(record, absent)

    def busy(self) -> bool:
        """Return whether this node has an open proposal."""
        return self.until != NEVER

    def absent_victim(self) -> str:
        """Return the victim of this node's open automatic proposal, or "" if there is none."""
        return self.victim if self.busy() and self.absent else ""

    def withdraw(self, text: str) -> None:
        """Withdraw the open proposal, with `text` as the reason."""
        self._withdraw(text)

    def _check_unbound(self) -> None:
        bound = binding(self.ctx.store.identity.members(), self.ctx.store.node)
        if bound is not None:
            text = f"{self.ctx.store.node} has voted to evict {bound.victim}, as {bound.proposer} proposed"
            raise QuorumMissing(f"{text}; the outcome is not known yet.")

    def _outdated(self) -> bool:
        """Return whether the list has a later incarnation of this node, whose record would override this one's."""
        mine = self.ctx.me()
        return mine is not None and mine.start > self.ctx.store.identity.start

    def _propose(self) -> None:
        members = self.ctx.store.identity.members()
        self.membership.put(propose(members, self._own_record(members), self.victim, self.absent))

    def _own_record(self, members: Members) -> MemberRecord:
        """Return this node's record with the current incarnation and address."""
        ctx = self.ctx
        return msgspec.structs.replace(members[ctx.store.node], start=ctx.store.identity.start, address=ctx.address)

    def proposed_victim(self) -> str:
        """Return the victim of this node's open proposal, or "" if there is none."""
        return self.victim if self.until != NEVER else ""

    # -- reacting to the member list
    def on_members_changed(self) -> None:
        """Vote, or count the votes, after the member list has changed."""
        ctx = self.ctx
        members = ctx.store.identity.members()
        mine = members.get(ctx.store.node)
        if not ctx.is_active() or mine is None or mine.state != MEMBER:
            self._abandon("this node is no longer a member")
        elif self._outdated():
            self._abandon(f"{mine.node} has a newer incarnation")
        elif self.until != NEVER:
            self._count(members, proposal(members, mine.node))
        elif ctx.state == states.MEMBER:
            self._vote(members)

    def _vote(self, members: Members) -> None:
        ctx = self.ctx
        if not ctx.replica.roster().bound:
            return
        ballot = electable(members, ctx.store.node, self.agrees)
        # RULE: only a node that could sponsor may vote, so a majority of the remaining nodes can serve a resync.
        if ballot is None or not all(ctx.replica.serves(bucket) for bucket in ctx.store.buckets.names()):
            return
        log.info("%s: voting to evict %s (proposed by %s)", ctx.store.node, ballot.victim, ballot.proposer)
        ctx.counters["ballots_cast"] += 1
        self.membership.put(with_ballot(self._own_record(members), ballot))

    def _count(self, members: Members, ballot: Ballot | None) -> None:
        victim = members[self.victim]
        if victim.epoch != self.epoch:  # the intended victim has already been removed
            self._withdraw(f"{self.victim} has rejoined since")
        elif victim.state not in (JOINING, MEMBER):
            self._withdraw("" if victim.state == EVICTED else f"{self.victim} is {victim.state}")
        elif ballot is None or ballot.config != config_of(members):
            self._propose()  # the configuration has changed, so the votes are void
        elif carried(members, ballot):
            self._evict_now(victim)
        elif hopeless(members, ballot) and self._outranked(members):
            self._withdraw(self._tally(members))

    def _outranked(self, members: Members) -> bool:
        """Return whether a node with a lower name also has a proposal. In a conflict the lower name goes first."""
        return any(proposal(members, name) is not None for name in members if name < self.ctx.store.node)

    def _tally(self, members: Members) -> str:
        ballot = proposal(members, self.ctx.store.node)
        count = len(voters(members, ballot)) if ballot is not None else 0
        bound = [(name, binding(members, name)) for name in sorted(members)]
        others = [f"{name} for {other.victim}" for name, other in bound if other is not None and other != ballot]
        text = f"{count} of {len(electorate(members))} members voted to evict {self.victim}; it needs more than half"
        return f"{text}{' (bound by another vote: ' + ', '.join(others) + ')' if others else ''}."

    def on_member_list(self, author: str, records: Iterable[MemberRecord]) -> None:
        """Release this node's vote if the complete member list of its proposer, `author`, shows the proposal closed."""
        members = self.ctx.store.identity.members()
        mine = members.get(self.ctx.store.node)
        if mine is None or mine.ballot is None or mine.ballot.proposer != author or author == mine.node:
            return
        own = next((record for record in records if record.node == author), None)
        if own is not None and given_up(own, mine.ballot):
            self.membership.put(with_ballot(self._own_record(members), None))

    # -- outcomes
    def _evict_now(self, record: MemberRecord) -> None:
        ctx = self.ctx
        ctx.counters["evictions"] += 1
        if record.node == self.absent_victim():
            ctx.counters["absences_evicted"] += 1
            log.warning("%s: %s is evicted: silent for %d s", ctx.store.node, record.node, self.absent)
        own, out = ctx.me(), _evicted(ctx.store.identity.members(), record.node)
        for each in out:
            ctx.replica.forget(each.node)
        if own is not None and record.node == self.proposed_victim():
            self._end(*out, with_ballot(own, None))
        else:  # this changes the configuration, so an open proposal is renewed
            self.membership.put(*out)
        self._report(record.node, "")

    def _end(self, *records: MemberRecord) -> None:
        """Record the outcome of the open proposal. If the disk is full, the proposal stays open."""
        self.until = NEVER  # first, because `put` calls back into `on_members_changed`
        try:
            self.membership.put(*records)
        except EnvironmentFault:
            self.until = self.ctx.now + VOTES_TIMEOUT
            raise

    def _withdraw(self, text: str) -> None:
        self._end(with_ballot(self._own_record(self.ctx.store.identity.members()), None))
        self._report(self.victim, text)

    def _abandon(self, text: str) -> None:
        if self.until != NEVER:
            self.until = NEVER
            self._report(self.victim, text)

    def _report(self, victim: str, text: str) -> None:
        ctx = self.ctx
        if text:
            ctx.counters["evictions_refused"] += 1
            log.warning("%s: %s is not evicted: %s", ctx.store.node, victim, text)
        ctx.notify("eviction", node=victim, refused=text)

    # -- timers
    def due(self) -> float:
        return self.until

    def tick(self) -> None:
        if self.until <= self.ctx.now:
            if self.ctx.is_active():
                self._withdraw(self._tally(self.ctx.store.identity.members()))
            else:
                self._abandon("this node is no longer a member")


def _evicted(members: Members, node: str) -> list[MemberRecord]:
    """Return the records that evict a node and its workers, which cannot run without it."""
    names = [node, *workers_of(node, counted(members))]
    for name in names:
        members = members | {name: Placement(members).evicted(members[name])}
    return [members[name] for name in names]
