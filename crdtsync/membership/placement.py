"""Placement: which members hold which buckets, as a function of the member list.

A pattern is a bucket's name, or a prefix followed by `*`. Two patterns are therefore either disjoint or nested. A
member record without a `Holding` holds every bucket. Every member holds the reserved buckets.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from crdtsync.membership.records import EVERYTHING, JOINING, MEMBER, Holding, Members, Patterns

FEATURE = "placement"
RESERVED = "~crdtsync-"  # prefix of the buckets that every member holds
PATTERNS_MAX = 256  # patterns that a user may give one node
PATTERN_BYTES_MAX = 256
HELD, READ_ONLY, LOADING, DROPPING, ABSENT = "held", "read_only", "loading", "dropping", "absent"
FULL = Holding(EVERYTHING, EVERYTHING)


def matches(patterns: Iterable[str] | None, bucket: str) -> bool:
    """Return whether one of the patterns matches a bucket's name. None matches every bucket."""
    return patterns is None or any(bucket.startswith(p[:-1]) if p.endswith("*") else bucket == p for p in patterns)


def subsumes(patterns: Iterable[str], pattern: str) -> bool:
    """Return whether `patterns` match every bucket that `pattern` matches."""
    if not pattern.endswith("*"):
        return matches(patterns, pattern)
    return any(p.endswith("*") and pattern[:-1].startswith(p[:-1]) for p in patterns)


def normalized(patterns: Iterable[str]) -> Patterns:
    """Return the patterns sorted, without those that another one subsumes."""
    distinct = set(patterns)
    wide = {p for p in distinct if p.endswith("*")}
    return tuple(sorted(p for p in distinct if not subsumes(wide - {p}, p)))


def intersection(ours: Iterable[str], theirs: Iterable[str]) -> Patterns:
    """Return patterns for the buckets that both arguments match."""
    ours, theirs = tuple(ours), tuple(theirs)
    return normalized([*(p for p in ours if subsumes(theirs, p)), *(p for p in theirs if subsumes(ours, p))])


def overlaps(ours: Iterable[str], theirs: Iterable[str]) -> bool:
    """Return whether some bucket name matches both arguments."""
    return bool(intersection(ours, theirs))


def check_patterns(patterns: Iterable[str] | None) -> Patterns:
    """Return a user's patterns, normalized. None means every bucket. Raises ValueError, saying what is wrong."""
    if patterns is None:
        return EVERYTHING
    if isinstance(patterns, str | bytes) or not isinstance(patterns, Iterable):
        raise ValueError(f'expected a list of bucket patterns, such as ["catalog", "store-17*"], not {patterns!r}')
    given = tuple(patterns)
    if len(given) > PATTERNS_MAX:
        raise ValueError(f"{len(given)} bucket patterns are given, and the limit is {PATTERNS_MAX}; use prefixes")
    for pattern in given:
        if not isinstance(pattern, str) or not pattern or not pattern.isprintable():
            raise ValueError(f"the bucket pattern {pattern!r} is not a name, or a prefix followed by *")
        if "*" in pattern[:-1]:
            raise ValueError(f"the bucket pattern {pattern!r} has a * that is not at its end")
        if len(pattern.encode()) > PATTERN_BYTES_MAX:
            raise ValueError(f"the bucket pattern {pattern[:40]!r}... is longer than {PATTERN_BYTES_MAX} bytes")
    return normalized(given)


def access_of(holding: Holding | None, bucket: str) -> str:
    """Return HELD, LOADING, DROPPING or ABSENT for a bucket on a member with this holding."""
    if holding is None or bucket.startswith(RESERVED):
        return HELD
    if matches(holding.wanted, bucket):
        return HELD if matches(holding.ready, bucket) else LOADING
    return DROPPING if matches(holding.ready, bucket) else ABSENT


class Placement:
    """Who holds which bucket, according to one member list. Immutable, so any thread may use it."""

    def __init__(self, members: Members) -> None:
        self.members = members

    @cached_property
    def holdings(self) -> dict[str, Holding]:
        """The holding of every member and joiner, in name order."""
        counted = ((name, r) for name, r in sorted(self.members.items()) if r.state in (JOINING, MEMBER))
        return {name: record.holding or FULL for name, record in counted}

    @cached_property
    def partial(self) -> bool:
        """Whether some member or joiner does not hold everything."""
        return any(one.wanted != EVERYTHING or one.ready != EVERYTHING for one in self.holdings.values())

    def patterns(self, node: str) -> Patterns:
        """Return the patterns that a node wants to hold; () if it is not a member or joiner."""
        return self.holdings[node].wanted if node in self.holdings else ()

    def access(self, node: str, bucket: str) -> str:
        """Return HELD, LOADING, DROPPING or ABSENT. A joiner is loading all its buckets."""
        if node not in self.holdings:
            return ABSENT
        record = self.members[node]
        access = access_of(record.holding, bucket)
        return LOADING if record.state == JOINING and access != ABSENT else access

    def holds(self, node: str, bucket: str) -> bool:
        """Return whether a node holds a bucket, is loading it, or has not finished dropping it."""
        return self.access(node, bucket) != ABSENT

    def has_copy(self, node: str, bucket: str) -> bool:
        """Return whether a node replicates a complete copy of a bucket, which it does until a drop has finished."""
        return self.access(node, bucket) in (HELD, DROPPING)

    def holders(self, bucket: str) -> list[str]:
        """Return the sorted nodes for which `holds` is true. Garbage collection waits for these."""
        return [node for node in self.holdings if self.holds(node, bucket)]

    def ready_holders(self, bucket: str) -> list[str]:
        """Return the sorted members that serve reads and writes of a bucket."""
        return [node for node in self.holdings if self.access(node, bucket) == HELD]

    def address(self, node: str) -> str:
        """Return the address that a node advertises to its peers, or "" if it is unknown."""
        return self.members[node].address if node in self.members else ""
