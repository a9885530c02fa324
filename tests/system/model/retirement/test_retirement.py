"""The model passes random schedules, and fails them or a scripted story when a rule is disabled."""

from __future__ import annotations

from dataclasses import fields

import pytest

from tests.lengths import long_cases

from ..world import Violation
from .replica import Rules
from .schedule import run
from .world import World, bodies


@pytest.mark.long
@pytest.mark.timeout(0)
def test_every_rule_holds():
    assert sum(run(seed).seen["folds"] for seed in range(long_cases(10_000))) > 0


def some_schedules(rules):
    for seed in range(10):
        run(seed, rules)


def unseen_increment(rules):
    """Return a cluster in which a and b have counted, and c has reset the counter without seeing b's increment."""
    world = World("abc", rules)
    a, b, c = world.replicas
    a.increment("x", 1)
    b.increment("x", 10)
    world.send(a, c)
    c.reset("x")
    return world, a, b, c


def counted_everywhere(rules):
    world = World("abc", rules)
    for replica, amount in zip(world.replicas, (1, 10, 100), strict=True):
        replica.increment("x", amount)
    world.exchange()
    return world, *world.replicas


def seal(world, author, actors):
    author.propose(actors)
    world.exchange()
    author.advance()
    world.exchange()


def lost_reset_arrives_after_the_fold(rules):
    world, a, b, c = unseen_increment(rules)
    late = world.delta(c, b)
    world.crash(c)
    for _ in range(4):
        gossip_around(world, a)
        a.advance() if a.marker else a.propose([a.actor, b.actor])
    world.send(a, b)
    world.deliver(late, b)


def gossip_around(world, hub):
    """Let `hub` exchange everything with the others, which do not hear from each other."""
    others = [replica for replica in world.replicas if replica is not hub]
    for other in others:
        world.send(other, hub)
    for other in others:
        world.send(hub, other)
        world.announce(other, [hub])
    hub.sync()


def lost_reset_arrives_before_the_seal(rules):
    world, a, b, c = unseen_increment(rules)
    late = world.delta(c, b)
    world.crash(c)
    gossip_around(world, a)
    a.propose([a.actor, b.actor])
    gossip_around(world, a)
    world.deliver(late, b)
    a.advance()
    a.advance()
    world.exchange()


def reset_is_lost_together_with_the_marker(rules):
    world, a, b, c = unseen_increment(rules)
    world.send(b, a)
    a.propose([a.actor, b.actor])
    world.send(a, c)
    late = world.delta(c, b)
    world.crash(c)
    for _ in range(2):
        gossip_around(world, a)
        a.advance()
    world.send(a, b)
    world.deliver(late, b)


def reset_misses_a_late_event(rules):
    world, a, b, c = counted_everywhere(rules)
    seal(world, a, [a.actor, b.actor])
    a.increment("x", 1000)
    c.reset("x")
    a.advance()
    world.exchange()


def superseded_author_folds(rules):
    world, a, b, c = counted_everywhere(rules)
    seal(world, a, [a.actor, b.actor])
    seal(world, b, [c.actor])
    b.increment("x", 1000)  # now the two authors would choose different targets
    a.advance()
    b.advance()
    world.exchange()


def lost_fold_arrives_after_the_next(rules):
    world, a, b, c = counted_everywhere(rules)
    seal(world, a, [a.actor, b.actor])
    a.advance()
    b.propose([c.actor])
    world.send(b, a)
    late = world.delta(a, c)
    world.crash(a)
    b.increment("x", 1000)
    for _ in range(2):
        gossip_around(world, b)
        b.advance()
    world.send(b, c)
    world.deliver(late, c)


def author_restarts_before_it_folds(rules):
    world, a, b, c = counted_everywhere(rules)
    seal(world, a, [a.actor, b.actor, c.actor])
    world.crash(a)
    world.exchange()
    world.retire_everything()


def many_restarts(rules):
    world = World("ab", rules)
    a = world.replicas[0]
    for _ in range(5):
        a.increment("x", 1)
        world.exchange()
        world.retire_everything()
        world.crash(a)
    if any(len(row.ctx) > 2 for row in a.state.cells.values()):
        raise Violation("a cell's context grows with every retirement")


STORIES = {
    "expand": some_schedules,
    "complete_for_tokens": some_schedules,
    "stable_activation": some_schedules,
    "listed_stable": reset_is_lost_together_with_the_marker,
    "horizon": lost_reset_arrives_after_the_fold,
    "seal": lost_reset_arrives_before_the_seal,
    "sole_marker": superseded_author_folds,
    "listed_cells_only": reset_misses_a_late_event,
    "latest_target": many_restarts,
    "resume_unfinished": author_restarts_before_it_folds,
    "durable_folds": lost_fold_arrives_after_the_next,
}


@pytest.mark.parametrize("rule", [field.name for field in fields(Rules)])
def test_disabling_a_rule_causes_a_violation(rule):
    STORIES[rule](Rules())
    with pytest.raises(Violation):
        STORIES[rule](Rules(**{rule: False}))


def test_the_limit_a_reset_that_was_lost_twice_removes_all_or_nothing():
    world, a, b, c = unseen_increment(Rules())
    first = world.delta(c, b)
    world.crash(c)
    gossip_around(world, a)
    a.propose([a.actor, b.actor])
    world.send(a, b)
    world.deliver(first, b)
    second = world.delta(b, c)
    world.crash(b)
    for _ in range(2):
        gossip_around(world, a)
        a.advance()
    world.deliver(second, c)
    world.exchange()
    assert (a.value("x"), world.expected("x", a.state.clock)) == (11, 10)
    assert bodies(a.state) == bodies(b.state) == bodies(c.state)
