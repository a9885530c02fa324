"""No row gets lost if two have one key for a moment, whether the node renames records or deletes and creates them."""

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from tests.hub.helpers import flow, system

NEW = object()
# Each starts from Lamp, Desk and Mat under the keys 1 to 3.  A change is (old key, new key, name).
CASES = {
    "shift up": ([(1, 2, "Lamp"), (2, 3, "Desk"), (3, 4, "Mat")], {2: "Lamp", 3: "Desk", 4: "Mat"}),
    "shift from the top": ([(3, 4, "Mat"), (2, 3, "Desk"), (1, 2, "Lamp")], {2: "Lamp", 3: "Desk", 4: "Mat"}),
    "swap": ([(1, 2, "Lamp"), (2, 1, "Desk")], {1: "Desk", 2: "Lamp", 3: "Mat"}),
    "cycle": ([(1, 2, "Lamp"), (2, 3, "Desk"), (3, 1, "Mat")], {1: "Mat", 2: "Lamp", 3: "Desk"}),
    "passing through": ([(1, 2, "Lamp"), (2, 5, "Lamp")], {2: "Desk", 3: "Mat", 5: "Lamp"}),
    "the earlier row is deleted": ([(1, 2, "Lamp"), (2, None, "Desk")], {2: "Lamp", 3: "Mat"}),
    "the later row is deleted": ([(1, 2, "Lamp"), (2, None, "Lamp")], {2: "Desk", 3: "Mat"}),
    "insert, then make room": ([(NEW, 3, "Rug"), (3, 4, "Mat")], {1: "Lamp", 2: "Desk", 3: "Rug", 4: "Mat"}),
    "insert, then move on": ([(NEW, 3, "Rug"), (3, 4, "Rug")], {1: "Lamp", 2: "Desk", 3: "Mat", 4: "Rug"}),
}


def event(version, old, new, name):
    previous = None if new is None else {"id": None if old is NEW else old}
    data = {"id": old if new is None else new, "name": name}
    return Event("", data, new is None, time=2e8, version=version, previous=previous, transaction="T")


@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_all_rows_end_under_their_keys_even_if_the_transaction_is_read_again(case, alone):
    changes, expected = CASES[case]
    events = [event(version, *change) for version, change in enumerate(changes, 10)]
    first = [Event("", {"id": id, "name": name}, version=1) for id, name in enumerate(["Lamp", "Desk", "Mat"], 1)]
    for killed_after in range(len(events) + 1):
        with crdtsync.open(None) as node:
            pipeline = Pipeline(node, parse("[entities.item]" + system("erp") + flow("erp", "in")))
            pipeline.layouts.take_standing(Standing(2, alone=alone))
            assert pipeline.layouts["item"].renames == alone
            intake = Intake(pipeline, "erp")
            intake.apply(first, Origin("stream", 1e8))
            intake.apply(events[:killed_after], Origin("stream", 2e8))
            for each in events:
                intake.apply([each], Origin("stream", 2e8))
            assert {key: node.map(key)["name"] for key in node.keys("item:")} == {
                f"item:{id}": name for id, name in expected.items()
            }
