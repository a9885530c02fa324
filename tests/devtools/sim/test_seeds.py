"""Simulator runs over a range of seeds, and over the regression seeds in seeds.txt."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from crdtsync import kernels
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import basic
from tests.lengths import ALL_CASES, cases

SEEDS = 200 if ALL_CASES and kernels.IMPLEMENTATION == "native" else 50  # the pure kernels are many times slower
CHUNK = 50
REGRESSION_FILE = Path(__file__).with_name("seeds.txt")
OPERATIONS_MIN, NODES_MIN = 300, 3


def regression_seeds() -> list[int]:
    lines = REGRESSION_FILE.read_text(encoding="utf-8").splitlines()
    return [int(line.split("#")[0]) for line in lines if line.split("#")[0].strip()]


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_seeds_pass_and_cover_the_main_faults(first: int) -> None:
    faults: Counter[str] = Counter()
    for seed in range(first, first + CHUNK):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        assert verdict.operations >= OPERATIONS_MIN and verdict.nodes >= NODES_MIN, verdict.summary()
        faults.update(verdict.counters)
    for fault in ("message lost", "message doubled", "message reordered", "cut in halves", "power", "kill", "join"):
        assert faults[fault], f"no seed from {first} to {first + CHUNK} injected: {fault}"


# Only the most recent ones: the older a seed, the less its current run resembles the schedule that failed.
@pytest.mark.parametrize("seed", regression_seeds()[-cases(len(regression_seeds())) :])
def test_regression_seeds_pass(seed: int) -> None:
    verdict = run(seed, plan=basic(seed))
    assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
@pytest.mark.parametrize("first", range(100_000, 120_000, 500))
def test_many_more_seeds_pass(first: int) -> None:
    for seed in range(first, first + 500):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
