"""Reduces a failing plan to a small one in which the same check fails.

It removes ever smaller runs of actions, as in delta debugging.  The plan keeps its `order`, but each
removal shifts all later steps, so a rare failure keeps some actions that have nothing to do with it.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from crdtsync.devtools.hub_sim.plan import Plan
from crdtsync.devtools.hub_sim.runner import run
from crdtsync.devtools.sim.shrink import kind_of


def shrink(plan: Plan, progress: Callable[[str], None] = lambda line: None) -> Plan | None:
    """None if the plan passes.  `progress` gets a line for each removal that is kept."""
    if (verdict := run(plan)).ok:
        return None

    def still_fails(smaller: Plan) -> bool:
        if kind_of(run(smaller).problem) != kind_of(verdict.problem):
            return False
        faults = sum(action.is_fault for action in smaller.actions)
        progress(f"still fails with {len(smaller.actions) - faults} writes and {faults} faults")
        return True

    for fault in [action for action in plan.actions if action.is_fault]:
        if still_fails(smaller := replace(plan, actions=[each for each in plan.actions if each is not fault])):
            plan = smaller
    length = len(plan.actions)
    while length := length // 2:
        for start in reversed(range(0, len(plan.actions), length)):
            if still_fails(smaller := replace(plan, actions=plan.actions[:start] + plan.actions[start + length :])):
                plan = smaller
    return plan
