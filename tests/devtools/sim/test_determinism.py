"""The same seed gives the same run, in this process and in one with a different hash seed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import FEATURES, draw
from tests.lengths import first_few

SEEDS = range(500, 506)


@pytest.mark.parametrize("seed", first_few(SEEDS))
def test_a_seed_replays_exactly(seed: int) -> None:
    first, second = [], []
    one, two = run(seed, trace=first.append), run(seed, trace=second.append)
    assert first == second
    assert (one.trace_hash, one.operations, one.counters) == (two.trace_hash, two.operations, two.counters)


@pytest.mark.long
def test_a_seed_replays_in_another_process() -> None:
    program = "from crdtsync.devtools.sim import run\nprint([run(seed).trace_hash for seed in range(500, 502)])"
    here = str([run(seed).trace_hash for seed in range(500, 502)])
    for hash_seed in ("1", "4711"):
        result = subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
            capture_output=True, text=True, timeout=120, check=True,
        )  # fmt: skip
        assert result.stdout.strip() == here


@pytest.mark.long
def test_seeds_with_features_replay_in_another_process() -> None:
    program = f"""from crdtsync.devtools.sim import plan, run
print([run(seed, plan=plan.draw(seed, {FEATURES})).trace_hash for seed in range(8)])"""
    result = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"PYTHONHASHSEED": "4711"},
        capture_output=True, text=True, timeout=240, check=True,
    )  # fmt: skip
    assert result.stdout.strip() == str([run(seed, plan=draw(seed, FEATURES)).trace_hash for seed in range(8)])


@pytest.mark.long
def test_seeds_differ() -> None:
    assert len({run(seed).trace_hash for seed in SEEDS}) == len(SEEDS)


def test_plans_cover_all_cluster_sizes_and_faults() -> None:
    plans = [draw(seed) for seed in range(2_000)]
    assert {plan.nodes for plan in plans} == {3, 4, 5, 7}
    assert all(plan.operations >= 300 for plan in plans)
    assert max(plan.weather.loss for plan in plans) == 0.5
    assert min(sum(name in plan.rates for plan in plans) for name in ("power", "kill", "join", "leave", "evict")) > 400
    assert any(plan.long_transfers for plan in plans) and any(plan.small_parts for plan in plans)
