"""Eviction by majority vote, forced eviction, and which node stays a member when all have been evicted.

A ballot travels in the voter's member record, beside (epoch, rank). `ballots` holds each node's latest one.
"""

from __future__ import annotations

from typing import NamedTuple

from .members import EVICTED, MEMBER, counted, is_counted

NOTHING = ((0, 0, 0), None)


class Ballot(NamedTuple):
    proposer: str
    opened: tuple  # (epoch, incarnation, revision) of the proposer's record that opened it
    victim: str
    victim_epoch: int
    config: tuple  # the configuration: the counted nodes and their epochs
    absent: int = 0  # how long the victim must have been silent; 0 if an operator requested the eviction

    def same(self, other):
        mine = (self.proposer, self.victim, self.victim_epoch)
        return mine == (other.proposer, other.victim, other.victim_epoch)


def join_ballots(ours, theirs):
    """Keep each node's latest ballot, by (epoch, incarnation, revision). Only the node itself writes its ballot."""
    joined = dict(ours)
    for node, versioned in theirs.items():
        if versioned[0] > joined.get(node, NOTHING)[0]:
            joined[node] = versioned
    return joined


class Voting:
    """The part of a node that evicts others."""

    def put_ballot(self, ballot, revision=None):
        revision = self.ballots.get(self.name, NOTHING)[0][2] + 1 if revision is None else revision
        self.ballots = {**self.ballots, self.name: ((self.epoch, self.starts, revision), ballot)}
        self.sync()  # RULE: a vote is durable before any other node learns of it

    def ballot(self, name):
        """RULE: a ballot is valid for one epoch, so a node that rejoins has no vote outstanding."""
        made, ballot = self.ballots.get(name, NOTHING)
        return ballot if made[0] == self.members.get(name, (0, 0))[0] else None

    def counted_now(self):
        return tuple((name, self.members[name][0]) for name in counted(self.members))

    def undecided(self, ballot):
        epoch, _ = self.members.get(ballot.victim, (0, 0))
        return epoch == ballot.victim_epoch and is_counted(self.members, ballot.victim)

    def bound(self, name):
        """RULE: a member is bound by at most one proposal, its own included, until it learns the outcome.

        Otherwise A could evict B, B evict C and C evict A concurrently. Each would reach a majority, and no member
        would be left to resync from.
        """
        ballot = self.ballot(name)
        if ballot is None or not self.undecided(ballot):
            return None
        return ballot if self.members.get(ballot.proposer) == (ballot.opened[0], MEMBER) else None

    def proposal(self, name):
        made, ballot = self.ballots.get(name, NOTHING)[0], self.ballot(name)
        is_open = ballot is not None and ballot.proposer == name and ballot.opened == made
        return ballot if is_open and self.members.get(name, (0, 0))[1] == MEMBER and self.undecided(ballot) else None

    def may_vote(self):
        """RULE: only a node that could sponsor may vote, so a majority of those that remain can serve a resync."""
        return self.state == "member" and self.serves() and is_counted(self.members, self.name)

    def propose(self, victim, absent=0):
        free = self.bound(self.name) is None or not self.rules.bound_by_votes
        if self.may_vote() and free and is_counted(self.members, victim) and victim != self.name:
            revision = self.ballots.get(self.name, NOTHING)[0][2] + 1
            opened = (self.epoch, self.starts, revision)
            ballot = Ballot(self.name, opened, victim, self.members[victim][0], self.counted_now(), absent)
            self.put_ballot(ballot, revision)
            self.world.voted(self, ballot)

    def electable(self):
        """Return a proposal that this node may vote for now, or None."""
        bound = self.bound(self.name) if self.rules.bound_by_votes else None
        for name in sorted(self.members):
            ballot = self.proposal(name) if name != self.name else None
            if ballot is None or self.name == ballot.victim or ballot == self.ballot(self.name):
                continue
            # A proposer that repeats a proposal has withdrawn the earlier one.
            if bound is not None and not (ballot.same(bound) and ballot.opened > bound.opened):
                continue
            # RULE: a vote is valid for one configuration, which proposer and voter must share. So at most one proposal
            # passes per configuration, and the voters on the next one know its outcome.
            if (ballot.config == self.counted_now() or not self.rules.same_list) and self.agrees(ballot):
                return ballot
        return None

    def agrees(self, ballot):
        """RULE: an eviction for absence needs a majority in which each voter has observed the silence itself."""
        return not ballot.absent or self.is_absent(ballot.victim)

    def vote(self):
        ballot = self.electable() if self.may_vote() else None
        if ballot is not None:
            self.put_ballot(ballot)
            self.world.voted(self, ballot)

    def carried(self, ballot):
        votes = [name for name, (_, rank) in self.members.items() if rank == MEMBER and self.ballot(name) == ballot]
        return ballot.config == self.counted_now() and 2 * len(votes) > len(counted(self.members))

    def count(self, patience):
        """Count the votes. Only the proposer performs the eviction or withdraws the proposal."""
        self.withdraw_if_heard()
        ballot = self.proposal(self.name)
        if ballot is None or self.state not in ("member", "leaving"):
            return
        if self.carried(ballot):
            self.evict(ballot.victim)
            self.world.carried(ballot)
            self.put_ballot(None)
        elif ballot.config != self.counted_now() and patience:
            self.put_ballot(None)
            self.propose(ballot.victim, ballot.absent)
        elif not patience:
            self.put_ballot(None)

    def evict(self, name):
        self.note(name, (self.members[name][0], EVICTED))
        self.drop_announcement(name)
        self.world.evicted(self, name)

    def heard_list(self, author):
        """RULE: a voter is released by a complete member list of the proposer that is newer than the proposal.

        If the proposal passed, that list also contains the eviction.
        """
        ballot = self.ballot(self.name)
        if ballot is None or ballot.proposer != author or author == self.name:
            return
        made = max(self.ballots.get(author, NOTHING)[0], (self.members.get(author, (0, 0))[0], 0, 0))
        if made > ballot.opened:
            self.put_ballot(None)

    # ---- forced eviction, and recovery from it ----

    def force_evict(self, name):
        if self.state == "member" and self.private is None and is_counted(self.members, name):
            self.world.forced = True
            self.evict(name)
            self.sync()

    def reinstate(self, epoch):
        """Stay a member despite an eviction, at an epoch above any seen.

        This is safe: a node behind a GC horizon learns that from deltas, whatever the records say, and resyncs.
        """
        self.epoch = max(self.epoch, epoch, self.members.get(self.name, (0, 0))[0]) + 1
        self.note(self.name, (self.epoch, MEMBER))
        self.state, self.versioned = "member", None
        self.put_ballot(None)
        self.world.reinstated(self)


def resolve_mutual_eviction(node, other):
    """RULE: if two members have evicted each other, the lower name stays. The other then learns that it is evicted."""
    lesser = min(node, other, key=lambda one: one.name)
    if node.state == other.state == "member":
        lesser.reinstate(max(node.members[lesser.name][0], other.members[lesser.name][0]))


def last_resort(node, others):
    """RULE: if no member is left, the lowest name among the reachable nodes without corrupt rows stays a member.

    A joining or resyncing node does not count as a member, whatever the records say. It cannot sponsor, and may have
    lost the disk that made it a member.
    """
    over = [one for one in others if one.state == "over"]
    known = node.members
    for one in over:
        known = node.rules.join_records(known, one.members)
    entering = {one.name for one in [node, *others] if one.state in ("over", "joining")}
    left = {name for name, (_, rank) in known.items() if rank == MEMBER} - entering
    if node.state != "over" or left:
        return
    able = sorted(one.name for one in [node, *over] if not one.damaged)
    if able and able[0] == node.name:
        node.reinstate(known.get(node.name, (0, 0))[0])
