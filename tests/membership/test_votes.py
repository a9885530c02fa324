"""Voting rules over a member list: which members are bound, what they may vote for, and which proposals pass."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.membership import votes
from crdtsync.membership.records import EVICTED, EXPIRED, JOINING, LEFT, MEMBER, MemberRecord, Members, join_members


def members(*names: str) -> Members:
    return {name: MemberRecord(name, 1, MEMBER, start=10) for name in names}


def with_record(known: Members, name: str, **fields: object) -> Members:
    return known | {name: msgspec.structs.replace(known[name], **fields)}


def proposed(known: Members, proposer: str, victim: str) -> Members:
    return known | {proposer: votes.propose(known, known[proposer], victim)}


def voted(known: Members, voter: str, proposer: str) -> Members:
    return known | {voter: votes.with_ballot(known[voter], known[proposer].ballot)}


def test_proposal_passes_with_a_majority_of_counted_nodes() -> None:
    known = proposed(members("a", "b", "c", "d", "e"), "a", "e")
    ballot = votes.proposal(known, "a")
    assert ballot is not None
    for voter, carried in (("b", False), ("c", True)):
        assert votes.electable(known, voter) == ballot
        known = voted(known, voter, "a")
        assert votes.carried(known, ballot) is carried
    assert votes.voters(known, ballot) == ["a", "b", "c"]
    assert votes.electable(known, "e") is None  # the victim does not vote


def test_voter_is_bound_until_the_victim_is_evicted() -> None:
    known = voted(proposed(members("a", "b", "c"), "a", "b"), "c", "a")
    known = proposed(known, "b", "a")
    assert votes.binding(known, "c") == known["a"].ballot
    assert votes.electable(known, "c") is None
    assert votes.hopeless(known, known["b"].ballot)  # type: ignore[arg-type]
    known = with_record(known, "b", state=EVICTED)
    assert [votes.binding(known, name) for name in "ac"] == [None, None]


@pytest.mark.parametrize(
    "fields", [{"state": LEFT}, {"state": EVICTED}, {"epoch": 2, "state": JOINING, "ballot": None}]
)
def test_removed_or_rejoining_proposer_binds_nobody(fields: dict[str, object]) -> None:
    known = voted(proposed(members("a", "b", "c"), "a", "b"), "c", "a")
    known = with_record(known, "a", **fields)
    assert votes.binding(known, "c") is None
    assert votes.proposal(known, "a") is None


def test_vote_requires_the_proposers_configuration() -> None:
    before = members("a", "b", "c")
    known = proposed(before, "a", "b")
    joined = known | {"d": MemberRecord("d", 1, JOINING)}
    assert votes.electable(known, "c") is not None
    assert votes.electable(joined, "c") is None
    rejoined = with_record(known, "b", epoch=2)
    assert votes.config_of(rejoined) != votes.config_of(known)
    assert votes.config_of(with_record(known, "a", address="elsewhere:1")) == votes.config_of(known)


def test_repeated_proposal_may_be_voted_for_again() -> None:
    known = voted(proposed(members("a", "b", "c"), "a", "b"), "c", "a")
    again = proposed(known, "a", "b")
    assert votes.electable(again, "c") == again["a"].ballot != known["a"].ballot
    other = proposed(known, "a", "c")  # as far as c knows, the first proposal may have passed
    assert votes.electable(other | {"d": MemberRecord("d", 1, MEMBER)}, "c") is None


def test_only_a_newer_record_shows_that_a_proposal_was_withdrawn() -> None:
    known = proposed(members("a", "b", "c"), "a", "b")
    ballot, own = known["a"].ballot, known["a"]
    assert ballot is not None
    assert not votes.given_up(members("a")["a"], ballot)  # older than the proposal
    assert not votes.given_up(own, ballot)
    assert votes.given_up(votes.with_ballot(own, None), ballot)
    assert votes.given_up(msgspec.structs.replace(own, start=own.start + 1, revision=0), ballot)


def test_records_merge_as_a_unit_and_expired_ranks_below_member() -> None:
    record = members("a")["a"]
    later = votes.propose(members("a", "b"), record, "b")
    assert join_members({"a": later}, [record]) == {"a": later} == join_members({"a": record}, [later])
    for lower, higher in ((JOINING, EXPIRED), (EXPIRED, MEMBER), (MEMBER, LEFT), (LEFT, EVICTED)):
        old, new = (msgspec.structs.replace(later, state=state) for state in (lower, higher))
        assert join_members({"a": new}, [old]) == {"a": new} == join_members({"a": old}, [new])
