"""Products that the hub has copied after its backup, and that are in the shop's trash when it is restored."""

import pytest

from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.runner import run
from crdtsync.devtools.hub_sim.scenarios.shop import base, catalogue

SHOP = {"has_webhooks": False, "webhook_faults": {}, "poll_lag": 2, "compares_and_sets": True}


@pytest.mark.parametrize("origin", ["erp", "woo"])
def test_a_product_that_the_restored_hub_has_never_seen_stays_deleted(origin):
    actions = [
        Action(3, "hub restore", {"node": "a", "seconds": 6}, is_fault=True),
        Action(4, "create", {"system": origin, "number": 2}),
        Action(8.5, "delete", {"system": "woo", "number": 2}),
    ]
    hub_file = base.hub_file(catalogue.FLOWS, ["a"], ["woo"])
    trace = []
    plan = Plan(1, "catalogue", 1, hub_file, {"shops": {"woo": SHOP}, "origins": ["erp", "woo"]}, actions)
    verdict = run(plan, trace.append)
    assert verdict.ok, verdict.summary()
    steps = [line for line in trace if "is restored" in line or "deletes products ['2-new'" in line]
    assert len(steps) == 2 and "is restored" in steps[0], trace
