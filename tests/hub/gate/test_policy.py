"""What passes the gate, by cause."""

import pytest

from crdtsync.hub.kit.gate_policy import Harm, judge
from crdtsync.hub.spec import Flow


@pytest.mark.parametrize(
    ("harm", "settings", "action"),
    [
        (Harm("repair", 12, 10), {}, "pass"),
        (Harm("repair", 20, 11), {}, "ask"),
        (Harm("repair", 1000, 100), {}, "pass"),
        (Harm("repair", 100_000, 101), {}, "ask"),
        (Harm("repair", 1000, 2, cascaded=99), {}, "ask"),
        (Harm("repair", 1000, 3), {"deletes_max": 2}, "ask"),
        (Harm("repair", 1000, 1, doubt="The listing may be incomplete."), {}, "ask"),
        (Harm("reconcile", 1000, 500, vouched=500), {}, "pass"),
        (Harm("reconcile", 1000, 500, cascaded=1, vouched=500), {}, "ask"),
        (Harm("reload", 1000, 20), {}, "delay"),
        (Harm("reload", 100, 20), {}, "ask"),
        (Harm("reload", 1000, 1, cascaded=1), {}, "ask"),
        (Harm("changed file", 40, 10), {}, "pass"),
        (Harm("changed file", 40, 11), {}, "ask"),
        (Harm("changed file", 4, 4), {}, "ask"),
        (Harm("changed file", 4, foreign=1), {}, "ask"),
        (Harm("first copy", 4, foreign=1), {"existing": "overwrite"}, "pass"),
        (Harm("first copy", 4, foreign=1), {}, "ask"),
        (Harm("undo", 500, 500), {}, "pass"),
        (Harm("undo", 500, 1, cascaded=1), {}, "ask"),
        (Harm("event", 500, 500), {"explicit_deletes_share": 0}, "pass"),
        (Harm("event", 500, 500), {}, "ask"),
        (Harm("event", 100, 100), {"explicit_deletes_share": 0.5}, "pass"),
        (Harm("event", 500, 250), {"explicit_deletes_share": 0.5}, "pass"),
        (Harm("event", 500, 251), {"explicit_deletes_share": 0.5}, "ask"),
        (Harm("event", 0, reported=4), {"explicit_deletes_max": 3}, "ask"),
    ],
)
def test_verdicts(harm, settings, action):
    verdict = judge(Flow("erp", "item", "in", **settings), harm)
    assert (verdict.action, bool(verdict.reason)) == (action, action != "pass")


def test_an_allowance_covers_only_its_own_cause_and_no_doubt():
    flow = Flow("erp", "item", "in")
    assert judge(flow, Harm("repair", 500, 400), {"repair"}).action == "pass"
    assert judge(flow, Harm("repair", 500, 400), {"event"}).action == "ask"
    assert judge(flow, Harm("repair", 500, 500, doubt="The table is empty."), {"repair"}).action == "ask"
