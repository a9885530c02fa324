"""The model of placement passes random schedules, and fails when a rule is disabled."""

from __future__ import annotations

import pytest

from tests.lengths import long_cases

from ..world import Violation
from .rules import Rules
from .schedule import KEYS, World, run


@pytest.mark.long
@pytest.mark.timeout(0)
def test_every_rule_holds():
    for seed in range(long_cases(10_000)):
        run(seed)


BROKEN = {
    "loaders_counted": 188, "source_lists_loader": 524, "everyone_answers": 2, "answers_expire": 524, "handover": 2,
    "confirmer_stays": 54, "actor_per_drop": 9, "keep_sole_copy": 23,
}  # fmt: skip


@pytest.mark.parametrize(("rule", "seed"), BROKEN.items())
def test_disabling_a_rule_causes_a_violation(rule, seed):
    run(seed)
    with pytest.raises(Violation):
        run(seed, Rules(**{rule: False}))


def return_with_less(rules):
    """Node a drops a bucket and loads it again from b, which lacks a removal that a had announced to c."""
    world = next(world for seed in range(0, 100, 2) if len((world := World(seed, rules)).nodes) == 3)
    a, b, c = world.nodes.values()

    def push(sender, receiver):
        receiver.on_push(sender.name, sender.members, "x", sender.copy("x"))
        receiver.sync()

    c.write("x", KEYS[0], add=True)
    push(c, a)
    push(c, b)
    a.set_buckets(["y"])
    c.write("x", KEYS[0], add=False)
    c.sync()
    push(c, a)
    c.on_heartbeat(*a.heartbeat())
    a.on_reply(*b.on_query(*a.query()))
    a.finish_dropping("x")
    a.set_buckets(["x", "y"])
    a.on_reply(*b.on_query(*a.query()))
    a.on_pulled(a.round, "x", b.copy("x"))
    a.finish_loading("x")
    push(c, b)
    c.on_heartbeat(*b.heartbeat())
    c.collect("x")
    push(c, a)
    return a.copy("x").clock == c.copy("x").clock


def test_vectors_from_before_a_drop_must_not_count():
    assert return_with_less(Rules())
    with pytest.raises(Violation, match="behind a GC horizon"):
        return_with_less(Rules(fence_drops=False))
