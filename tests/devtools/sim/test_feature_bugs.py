"""Tests of the checkers for retirement, placement and edge nodes: each breaks a rule, which a few seeds must notice."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import Plan, draw
from crdtsync.replication.retirement import Retirement
from crdtsync.storage import fold
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.retirements import Retirements

pytestmark = pytest.mark.skipif(
    kernels.IMPLEMENTATION != "native", reason="the checkers do not depend on the kernel implementation"
)
Patch = pytest.MonkeyPatch


def drop_the_decrements_in_a_fold(patch: Patch) -> None:
    patch.setattr(fold, "cell_carry", lambda image, actor, seq, up, down: kernels.cell_carry(image, actor, seq, up, 0))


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


def list_one_event_too_few(patch: Patch) -> None:
    """A retired actor then stays in the version vector."""
    propose = Retirements.propose

    def buggy_propose(self: Retirements, bucket: str, entries: dict[int, int]) -> int:
        return propose(self, bucket, {actor: max(seq - 1, 1) for actor, seq in entries.items()})

    patch.setattr(Retirements, "propose", buggy_propose)


def hide_late_events_of_retired_actors(patch: Patch) -> None:
    """A short vector leaves out every actor that a marker lists, and the marker too."""
    short = Catalog._short

    def buggy_short(self: Catalog, held: Any, vector: Any) -> dict[int, int]:
        return {actor: seq for actor, seq in short(self, held, vector).items() if actor not in held.retired.heads}

    patch.setattr(Catalog, "_short", buggy_short)


def retiring(seed: int) -> Plan:
    """Return a plan with many counters and frequent retirements."""
    plan = draw(seed, ["retirement"])
    plan.retire_after, plan.counting, plan.extended, plan.weather.loss = 1, 0.9, 0.0, 0.0
    return plan


BUGS: tuple[Any, ...] = (
    (drop_the_decrements_in_a_fold, retiring, 10, "meaning: .* counter"),
    (never_fold, retiring, 10, "liveness: .* cells of retired actors"),
    (retire_without_stability, retiring, 30, "meaning|floor"),
    (hide_late_events_of_retired_actors, retiring, 10, "clock: .* hands out"),
)


@pytest.mark.parametrize(("plant", "planner", "within", "finding"), BUGS)
def test_a_planted_bug_is_found(
    monkeypatch: Patch, plant: Callable[[Patch], None], planner: Callable[[int], Plan], within: int, finding: str
) -> None:
    plant(monkeypatch)
    for seed in range(within):
        verdict = run(seed, plan=planner(seed))
        if not verdict.ok:
            print(seed, verdict.problem[:150])
            assert re.match(finding, verdict.problem), verdict.summary()
            return
    pytest.fail(f"{within} seeds did not find the bug")
