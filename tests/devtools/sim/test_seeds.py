"""Simulator runs over a range of seeds, and over the regression seeds in seeds.txt."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path

import pytest

from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import DISASTERS_FROM, FEATURES, FEATURES_FROM, PAGES_FROM, Plan, basic, draw
from tests.lengths import ALL_CASES, cases, first_few, long_cases

CHUNK = cases(50)
SEEDS = 200 if ALL_CASES else CHUNK
FEATURE_SEEDS = 3
RARE_FAULTS = (
    "old copy", "clone", "lost disk", "flip in the table", "flip in the journal", "evict", "evict by force", "absence",
    "leave", "join", "disk full", "power in a write", "clock jump",
)  # fmt: skip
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


@pytest.mark.long
def test_seeds_with_all_features_pass_and_use_them() -> None:
    met: Counter[str] = Counter()
    for seed in range(FEATURE_SEEDS):
        plan = draw(seed, FEATURES)
        plan.lease, plan.retire_after, plan.counting, plan.weather.loss = 1.0, 1, 0.5, 0.0
        verdict = run(seed, plan=plan)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        met.update(verdict.counters)
    assert all(met[name] for name in ("cell folded", "bucket dropped", "edge offline", "feed resumed")), met


def test_only_high_seeds_draw_features_and_in_every_combination() -> None:
    def features(seed: int) -> tuple[bool, ...]:
        plan = draw(seed)
        return bool(plan.retire_after), bool(plan.placement), bool(plan.edges)

    assert not any(any(features(seed)) for seed in (*range(100), *regression_seeds()))
    assert len({features(FEATURES_FROM + number) for number in range(100)}) == 2 ** len(FEATURES) - 1


# The most recent ones first: the older a seed, the less its current run resembles the schedule that failed.
@pytest.mark.parametrize("seed", first_few(reversed(regression_seeds())))
def test_regression_seeds_pass(seed: int) -> None:
    verdict = run(seed, plan=basic(seed))
    assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


DISASTER_SEEDS = (
    30_000_114,  # an edge node with a session refused a rolled-back server, which it knew at a later epoch
    30_000_125,  # (checker) a replay after the lease dropped a lost transfer of rights, and named it in a rescue file
    30_000_218,  # (simulator) the only node was cut in halves
    30_000_094,  # an edge node knew a rolled-back member as joining again, and never dialed it
    30_000_149,  # a read-only edge node that had been ahead of its server delayed garbage collection for ever
    30_000_167,  # (checker) the feed skipped a value that was added and removed in the lost history, beside a live one
    30_000_187,  # (checker) a read-only edge node left with the last copy of lost events
    30_000_189,  # a read-only edge node began a replay before the server knew that its events were lost
    30_000_246,  # a page that was staged before the snapshot brought back a folded cell, which then counted twice
    30_115_262,  # a replay on a read-only edge node kept a lost register write that the servers had deleted
    30_116_891,  # (checker) a drop went unnoticed because the edge node was killed in the same step
    30_119_876,  # a server's record kept a dead clone's address, so an edge node never reached that server
    30_121_322,  # an edge node kept the tombstone of a reset whose cell the servers had folded and collected
)


@pytest.mark.parametrize("seed", first_few(DISASTER_SEEDS))
@pytest.mark.long
def test_regression_seeds_with_disasters_pass(seed: int) -> None:
    verdict = run(seed)
    assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
@pytest.mark.parametrize("first", range(DISASTERS_FROM, DISASTERS_FROM + 150, 50))
def test_seeds_with_rollbacks_and_restores_pass(first: int) -> None:
    for seed in range(first, first + long_cases(50, at_least=3)):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
def test_seeds_with_packed_records_reach_them() -> None:
    met: Counter[str] = Counter()
    for seed in range(PAGES_FROM, PAGES_FROM + FEATURE_SEEDS):
        plan = draw(seed, ("edges",))
        plan.nodes = max(plan.nodes, 4)
        plan.rates["flip in the table"] = 4 / plan.duration
        verdict = run(seed, plan=plan)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        met.update(verdict.counters)
    wanted = "packed page", "packed page on an edge node", "change to a packed record", "flip in the table"
    assert all(met[name] for name in wanted), met


@pytest.mark.long
def test_snapshots_carry_packed_records_through_faults() -> None:
    inside: Counter[str] = Counter()
    for seed in range(PAGES_FROM, PAGES_FROM + FEATURE_SEEDS):
        plan = draw(seed)
        plan.long_transfers = True
        verdict = run(seed, plan=plan)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
        inside.update(verdict.inside)
    assert inside["rows_sent_packed"]


@pytest.mark.long
@pytest.mark.parametrize("seed", [61_200_280, 61_200_288])
def test_regression_seeds_that_resume_a_snapshot_after_a_collection_pass(seed: int) -> None:
    verdict = run(seed)
    assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
@pytest.mark.parametrize("first", range(PAGES_FROM, PAGES_FROM + 150, 50))
def test_seeds_with_packed_records_pass(first: int) -> None:
    for seed in range(first, first + long_cases(50, at_least=3)):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
@pytest.mark.parametrize("first", range(100_000, 120_000, 500))
def test_many_more_seeds_pass(first: int) -> None:
    for seed in range(first, first + long_cases(500)):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.long
@pytest.mark.parametrize("first", range(FEATURES_FROM, FEATURES_FROM + 500, 50))
def test_seeds_with_features_pass(first: int) -> None:
    for seed in range(first, first + long_cases(50, at_least=3)):
        verdict = run(seed)
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


def with_rare_faults(seed: int) -> Plan:
    """Return a plan with features, in which three faults that ordinary seeds seldom combine with them are frequent."""
    rng = random.Random(seed)
    retirement, placement, edges = FEATURES
    pairs = (placement, edges), (retirement, edges), (retirement, placement)
    plan = draw(seed, rng.choice([FEATURES, FEATURES, *pairs, (placement,), (edges,)]))
    plan.rates |= dict.fromkeys(rng.sample(RARE_FAULTS, 3), 1.5 / plan.duration)
    plan.extended = min(plan.extended, 0.2)
    return plan


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 120, 30))
def test_seeds_with_features_and_rare_faults_pass(first: int) -> None:
    for seed in range(first, first + long_cases(30, at_least=3)):
        verdict = run(seed, plan=with_rare_faults(seed))
        assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])
