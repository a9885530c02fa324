"""The model passes random schedules and scripted ones, and fails them when a rule is disabled."""

from __future__ import annotations

from collections import Counter
from dataclasses import fields

import pytest

from tests.lengths import long_cases

from ..world import Violation
from .replica import Rules
from .schedule import run
from .world import World


@pytest.mark.long
@pytest.mark.timeout(0)
def test_every_rule_holds():
    seen = sum((run(seed).seen for seed in range(long_cases(10_000))), Counter())
    assert all(seen[what] for what in ("replays", "rebased", "restamps", "folds", "withheld", "copies"))


# ---- stories, for the rules that random schedules rarely need


def replay(world, edge, server):
    """Let an edge that is behind the horizon replay, without sending anything."""
    server.sync()
    world.fetch(edge, server)()
    world.fetch(edge, server)
    edge.replay()


def collected_on_one_server(world, write):
    """Let s0 collect the tombstone that `write` leaves, while s1 still holds it."""
    world.expire(world.servers[0], "e0")
    world.tick()
    write(world.servers[0])
    world.settle(world.servers, collecting=world.servers[:1])


def deletion(server):
    server.write("r", 1)
    server.write("r", None)
    server.world.tick()


def acknowledged_by_a_server_that_is_then_cut_off(world):
    [edge], (first, second) = world.edges, world.servers
    edge.increment("x", 10)
    world.exchange(edge, first)
    collected_on_one_server(world, lambda server: server.reset("x"))
    edge.increment("x", 3)
    world.send(edge, second)()
    second.sync()
    world.link(edge, second)
    world.exchange(edge, first)
    assert first.value("x", "p") == 3


def write_older_than_a_collected_deletion(world):
    [edge] = world.edges
    edge.write("r", 2)
    collected_on_one_server(world, deletion)
    world.exchange(edge, world.servers[0])


def restamped_write_is_delivered_by_a_clone_and_deleted(world):
    [edge], server = world.edges, world.servers[0]
    edge.write("q", 2)
    clone = world.copy("e0", edge.state)
    collected_on_one_server(world, deletion)
    replay(world, edge, server)
    world.exchange(clone, server)
    collected_on_one_server(world, lambda server: server.write("q", None))
    world.exchange(edge, server)


def late_reset(world):
    """Let the edge reset 100 offline. Then a server adds 5, and proposes to fold that into the 100."""
    [edge], (server, target) = world.edges, world.servers
    target.increment("x", 100)
    world.exchange(edge, target)
    world.expire(target, "e0")
    edge.reset("x")
    server.increment("x", 5)
    world.settle(world.servers, 2)
    server.propose(list(server.state.clock))
    server.sync()
    return edge, server


def fold(world):
    while not world.seen["folds"]:
        world.settle(world.servers)


def edge_takes_a_marker_and_is_cut_off_before_it_sends(world):
    edge, server = late_reset(world)
    world.fetch(edge, server)()
    fold(world)
    world.send(edge, server)()


def reset_meets_a_fold(world):
    edge, server = late_reset(world)
    fold(world)
    world.exchange(edge, server)
    world.check()
    if server.value("x", "p") != 105:
        raise Violation("a late reset has removed increments that it had not seen")


def copies_replay_a_reset_before_and_after_a_fold(world):
    edge, server = late_reset(world)
    clone = world.copy("e0", edge.state)
    world.settle(world.servers)
    replay(world, edge, server)
    fold(world)
    world.exchange(clone, server)
    world.exchange(edge, server)
    if edge.value("x", "p") != server.value("x", "p"):
        raise Violation("an edge and its server have the same events and different values")


def seed(number):
    return lambda world: run(number, world.rules)


NEEDS = {
    "stand_in": seed(6),
    "refuse_behind": seed(0),
    "refetch": seed(0),
    "only_unsent": seed(1),
    "only_winners": seed(3302),
    "late_writes": seed(10),
    "rebase_cells": seed(2),
    "noted_targets": seed(116),
    "note_durable": seed(53),
    "covered_acknowledgement": acknowledged_by_a_server_that_is_then_cut_off,
    "restamp": write_older_than_a_collected_deletion,
    "restamp_follows_origin": restamped_write_is_delivered_by_a_clone_and_deleted,
    "send_first": edge_takes_a_marker_and_is_cut_off_before_it_sends,
    "judge_resets": reset_meets_a_fold,
    "withhold": reset_meets_a_fold,
    "renew": copies_replay_a_reset_before_and_after_a_fold,
}


@pytest.mark.parametrize("rule", [field.name for field in fields(Rules)])
def test_each_rule_is_needed(rule):
    def play(rules):
        world = World(rules=rules)
        NEEDS[rule](world)
        world.check()
        world.heal()

    play(Rules())
    with pytest.raises(AssertionError):
        play(Rules(**{rule: False}))
