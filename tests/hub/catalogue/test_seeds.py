"""Whatever staff and the database do to the catalogue, both sides end up with all of it."""

import os

import pytest

from tests.hub.catalogue import events
from tests.hub.randomised.verdicts import numbers
from tests.lengths import first_few

SEEDS = numbers(os.environ.get("CATALOGUE_SEEDS", "")) or first_few(range(26))
ROUNDS, EVENTS_PER_ROUND = 2, 14


@pytest.mark.parametrize("seed", SEEDS)
def test_both_sides_end_up_with_every_edit(trial, seed):
    trial.random.seed(seed)
    events.stock_the_shop(trial)
    trial.begin()
    for round in range(ROUNDS):
        for number in range(EVENTS_PER_ROUND):
            trial.random.seed(f"{seed} {round} {number}")  # so that another timing of the hub changes few events
            events.happen(trial)
            trial.pause()
        trial.agree()
    trial.check_rest()
