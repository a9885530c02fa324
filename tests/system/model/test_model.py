"""The model passes random schedules, and fails them when a rule is disabled."""

from __future__ import annotations

import os

import pytest

from tests.lengths import cases, first_rows, long_cases

from .rules import Rules, last_heard
from .schedule import run

LONG_FIRST = int(os.environ.get("MODEL_FIRST", "0"))
LONG_COUNT = int(os.environ.get("MODEL_SEEDS", long_cases(10_000)))
SEEDS_PER_TEST = 30


@pytest.mark.parametrize("first", range(0, cases(90), SEEDS_PER_TEST))
def test_every_rule_holds(first):
    for seed in range(first, first + SEEDS_PER_TEST):
        run(seed)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_every_rule_holds_on_many_schedules():
    for seed in range(LONG_FIRST, LONG_FIRST + LONG_COUNT):
        run(seed)


def first_violation(seeds, **broken):
    """Return the first (seed, violation) with the given rules disabled, or None."""
    for seed in seeds:
        try:
            run(seed, Rules(**broken))
        except AssertionError as violation:  # a Violation, or an invariant asserted inside the model
            return seed, violation
    return None


BROKEN = [
    ("own_dot_of_removal", False, range(10)),
    ("start_check", False, range(10)),
    ("actor_per_start", False, range(10)),
    ("whole_claim", False, range(10)),
    ("stability", False, range(10)),
    ("joiner_counted", False, range(119, -1, -1)),  # backwards, because the first failing seed is 110
    ("stamp_after_replaced", False, range(10)),
    ("whole_batches", False, range(10)),
    ("listens_before_it_judges", False, range(20)),
    ("join_records", last_heard, range(20)),
]


@pytest.mark.parametrize(("rule", "broken", "seeds"), first_rows(BROKEN, 3), ids=[rule for rule, _, _ in BROKEN])
def test_disabling_a_rule_causes_a_violation(rule, broken, seeds):
    assert first_violation(seeds, **{rule: broken}) is not None
