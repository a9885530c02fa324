"""Scripted schedules for cases that random schedules rarely reach. Several run both with and without their rule."""

from __future__ import annotations

import random

import pytest

from . import bootstrap
from .members import EVICTED, EXPIRED, JOINING, MEMBER, join_records
from .messages import Staged
from .rules import Rules
from .voting import last_resort
from .world import Violation, World

ROW = ("a",)


def cluster(count, **broken):
    world = World(random.Random(0), count, Rules(**broken))
    for name in world.nodes:
        world.skew[name] = 0
    return world, *world.nodes.values()


def pull(reader, server):
    part = server.push(reader.clock)
    outcome = reader.receive(part, Staged())
    if outcome == "applied":
        reader.hear(part.heartbeat)
    elif outcome == "below":
        reader.require_resync("below")
    reader.world.check()
    return outcome


def evict(node, victim, *voters):
    """Run one uninterrupted eviction vote, and return whether it passed."""
    node.propose(victim.name)
    for voter in voters:
        voter.learn(node.members, node.ballots, node.name)
        voter.vote()
        node.learn(voter.members, voter.ballots, voter.name)
    node.count(patience=True)
    return node.members[victim.name][1] == EVICTED


def join_through(node, sponsor):
    bootstrap.begin(node, sponsor, by_scan=False)
    while node.state != "member":
        bootstrap.proceed(node, sponsor, 10)
    node.world.check()


def rejoin_with_a_lower_vector(**broken):
    """X reports a removal, is evicted, and rejoins through a member that has not seen the removal."""
    world, a, b, s, x = cluster(4, **broken)
    a.batch([("add", ROW)])
    for node in (b, s, x):
        pull(node, a)
    x.batch([("remove", ROW)])
    x.sync()
    for node in (a, b):
        pull(node, x)
        node.sync()
    assert evict(b, x, a, s)
    a.learn(b.members, b.ballots, b.name)
    s.learn(b.members, b.ballots, b.name)
    x.learn(a.members)
    join_through(x, s)
    pull(s, a)
    s.sync()
    for node in (b, s, x):
        a.hear(node.heartbeat())
    a.collect()
    pull(x, a)
    return world


def test_reported_vector_is_valid_only_within_its_epoch():
    assert rejoin_with_a_lower_vector().collected == 0
    with pytest.raises(Violation, match="needs a full resync"):
        rejoin_with_a_lower_vector(announced_by_epoch=False)


def private_register_below_a_deletion(**broken):
    """J writes a register in a private store. Members later write and delete it, and A collects the tombstone."""
    world, a, b = cluster(2, **broken)
    j = world.create(private=True)
    j.batch([("write", ROW, 9)])
    world.now = 100
    a.batch([("write", ROW, 1)])
    a.batch([("write", ROW, None)])
    a.sync()
    pull(b, a)
    b.sync()
    a.hear(b.heartbeat())
    world.now = 101
    a.collect()
    assert world.collected == 1
    j.state = "joining"
    join_through(j, a)
    pull(b, j)
    return [node.value((ROW, "l", "")) for node in (j, b)]


def test_private_registers_are_stamped_above_what_was_collected():
    ours, theirs = private_register_below_a_deletion()
    assert ours == theirs
    assert ours[3] == 9
    with pytest.raises(Violation, match="its version vector implies None"):
        private_register_below_a_deletion(restamp=False)


def evict_in_a_cycle(nodes):
    """Let each node propose to evict the next, with all votes and then all counts happening concurrently."""
    after = dict(zip(nodes, [*nodes[1:], nodes[0]], strict=True))
    for node in nodes:
        node.propose(after[node].name)
    for node in nodes:
        for other in nodes:
            node.learn(other.members, other.ballots, other.name)
    for node in nodes:
        node.vote()
    for node in nodes:
        for other in nodes:
            node.learn(other.members, other.ballots, other.name)
    for node in nodes:
        node.count(patience=False)


def test_three_members_cannot_evict_each_other_in_a_cycle():
    _, *nodes = cluster(3)
    evict_in_a_cycle(nodes)
    assert [node.state for node in nodes] == ["member"] * 3
    assert evict(nodes[0], nodes[1], nodes[2])
    assert not evict(nodes[1], nodes[2], nodes[0])


def compete_for_one_vote(**broken):
    """A and B propose to evict each other, and C sees the second proposal before it knows the first one's outcome."""
    _, a, b, c = cluster(3, **broken)
    for node, victim in ((a, b), (b, a)):
        node.propose(victim.name)
        c.learn(node.members, node.ballots, node.name)
        c.vote()
        node.learn(c.members, c.ballots, c.name)
    for node in (a, b):
        node.count(patience=False)
    return [node.members[name] for node, name in ((a, b.name), (b, a.name))]


def test_a_member_votes_for_one_proposal_at_a_time():
    assert compete_for_one_vote() == [(1, EVICTED), (1, MEMBER)]
    with pytest.raises(Violation, match="in one configuration"):
        compete_for_one_vote(bound_by_votes=False)


def test_vote_for_another_configuration_does_not_count():
    """C has evicted E with the votes of A and D. E's earlier proposal to evict C gets only the vote of B."""
    _, a, b, c, d, e = cluster(5)
    e.propose(c.name)
    b.learn(e.members, e.ballots, e.name)
    b.vote()
    assert b.ballot(b.name) == e.ballot(e.name)
    assert evict(c, e, a, d)
    for node in (a, d):
        node.learn(c.members, c.ballots, c.name)
        node.learn(b.members, {**b.ballots, **e.ballots})
        assert node.electable() is None
    e.learn(b.members, b.ballots, b.name)
    e.count(patience=False)
    assert e.members[c.name] == (1, MEMBER)


def test_voter_is_bound_until_the_proposers_full_list_shows_the_outcome():
    _, a, b, c = cluster(3)
    a.propose(b.name)
    c.learn(a.members, a.ballots, a.name)
    c.vote()
    b.propose(a.name)
    c.crash()
    c.learn(b.members, b.ballots, b.name)
    assert c.electable() is None  # A may already have counted the vote
    early = a.heartbeat()
    a.count(patience=False)
    c.hear(early)
    c.learn({}, a.ballots)
    assert c.bound(c.name) is not None
    c.hear(a.heartbeat())
    assert c.bound(c.name) is None
    assert c.electable() == b.ballot(b.name)


def test_two_nodes_that_force_evict_each_other_reunite():
    _, a, b = cluster(2)
    a.force_evict(b.name)
    b.force_evict(a.name)
    bootstrap.contact(b, a)
    assert (a.state, a.epoch, b.state) == ("member", 2, "over")
    join_through(b, a)
    assert a.members == b.members


def test_one_node_stays_when_all_are_force_evicted():
    _, a, b, c = cluster(3)
    for node, victim in ((a, b), (b, c), (c, a)):
        node.force_evict(victim.name)
    for node in (a, b, c):
        for other in (a, b, c):
            node.learn(other.members, other.ballots)
    assert [node.state for node in (a, b, c)] == ["over"] * 3
    last_resort(b, [a, c])
    assert b.state == "over"
    last_resort(a, [b, c])
    assert (a.state, a.epoch) == ("member", 2)
    join_through(b, a)
    join_through(c, a)


def test_expiry_by_a_restored_sponsor_does_not_remove_a_member():
    world, a, _ = cluster(2)
    j = world.create(state="joining")
    bootstrap.begin(j, a, by_scan=False)
    a.take_backup()
    while j.state != "member":
        bootstrap.proceed(j, a, 10)
    a.restore_backup()
    assert a.members[j.name] == (1, JOINING)
    bootstrap.expire(a)
    assert a.members[j.name] == (1, EXPIRED)
    j.learn(a.members)
    assert j.state == "member"
    assert join_records(a.members, j.members)[j.name] == (1, MEMBER)


def test_node_with_a_quarantined_row_accepts_only_a_repair():
    _, a, b = cluster(2)
    a.batch([("add", ROW)])
    pull(b, a)
    a.damage((ROW, "s", "x"))
    b.batch([("add", ROW)])
    assert a.receive(b.push(a.clock), Staged()) == "busy"
    assert a.repair(b) == "applied"
    assert a.view() == b.view()
