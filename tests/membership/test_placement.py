"""Bucket patterns, checked against the names that they match, and the placement of a member list."""

from __future__ import annotations

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from crdtsync.membership.placement import Placement, intersection, matches, normalized, priority, subsumes
from crdtsync.membership.records import EVICTED, JOINING, MEMBER, Holding, MemberRecord, join_records

NAMES = ["".join(letters) for length in (1, 2, 3) for letters in product("abc", repeat=length)]
PATTERN = st.text("ab", min_size=1, max_size=2) | st.text("ab", max_size=2).map(lambda prefix: prefix + "*")
PATTERNS = st.lists(PATTERN, max_size=4)


def matched(patterns):
    return {name for name in NAMES if matches(patterns, name)}


@given(PATTERNS, PATTERNS, PATTERN)
def test_operations_on_patterns_agree_with_sets_of_names(ours, theirs, pattern):
    assert matched(normalized(ours)) == matched(ours)
    assert (normalized(ours) == normalized(theirs)) == (matched(ours) == matched(theirs))
    assert matched(intersection(ours, theirs)) == matched(ours) & matched(theirs)
    assert subsumes(ours, pattern) == (matched([pattern]) <= matched(ours))


def test_the_narrowest_pattern_gives_the_priority():
    priorities = {"*": 1, "a*": 2, "ab*": -3, "ab": 4}
    assert [priority(priorities, name) for name in ("b", "a", "abc", "ab")] == [1, 2, -3, 4]


def record(node, wanted, ready, state=MEMBER):
    return MemberRecord(node, 1, state, holding=Holding(wanted, ready))


def test_access_follows_from_the_state_and_the_holding():
    records = [
        MemberRecord("all", 1, MEMBER), record("loader", ("x*",), ()), record("dropper", (), ("x1",)),
        record("joiner", ("x1",), ("x1",), JOINING), record("gone", ("*",), ("*",), EVICTED),
        record("y", ("y",), ("y",)),
    ]  # fmt: skip
    placement = Placement({one.node: one for one in records})
    assert placement.holders("x1") == ["all", "dropper", "joiner", "loader"]
    assert placement.ready_holders("x1") == ["all"]
    assert placement.ready_holders("~crdtsync-nodes") == ["all", "dropper", "loader", "y"]
    assert placement.groups("all") == [["all", "dropper"], ["all", "y"]] and placement.groups("loader") == []


def test_a_record_that_an_older_version_has_relayed_does_not_erase_the_holding():
    full, stripped = record("a", ("x",), ("x",)), MemberRecord("a", 1, MEMBER)
    assert join_records(full, stripped) == join_records(stripped, full) == full
