"""The engine and store match the model at every step: rows, version vectors, GC horizons, members and values."""

from __future__ import annotations

import logging
import os

import pytest

from tests.lengths import cases, long_cases

from .lockstep import Difference, LockstepNode, LockstepWorld
from .schedule import run

LONG_FIRST = int(os.environ.get("MODEL_FIRST", "0"))
LONG_COUNT = int(os.environ.get("MODEL_SEEDS", long_cases(10_000)))
SEEDS_PER_TEST = 10


@pytest.fixture(autouse=True)
def _quiet():
    """Silence the log, because many steps are rejected on purpose."""
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, cases(30), SEEDS_PER_TEST))
def test_engine_matches_the_model(first):
    for seed in range(first, first + SEEDS_PER_TEST):
        world = run(seed, world_class=LockstepWorld, node_class=LockstepNode)
        assert world.compared >= 50, f"seed {seed} compared {world.compared} replicas"


@pytest.mark.long
def test_transfer_ends_when_its_sponsor_resyncs():
    """On this seed a sponsor resyncs during a transfer, which both model and engine must abandon."""
    run(58670, world_class=LockstepWorld, node_class=LockstepNode)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_engine_matches_the_model_on_many_schedules():
    for seed in range(LONG_FIRST, LONG_FIRST + LONG_COUNT):
        run(seed, world_class=LockstepWorld, node_class=LockstepNode)


class SkipsEngineGc(LockstepNode):
    """A lockstep node that collects garbage only in the model. The comparison must detect that."""

    def collect(self):
        super(LockstepNode, self).collect()


def test_comparison_detects_a_difference(monkeypatch):
    monkeypatch.setattr("tests.system.model.lockstep.LockstepNode", SkipsEngineGc)
    with pytest.raises(Difference, match=r"row|floor"):
        for seed in range(10):
            run(seed, world_class=LockstepWorld, node_class=SkipsEngineGc)
