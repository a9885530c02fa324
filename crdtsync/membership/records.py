"""Membership records: versioned per node, joined by the greater (epoch, rank of state)."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from hashlib import blake2b
from typing import Any

import msgspec

JOINING, EXPIRED, MEMBER, LEFT, EVICTED = "joining", "expired", "member", "left", "evicted"
# RULE: expiry of a joiner ranks below membership.  A sponsor restored from a copy of the time when its joiner was
# joining lets it expire once more, and must not throw out a member that has written since.
RANK = {state: rank for rank, state in enumerate((JOINING, EXPIRED, MEMBER, LEFT, EVICTED))}


class Ballot(msgspec.Struct, frozen=True, order=False):
    """A proposal to evict, in the record of its proposer; in the record of another member, its vote for it."""

    proposer: str
    epoch: int  # of the proposer's record in which it is open, and
    start: int  # its start, and
    number: int  # its revision
    victim: str
    victim_epoch: int
    config: int  # digest of who was counted: a vote is for that very list
    absent: int = 0  # s that nobody must have heard the victim for (cluster.evict_after); 0: an operator's word


class MemberRecord(msgspec.Struct, frozen=True, order=False):
    """What the cluster knows of one node.

    Within one epoch a node goes joining -> expired | member -> left | evicted and never back, so the join of two
    records is the one with the greater (epoch, rank).  Joining again opens the next epoch.
    """

    node: str
    epoch: int
    state: str
    address: str = ""
    start: int = 0  # the start that last advertised `address`; with `revision` it orders what a node says of itself
    revision: int = 0  # how often the node has changed its ballot, or others have told that they see it joining
    ballot: Ballot | None = None  # see `ballots`
    # What the node can read as of `start`, sorted; see datatypes/features.py.  Not part of the version or of the list's
    # digest: the first release drops it from the records that it relays.
    features: tuple[str, ...] = ()

    def version(self) -> tuple[Any, ...]:
        """Total order: two records with equal versions are equal, apart from their features."""
        ballot = () if self.ballot is None else msgspec.structs.astuple(self.ballot)
        return (self.epoch, RANK[self.state], self.start, self.revision, self.address, ballot)


Members = dict[str, MemberRecord]


def join_records(mine: MemberRecord | None, theirs: MemberRecord) -> MemberRecord:
    """The record with the greater version, with the features known for its start; `mine` itself if nothing is new."""
    if mine is None:
        return theirs
    newer, older = (theirs, mine) if mine.version() < theirs.version() else (mine, theirs)
    # A later start inherits nothing: the node may have been downgraded.
    if older.start == newer.start and older.features > newer.features:
        return msgspec.structs.replace(newer, features=older.features)
    return newer


def join_members(ours: Members, theirs: Iterable[MemberRecord]) -> Members:
    """Join of two member lists: per node the record with the greater version."""
    joined = dict(ours)
    for record in theirs:
        joined[record.node] = join_records(joined.get(record.node), record)
    return joined


def missing_features(
    records: Iterable[MemberRecord], features: tuple[str, ...], besides: str
) -> dict[str, frozenset[str]]:
    """Which of `features` each member or joiner has not advertised, in name order; only those that lack some."""
    others = (r for r in records if r.features != features and r.state in (JOINING, MEMBER) and r.node != besides)
    wanted = frozenset(features)
    return dict(sorted((record.node, lacks) for record in others if (lacks := wanted.difference(record.features))))


class Roster:
    """A member list that does not change any more, and what is read off it again and again."""

    def __init__(self, members: Members) -> None:
        self.members = members
        self.records = tuple(members.values())

    @cached_property
    def counted(self) -> list[str]:
        """See `counted`."""
        return counted(self.members)

    @cached_property
    def bound(self) -> bool:
        """Whether anybody has a ballot."""
        return any(record.ballot is not None for record in self.records)

    @cached_property
    def digest(self) -> int:
        """64 bits that two lists share when they hold the same records, and practically only then; never 0."""
        return _digest(sorted((record.node, record.version()) for record in self.records))

    @cached_property
    def features_digest(self) -> int:
        """Likewise of the nodes whose features are known, in which two lists with one `digest` can differ."""
        return _digest(sorted(record.node for record in self.records if record.features))


def _digest(content: object) -> int:
    return int.from_bytes(blake2b(msgspec.msgpack.encode(content), digest_size=8).digest(), "big") or 1


def counted(members: Members) -> list[str]:
    """Nodes whose announcement collection must wait for, in name order: members and joiners."""
    return sorted(name for name, record in members.items() if record.state in (JOINING, MEMBER))
