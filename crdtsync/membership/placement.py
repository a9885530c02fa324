"""Placement: which members hold which buckets, as a function of the member list.

A pattern is a bucket's name, or a prefix followed by `*`. Two patterns are therefore either disjoint or nested. A
member record without a `Holding` has the pattern `*`. Every member holds the reserved buckets.

RULE: a bucket whose name starts with `~partition-` is matched only by a pattern that starts so too. These are the
partitions of a hub, which share no work if every member that holds "everything" has to copy them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache

import msgspec

from crdtsync.membership.records import EVERYTHING, EVICTED, JOINING, MEMBER, Holding, MemberRecord, Members, Patterns
from crdtsync.membership.workers import is_worker

PARTITION = "~partition-"  # prefix of the buckets that `*` does not match
RESERVED = "~crdtsync-"  # prefix of the buckets that every member holds
PATTERNS_MAX = 256  # patterns that a user may give one node
PATTERN_BYTES_MAX = 64  # without the *
LOST_MAX = 64  # lost buckets that one record names
NAMES_SHOWN = 5  # in one message
TOO_MANY = "the members' bucket patterns would make the member list too large for message_bytes_max"
HELD, READ_ONLY, LOADING, DROPPING, ABSENT = "held", "read_only", "loading", "dropping", "absent"
FULL = Holding(EVERYTHING, EVERYTHING)


def matches(patterns: Iterable[str] | None, bucket: str) -> bool:
    """Return whether one of the patterns matches a bucket's name. None matches every bucket."""
    if patterns is None:
        return True
    names, prefixes = _compiled(tuple(patterns), bucket.startswith(PARTITION))
    return bucket in names or bucket.startswith(prefixes)


@lru_cache(maxsize=2048)
def _compiled(patterns: Patterns, for_partition: bool) -> tuple[frozenset[str], tuple[str, ...]]:
    usable = partition_patterns(patterns) if for_partition else patterns
    return frozenset(usable), tuple(pattern[:-1] for pattern in usable if pattern.endswith("*"))


def partition_patterns(patterns: Iterable[str]) -> Patterns:
    """Return those of the patterns, or bucket names, that stand for partitions."""
    return tuple(pattern for pattern in patterns if pattern.startswith(PARTITION))


def subsumes(patterns: Iterable[str], pattern: str) -> bool:
    """Return whether `patterns` match every bucket that `pattern` matches."""
    if not pattern.endswith("*"):
        return matches(patterns, pattern)
    return pattern[:-1].startswith(_compiled(tuple(patterns), pattern.startswith(PARTITION))[1])


def normalized(patterns: Iterable[str]) -> Patterns:
    """Return the patterns sorted, without those that another one subsumes."""
    distinct = set(patterns)
    return tuple(sorted(p for p in distinct if distinct.isdisjoint(_wider(p))))


def _wider(pattern: str) -> list[str]:
    """Return all other patterns that subsume this one."""
    longest = len(pattern) - 1 if pattern.endswith("*") else len(pattern) + 1
    shortest = len(PARTITION) if pattern.startswith(PARTITION) else 0
    return [pattern[:length] + "*" for length in range(shortest, longest)]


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
        if not isinstance(pattern, str) or not pattern or any(c == "\0" or "\ud800" <= c <= "\udfff" for c in pattern):
            raise ValueError(f"the bucket pattern {pattern!r} is not a name, or a prefix followed by *")
        if "*" in pattern[:-1]:
            raise ValueError(f"the bucket pattern {pattern!r} has a * that is not at its end")
        if len(pattern.removesuffix("*").encode()) > PATTERN_BYTES_MAX:
            raise ValueError(f"the bucket pattern {pattern[:40]!r}... is longer than {PATTERN_BYTES_MAX} bytes")
    return normalized(given)


def priority(priorities: Mapping[str, int], bucket: str) -> int:
    """Return the priority of the narrowest pattern that matches a bucket, or 0."""
    return next((priorities[p] for p in (bucket, *reversed(_wider(bucket))) if p in priorities), 0)


def by_priority(priorities: Mapping[str, int], buckets: Iterable[str]) -> list[str]:
    """Return the buckets sorted by falling priority, and then by name."""
    return sorted(buckets, key=lambda name: (-priority(priorities, name), name)) if priorities else sorted(buckets)


def listing(names: Iterable[str]) -> str:
    """Format the first few names for a message."""
    quoted = [repr(name) for name in names]
    return ", ".join(quoted[:NAMES_SHOWN]) + (f" and {len(quoted) - NAMES_SHOWN} more" if quoted[NAMES_SHOWN:] else "")


def is_full(holding: Holding | None) -> bool:
    """Return whether a holding says no more than a record without one."""
    return holding is None or holding.wanted == holding.ready == EVERYTHING


def holds_everything(holding: Holding | None) -> bool:
    """Return whether a member with this holding holds every bucket that is not a partition."""
    return holding is None or ("*" in holding.wanted and "*" in holding.ready)


def access_of(holding: Holding | None, bucket: str) -> str:
    """Return HELD, LOADING, DROPPING or ABSENT for a bucket on a member with this holding."""
    if holding is None or bucket.startswith(RESERVED):
        return ABSENT if bucket.startswith(PARTITION) else HELD
    if matches(holding.wanted, bucket):
        return HELD if matches(holding.ready, bucket) else LOADING
    return DROPPING if matches(holding.ready, bucket) else ABSENT


class Placement:
    """Who holds which bucket, according to one member list. Immutable, so any thread may use it."""

    def __init__(self, members: Members) -> None:
        self.members = members
        self._groups: dict[str, list[list[str]]] = {}

    @cached_property
    def holdings(self) -> dict[str, Holding]:
        """The holding of every member and joiner, in name order."""
        counted = ((name, r) for name, r in sorted(self.members.items()) if r.state in (JOINING, MEMBER))
        return {name: record.holding or FULL for name, record in counted}

    @cached_property
    def partial(self) -> bool:
        """Whether some member or joiner has other patterns than `*`, or has had at some time since it started."""
        return any(r.holding is not None and r.state in (JOINING, MEMBER) for r in self.members.values())

    @cached_property
    def has_partitions(self) -> bool:
        """Whether some member or joiner names a partition or is a worker."""
        holdings = self.holdings.items()
        return any(is_worker(node) or partition_patterns((*one.wanted, *one.ready)) for node, one in holdings)

    @cached_property
    def outline(self) -> dict[str, tuple[str, Holding]]:
        """The state and holding of every member and joiner: all that decides access."""
        return {name: (self.members[name].state, holding) for name, holding in self.holdings.items()}

    def others(self, node: str) -> dict[str, Holding]:
        """Return the holdings of all members except `node`, without joiners."""
        return {name: one for name, (state, one) in self.outline.items() if name != node and state == MEMBER}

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

    def groups(self, node: str) -> list[list[str]]:
        """Return the sorted members with a copy of each group of buckets that `node` shares with others."""
        if node not in self._groups:
            having: dict[str, list[str]] = {}
            for name, holding in self.others("").items():
                for pattern in holding.ready:
                    having.setdefault(pattern, []).append(name)
            found = (sorted({name for wide in (p, *_wider(p)) for name in having.get(wide, ())}) for p in having)
            self._groups[node] = [group for group in found if node in group and len(group) > 1]
        return self._groups[node]

    def lost(self) -> dict[str, str]:
        """Return the patterns that lost their last holder, by force or eviction, each with that holder's name."""
        records = (record for _, record in sorted(self.members.items()) if record.holding is not None)
        return {p: record.node for record in records for p in self.still_lost(record.node, ())}

    def still_lost(self, node: str, more: Iterable[str]) -> Patterns:
        """Return `more`, and the patterns that `node` has recorded as lost, without those that a member wants."""
        wanted = tuple(pattern for holding in self.holdings.values() for pattern in holding.wanted)
        recorded = (p for p in (self.members[node].holding or FULL).lost if not subsumes(wanted, p))
        return tuple(dict.fromkeys([*recorded, *more]))[-LOST_MAX:]

    def evicted(self, record: MemberRecord) -> MemberRecord:
        """Return a member's record as evicted, naming the patterns of which it was the last holder."""
        holding = record.holding
        if self.partial and record.state == MEMBER:
            rest = tuple(pattern for one in self.others(record.node).values() for pattern in one.ready)
            if last := [pattern for pattern in (holding or FULL).ready if not subsumes(rest, pattern)]:
                holding = msgspec.structs.replace(holding or FULL, lost=self.still_lost(record.node, last))
        return msgspec.structs.replace(record, state=EVICTED, holding=holding)

    def fits(self, node: str, wanted: Patterns, frame_bytes: int) -> bool:
        """Return whether all patterns take at most a quarter of a frame, if `node` changes its own to `wanted`."""
        others = (r.holding for name, r in self.members.items() if name != node and r.holding is not None)
        patterns = [*wanted, *(pattern for holding in others for pattern in holding.wanted)]
        return 2 * sum(len(pattern.encode()) + 1 for pattern in patterns) <= frame_bytes // 4  # wanted and ready

    def address(self, node: str) -> str:
        """Return the address that a node advertises to its peers, or "" if it is unknown."""
        return self.members[node].address if node in self.members else ""
