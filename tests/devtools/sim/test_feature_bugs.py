"""Tests of the checkers for retirement, placement and edge nodes: each breaks a rule, which a few seeds must notice."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from crdtsync import kernels
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import EVERYTHING, Plan, draw
from crdtsync.replication.cluster.holdings import Holdings
from crdtsync.replication.cluster.loading import Loader
from crdtsync.replication.edge.leases import Leases
from crdtsync.replication.retirement import Retirement
from crdtsync.rows.images import cell_carry
from crdtsync.storage import fold
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.feed.changes import LogScan
from crdtsync.storage.sync.replay_merge import ReplayMerge

Patch = pytest.MonkeyPatch
LONG = pytest.mark.long


def drop_the_decrements_in_a_fold(patch: Patch) -> None:
    patch.setattr(fold, "cell_carry", lambda image, actor, seq, up, down: cell_carry(image, actor, seq, up, 0))


def never_fold(patch: Patch) -> None:
    patch.setattr(fold.Fold, "_is_foldable", lambda self, image: False)


def retire_without_stability(patch: Patch) -> None:
    """Every step of a retirement is taken as soon as the author has the previous one on disk."""
    propose, proceed = Retirement._propose, Retirement._continue

    def hasty_propose(self: Retirement, bucket: str, watch: Any, entries: Any) -> bool:
        return propose(self, bucket, watch, self._observe(bucket, watch, []))

    def hasty_continue(self: Retirement, bucket: str, watch: Any, marker: int, stable: Any) -> bool:
        return proceed(self, bucket, watch, marker, self.ctx.store.buckets.synced_clock(bucket))

    patch.setattr(Retirement, "_propose", hasty_propose)
    patch.setattr(Retirement, "_continue", hasty_continue)


def hide_the_marker(patch: Patch) -> None:
    """A short vector leaves out the marker along with the actors that it lists."""
    short = Catalog._short

    def buggy_short(self: Catalog, held: Any, vector: Any) -> dict[int, int]:
        return {actor: seq for actor, seq in short(self, held, vector).items() if actor not in held.retired.heads}

    patch.setattr(Catalog, "_short", buggy_short)


def resume_feeds_without_retired_actors(patch: Patch) -> None:
    """A feed position is taken literally, so the feed repeats what the retired actors wrote."""
    begin = LogScan.__init__

    def buggy_begin(self: LogScan, *arguments: Any) -> None:
        with patch.context() as inner:
            inner.setattr(Catalog, "expand", lambda self, bucket, vector, *rest: vector)
            begin(self, *arguments)

    patch.setattr(LogScan, "__init__", buggy_begin)


def serve_a_bucket_before_loading_it(patch: Patch) -> None:
    patch.setattr(Loader, "_sources", lambda self, answers: {})


def drop_without_a_confirmation(patch: Patch) -> None:
    patch.setattr(Holdings, "_unreleased", lambda self: ([], []))


def replay_whole_counter_cells(patch: Patch) -> None:
    """Increments that the cluster has reset and collected count again."""
    patch.setattr(ReplayMerge, "_as_replayed", lambda self, key, image: image)


def replay_no_registers(patch: Patch) -> None:
    unsent = ReplayMerge._unsent

    def buggy_unsent(self: ReplayMerge, keys: list[bytes]) -> list[tuple[bytes, bytes]]:
        return [row for row in unsent(self, keys) if kernels.row_kind(row[1]) != kernels.LATEST]

    patch.setattr(ReplayMerge, "_unsent", buggy_unsent)


def keep_leases_for_ever(patch: Patch) -> None:
    patch.setattr(Leases, "end", lambda self, name: None)


def calm(seed: int, feature: str, **faults: float) -> Plan:
    """Return a plan with one feature, a reliable network, and only these faults, as occurrences per run."""
    plan = draw(seed, [feature])
    plan.nodes, plan.extended, plan.sparse, plan.weather = 3, 0.0, False, plan.weather.without_faults()
    plan.rates = {name.replace("_", " "): count / plan.duration for name, count in faults.items()}
    return plan


def moving(seed: int) -> Plan:
    """Return a plan in which buckets move often, also while their holders are cut off."""
    return replace(calm(seed, "placement", change_buckets=20, isolate=5), placement=(EVERYTHING,) * 3)


def offline(seed: int) -> Plan:
    """Return a plan in which edge nodes often count offline past their lease."""
    return replace(calm(seed, "edges", edge_offline=6, edge_vanishes=1), edges=3, lease=0.5, counting=0.5)


def retiring(seed: int) -> Plan:
    """Return a plan with many counters and frequent retirements."""
    return replace(calm(seed, "retirement", restart=5, isolate=3), retire_after=1, counting=0.9, ambush=0.5)


BUGS: tuple[Any, ...] = (
    (drop_the_decrements_in_a_fold, retiring, 10, "meaning: .* counter"),
    pytest.param(hide_the_marker, retiring, 10, "clock: .* hands out", marks=LONG),
    pytest.param(serve_a_bucket_before_loading_it, moving, 10, "placement: .* serves", marks=LONG),
    pytest.param(replay_no_registers, offline, 10, "meaning", marks=LONG),
    pytest.param(never_fold, retiring, 10, "liveness: .* cells of retired actors", marks=LONG),
    pytest.param(retire_without_stability, retiring, 30, "meaning|floor", marks=LONG),
    pytest.param(resume_feeds_without_retired_actors, retiring, 30, "feed: .* did not change", marks=LONG),
    pytest.param(drop_without_a_confirmation, moving, 30, "lost|placement: .* serves", marks=LONG),
    pytest.param(replay_whole_counter_cells, offline, 30, "meaning", marks=LONG),
    pytest.param(keep_leases_for_ever, offline, 10, "liveness: .* (tombstones|leases)", marks=LONG),
)


@pytest.mark.parametrize(("plant", "planner", "within", "finding"), BUGS)
@pytest.mark.long
def test_a_planted_bug_is_found(
    monkeypatch: Patch, plant: Callable[[Patch], None], planner: Callable[[int], Plan], within: int, finding: str
) -> None:
    plant(monkeypatch)
    for seed in range(within):
        verdict = run(seed, plan=planner(seed))
        if not verdict.ok:
            assert re.match(finding, verdict.problem), verdict.summary()
            return
    pytest.fail(f"{within} seeds did not find the bug")


@LONG
@pytest.mark.parametrize("planner", [retiring, moving, offline])
def test_the_plans_pass_without_a_planted_bug(planner: Callable[[int], Plan]) -> None:
    for seed in range(30):
        verdict = run(seed, plan=planner(seed))
        assert verdict.ok, verdict.summary()
