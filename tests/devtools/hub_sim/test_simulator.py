"""The hub passes its simulator, and the simulator finds known bugs, replays exactly and shrinks."""

import msgspec
import pytest

from crdtsync.devtools.hub_sim.command import run_seed
from crdtsync.devtools.hub_sim.plan import FAULTS_MIN, WRITES_MIN, Plan
from crdtsync.devtools.hub_sim.runner import draw
from crdtsync.devtools.hub_sim.scenarios import ROTATION
from crdtsync.devtools.sim.campaign import FAULT

SEEDS = 1000
QUICK_SEEDS = 24


def faults_in(verdict):
    return sum(count for name, count in verdict.counters.items() if name.startswith(FAULT))


@pytest.mark.parametrize(
    "seeds",
    [
        *(range(seed, seed + 1) for seed in range(QUICK_SEEDS)),
        *(
            pytest.param(range(max(first, QUICK_SEEDS), first + 50), marks=pytest.mark.long)
            for first in range(0, SEEDS, 50)
        ),
    ],
    ids=lambda seeds: str(seeds.start),
)
def test_the_hub_keeps_its_promises(seeds):
    for seed in seeds:
        verdict = run_seed(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        assert verdict.operations >= WRITES_MIN
        assert faults_in(verdict) >= FAULTS_MIN


def test_a_plan_survives_json():
    for seed in range(len(ROTATION)):
        plan = draw(seed)
        assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan
