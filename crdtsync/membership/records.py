"""Member records: one per node, versioned. A merge keeps the record with the greater (epoch, rank of state)."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from hashlib import blake2b
from typing import Any

import msgspec

JOINING, EXPIRED, MEMBER, LEFT, EVICTED = "joining", "expired", "member", "left", "evicted"
# RULE: EXPIRED ranks below MEMBER. A sponsor restored from a backup taken during a join expires that joiner, and this
# must not remove a node that has since become a member and written data.
RANK = {state: rank for rank, state in enumerate((JOINING, EXPIRED, MEMBER, LEFT, EVICTED))}
Patterns = tuple[str, ...]  # bucket names and prefixes; see `placement`
EVERYTHING: Patterns = ("*",)
# The features of 0.7.0. No older release passes the handshake, so no member counts as lacking one of them, whatever its
# stored record says. They are advertised all the same, or a node of 0.7.0 would take this one for an old release.
BASELINE_FEATURES = frozenset({
    "boundedcounter", "consumer", "decimalcounter", "edge", "emptied_buckets", "expiry", "ledger", "partitions",
    "placement", "ranked", "retirement", "sortedset", "upload", "value.date", "value.frozenset", "value.large",
    "value.set", "value.time", "value.timedelta",
})  # fmt: skip


class Holding(msgspec.Struct, frozen=True, order=False):
    """The buckets of one member. One that is only wanted is being loaded, and one that is only ready being dropped."""

    wanted: Patterns
    ready: Patterns  # the buckets of which the node has a complete copy
    serial: int = 0  # incremented with every change
    drops: int = 0  # incremented when copies are deleted, which invalidates the vectors announced before
    lost: Patterns = ()  # what the node was the last holder of when it gave it up by force, or was evicted


class Ballot(msgspec.Struct, frozen=True, order=False):
    """An eviction proposal in its proposer's record, or a vote for that proposal in another member's record."""

    proposer: str
    epoch: int  # epoch, start and number identify the version of the proposer's record that opened the proposal
    start: int  # incarnation
    number: int  # revision
    victim: str
    victim_epoch: int
    config: int  # digest of the counted nodes; a vote is valid only for this configuration
    absent: int = 0  # seconds of silence required of the victim (cluster.evict_after); 0 if an operator asked


class MemberRecord(msgspec.Struct, frozen=True, order=False):
    """The cluster's record of one node.

    Within one epoch the state only moves forward: joining -> expired | member -> left | evicted. A merge therefore
    keeps the record with the greater (epoch, rank). Rejoining starts the next epoch.
    """

    node: str
    epoch: int
    state: str
    address: str = ""
    start: int = 0  # incarnation that last advertised `address`; with `revision`, orders the node's own updates
    revision: int = 0  # incremented when the node changes its ballot, or when a peer confirms that it is still joining
    ballot: Ballot | None = None  # see `votes`
    # Sorted features that incarnation `start` can read; see datatypes/features.py. They are excluded from the version
    # and from the list's digest, which must be the same as in 0.7.0.
    features: tuple[str, ...] = ()
    holding: Holding | None = None  # None if the node has always held every bucket

    @property
    def drops(self) -> int:
        """The number of times that the node has deleted copies of buckets."""
        return 0 if self.holding is None else self.holding.drops

    def version(self) -> tuple[Any, ...]:
        """Return a total-order key. Records with equal versions are equal, except for their features."""
        ballot = () if self.ballot is None else msgspec.structs.astuple(self.ballot)
        version = (self.epoch, RANK[self.state], self.start, self.revision, self.address, ballot)
        if self.holding is None:
            return version
        return (*version, self.holding.serial, msgspec.structs.astuple(self.holding))


Members = dict[str, MemberRecord]


def join_records(mine: MemberRecord | None, theirs: MemberRecord) -> MemberRecord:
    """Return the newer record, with the features known for its incarnation. Return `mine` itself if nothing is new."""
    if mine is None:
        return theirs
    newer, older = (theirs, mine) if mine.version() < theirs.version() else (mine, theirs)
    # A later incarnation inherits no features, because the node may have been downgraded.
    if older.start == newer.start and older.features > newer.features:
        return msgspec.structs.replace(newer, features=older.features)
    return newer


def join_members(ours: Members, theirs: Iterable[MemberRecord]) -> Members:
    """Merge two member lists, keeping the newer record of each node."""
    joined = dict(ours)
    for record in theirs:
        joined[record.node] = join_records(joined.get(record.node), record)
    return joined


def missing_features(
    records: Iterable[MemberRecord], features: tuple[str, ...], besides: str
) -> dict[str, frozenset[str]]:
    """Map each member or joiner that lacks some of `features` to those it lacks, in name order, except `besides`."""
    others = (r for r in records if r.features != features and r.state in (JOINING, MEMBER) and r.node != besides)
    wanted = frozenset(features) - BASELINE_FEATURES
    return dict(sorted((record.node, lacks) for record in others if (lacks := wanted.difference(record.features))))


class Roster:
    """An immutable member list, with cached values derived from it."""

    def __init__(self, members: Members) -> None:
        self.members = members
        self.records = tuple(members.values())

    @cached_property
    def counted(self) -> list[str]:
        """The sorted names of all members and joiners."""
        return counted(self.members)

    @cached_property
    def spokes(self) -> frozenset[str]:
        """The members and joiners that have no address, and so only dial out."""
        return frozenset(name for name in self.counted if not self.members[name].address)

    @cached_property
    def listening(self) -> list[str]:
        """The sorted names of the members and joiners that can be dialed."""
        return [name for name in self.counted if name not in self.spokes]

    @cached_property
    def bound(self) -> bool:
        """Whether any record has a ballot."""
        return any(record.ballot is not None for record in self.records)

    @cached_property
    def digest(self) -> int:
        """A nonzero 64-bit hash of the record versions, used to test two lists for equality."""
        return _digest(sorted((record.node, record.version()) for record in self.records))

    @cached_property
    def features_digest(self) -> int:
        """A hash of the names of the nodes with known features. Lists with equal `digest` can differ in this."""
        return _digest(sorted(record.node for record in self.records if record.features))


def _digest(content: object) -> int:
    return int.from_bytes(blake2b(msgspec.msgpack.encode(content), digest_size=8).digest(), "big") or 1


def counted(members: Members) -> list[str]:
    """Return the sorted names of members and joiners. Garbage collection waits for these "counted" nodes."""
    return sorted(name for name, record in members.items() if record.state in (JOINING, MEMBER))
