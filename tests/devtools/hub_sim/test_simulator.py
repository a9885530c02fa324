"""The hub passes its simulator, and the simulator finds known bugs, replays exactly and shrinks."""

import os
import subprocess
import sys

import msgspec
import pytest
from msgspec.structs import replace

from crdtsync.devtools.hub_sim.command import run_seed
from crdtsync.devtools.hub_sim.plan import FAULTS_MIN, WRITES_MIN, Action, Plan
from crdtsync.devtools.hub_sim.plants import PLANTS, planted
from crdtsync.devtools.hub_sim.runner import draw, run
from crdtsync.devtools.hub_sim.scenarios import ROTATION
from crdtsync.devtools.hub_sim.shrink import shrink
from crdtsync.devtools.sim.campaign import FAULT
from crdtsync.devtools.sim.shrink import kind_of
from crdtsync.hub.inbound.source import Source

SEEDS, QUICK_SEEDS, SEEDS_IN_A_LONG_TEST = 1000, 20, 20
# For each bug, a seed that has found it.  A change to the hub shifts the order of steps, so that another seed of the
# same scenario may have to.  The test then takes longer, and prints that seed.
FINDERS = {
    "repeated-deletion": 81,
    "newcomers-values": 1,
    "lost-newcomer": 91,
    "half-transaction": 0,
    "stranger": 84,
    "no-brake": 44,
    "unpaired-row": 3,
    "forgotten-return": 18,
    "repeated-note": 9,
    "blind-write": 47,
}


def short_plan(*actions):
    """Of the scenario `gate`, on one node."""
    plan = next(plan for seed in range(SEEDS) if (plan := draw(seed, "gate")).nodes == 1)
    writes = [action for action in plan.actions if action.kind == "edit"][:3]
    return replace(plan, actions=sorted([*writes, *actions], key=lambda action: action.at))


def simulate(*arguments, hash_seed="0"):
    command = [sys.executable, "-m", "crdtsync", "simulate", "--hub", *map(str, arguments)]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "seeds",
    [
        *(range(seed, seed + 1) for seed in range(QUICK_SEEDS)),
        *(
            pytest.param(range(first, first + SEEDS_IN_A_LONG_TEST), marks=pytest.mark.long)
            for first in range(QUICK_SEEDS, SEEDS, SEEDS_IN_A_LONG_TEST)
        ),
    ],
    ids=lambda seeds: str(seeds.start),
)
def test_the_hub_keeps_its_promises(seeds):
    for seed in seeds:
        verdict = run_seed(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        assert verdict.operations >= WRITES_MIN
        assert sum(count for name, count in verdict.counters.items() if name.startswith(FAULT)) >= FAULTS_MIN


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("bug", [plant.name for plant in PLANTS])
def test_a_planted_bug_is_found(bug):
    scenario = ROTATION[FINDERS[bug] % len(ROTATION)]
    others = (seed for seed in range(SEEDS) if ROTATION[seed % len(ROTATION)] is scenario)
    for seed in (FINDERS[bug], *others):
        if not (verdict := run_seed(seed, plant=bug)).ok:
            print(verdict.summary())
            assert kind_of(verdict.problem).islower(), "a check has to find it, and no exception"
            assert run_seed(seed).ok, "the seed fails without the bug too"
            return
    pytest.fail(f"No seed finds {bug}.")


def test_a_plan_survives_json():
    for seed in range(len(ROTATION)):
        plan = draw(seed)
        assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(10, 30))])
def test_a_seed_replays_exactly_in_another_process_with_other_hashes(seed):
    one, other = (simulate("--seed", seed, "--trace", hash_seed=hashes) for hashes in "01")
    assert one.returncode == other.returncode == 0
    assert "FAULT" in one.stdout
    assert one.stdout == other.stdout


def test_a_run_does_not_depend_on_the_runs_before_it():
    plan = short_plan(Action(1, "kill", {"node": "a", "seconds": 0.5}, is_fault=True))
    first, other, again = run(plan), run(replace(plan, seed=plan.seed + 1)), run(plan)
    assert first.trace_hash == again.trace_hash != other.trace_hash


def test_shrinking_keeps_only_what_the_failure_needs(tmp_path):
    purge = Action(2, "purge", {"system": "erp"}, is_fault=True)
    plan = short_plan(purge, Action(1, "restart", {"node": "a", "seconds": 0.1}, is_fault=True))
    assert shrink(plan) is None
    with planted("no-brake"):
        smallest = shrink(plan)
    assert smallest.actions == [purge]
    (file := tmp_path / "case.json").write_bytes(msgspec.json.encode(smallest))
    replayed = simulate("--case", file, "--plant", "no-brake")
    assert replayed.returncode == 1
    assert "FAILED brake: " in replayed.stdout


def test_a_job_that_yields_under_the_lock_fails_the_run(monkeypatch):
    def job(source, worker):
        with worker.pipeline.lock:
            yield 1

    monkeypatch.setattr(Source, "_backfill", job)
    assert run(short_plan()).problem == "lock: scan/erp has yielded while it holds a lock"


def test_an_exception_that_a_worker_survives_fails_the_run(monkeypatch):
    monkeypatch.setattr(Source, "_backfill", lambda source, worker: {}["absent"])
    assert kind_of(run(short_plan()).problem) == "KeyError"


@pytest.mark.long
def test_a_campaign_reports_the_situations_that_it_has_covered():
    campaign = simulate("--seeds", "0..9", "--jobs", 2)
    assert campaign.returncode == 0
    assert "seeds 0 to 9: 10 with faults, 0 failed" in campaign.stdout
    assert all(f"scenario: {scenario.name}" in campaign.stdout for scenario in ROTATION)
