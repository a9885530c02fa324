"""Shrinking: the reduction of a failing seed to a small plan that fails in the same way.

The plan is simplified step by step: fewer operations, fewer nodes, fewer faults, a reliable network, correct clocks. A
step is kept if some seed still fails with the same kind of problem. Several seeds are tried, because a different plan
turns a seed into a different run. This follows Zeller and Hildebrandt, "Simplifying and isolating failure-inducing
input", with steps that are specific to plans.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec

from crdtsync.devtools.sim.plan import NODES_MAX, Plan, draw
from crdtsync.devtools.sim.runner import Verdict, run

SEEDS = 12  # seeds tried for each simpler plan, starting with the one that failed last
NODES_MIN, OPERATIONS_MIN = 2, 1
replace = msgspec.structs.replace


class Case(msgspec.Struct):
    """A reproducible run: the form in which a failure is saved."""

    seed: int
    plan: Plan
    problem: str  # the failure; "" for a run that should pass

    def run(self, trace: Callable[[str], None] | None = None) -> Verdict:
        """Run the case."""
        return run(self.seed, trace, self.plan)


def kind_of(problem: str) -> str:
    """Return the kind of a problem, which is the text before the first colon."""
    return problem.partition(":")[0]


def shrink(seed: int, plan: Plan | None = None, progress: Callable[[str], None] = lambda line: None) -> Case | None:
    """Return the smallest failing case found for a seed, or None if it passes. `progress` gets each kept step."""
    verdict = run(seed, plan=plan)
    if verdict.ok:
        return None
    case = Case(seed, plan or draw(seed), verdict.problem)
    progress(f"seed {seed}: {verdict.problem.splitlines()[0]}")
    while (smaller := _smaller(case, progress)) is not None:
        case = smaller
    return case


def _smaller(case: Case, progress: Callable[[str], None]) -> Case | None:
    for what, plan in simpler(case.plan):
        for seed in (case.seed, *range(SEEDS - 1)):
            verdict = run(seed, plan=plan)
            if not verdict.ok and kind_of(verdict.problem) == kind_of(case.problem):
                progress(f"{what}: still fails, with seed {seed}")
                return Case(seed, plan, verdict.problem)
    return None


def simpler(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yield simpler plans with a description of each, largest reductions first."""
    yield from _fewer(plan)
    for name, rate in plan.rates.items():
        if rate:
            yield f"without {name}", replace(plan, rates={**plan.rates, name: 0.0})
    reliable = type(plan.weather)(delay=plan.weather.delay)
    if plan.weather != reliable:
        yield "a reliable network", replace(plan, weather=reliable)
        for field in ("loss", "doubled", "reordered", "late", "breaks"):
            if getattr(plan.weather, field):
                yield f"without {field}", replace(plan, weather=replace(plan.weather, **{field: 0.0}))
    if any(plan.skews):
        yield "correct clocks", replace(plan, skews=(0.0,) * NODES_MAX)
    if plan.pages:
        yield "no pages of records", replace(plan, pages=0.0)
    if plan.extended:
        yield "the basic workload alone", replace(plan, extended=0.0, pages=0.0)
    if plan.retire_after:
        yield "no retirement", replace(plan, retire_after=0)
    if plan.placement:
        yield "all members hold everything", replace(plan, placement=())
    if plan.edges:
        yield f"{plan.edges - 1} edge nodes", replace(plan, edges=plan.edges - 1)
    if plan.batches:
        yield "no batches", replace(plan, batches=0.0)
    if plan.small_parts:
        yield "no small chunks", replace(plan, small_parts=False)
    if plan.long_transfers:
        yield "no forced snapshot transfers", replace(plan, long_transfers=False)
    if len(plan.buckets) > 1:
        yield "one bucket", replace(plan, buckets=plan.buckets[:1])


def _fewer(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yield plans with fewer operations at the same rate, then a plan with fewer nodes."""
    for share in (0.25, 0.5, 0.8):
        count = max(OPERATIONS_MIN, int(plan.operations * share))
        if count < plan.operations:
            shorter = plan.duration * count / plan.operations
            yield f"{count} operations", replace(plan, operations=count, duration=shorter)
    if plan.nodes > NODES_MIN:
        yield f"{plan.nodes - 1} nodes", replace(plan, nodes=plan.nodes - 1)
