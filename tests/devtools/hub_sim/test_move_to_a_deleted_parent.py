"""The ERP moves an order and deletes a customer. The branch then moves that order to the deleted customer.

The logs' delays decide the order of events: the hub writes the ERP's changes to the branch before it reads the branch's
move. So the cascade misses the order, and the later move fits into no database.
"""

from pathlib import Path

import msgspec
import pytest

from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.runner import draw, run
from crdtsync.devtools.hub_sim.scenarios.tables.base import Tables, draft_of
from crdtsync.devtools.hub_sim.scenarios.tables.layout import Layout

CORRECTIONS = "reference changed by the operator"


def write(at, kind, system, table, other):
    """A move takes the first order to the customer with the index `other`, and a deletion removes that customer."""
    return Action(at, kind, {"system": system, "table": table, "pick": 0, "other": other, "value": "v1"})


ERP_MOVES = write(5, "move", "erp", "orders", 1)
ERP_DELETES = write(5.1, "delete", "erp", "customer", 2)
BRANCH_MOVES = write(5.2, "move", "branch", "orders", 2)


def run_writes(*writes, local_ids=True):
    layout = Layout(
        tables=["customer", "orders"],
        directions={"erp": "both", "branch": "both"},
        rows=5,
        local_ids=local_ids,
        log_delays={"erp": 1, "branch": 3},
    )
    draft = draft_of(layout, ["a"], list(writes))
    return run(Plan(0, "local-ids" if local_ids else "shared-keys", 1, draft.hub_file, draft.setup, draft.actions))


@pytest.mark.long
def test_the_move_stays_a_dead_letter_that_says_what_to_do(monkeypatch):
    monkeypatch.setattr(Tables, "correct", lambda *_: None)
    monkeypatch.setattr(Tables, "patience", 15)
    problem = run_writes(ERP_MOVES, ERP_DELETES, BRANCH_MOVES).problem
    assert "a dead letter of erp.orders.orders remains: parent_id refers to customer:3" in problem
    assert "change the reference" in problem


@pytest.mark.long
@pytest.mark.parametrize("local_ids", [True, False])
def test_another_parent_ends_the_dead_letters(local_ids):
    verdict = run_writes(ERP_MOVES, ERP_DELETES, BRANCH_MOVES, local_ids=local_ids)
    assert verdict.ok, verdict.summary()
    assert verdict.counters[CORRECTIONS] == 1


@pytest.mark.long
def test_a_cascade_that_would_reach_the_moved_child_waits_for_the_operator():
    verdict = run_writes(ERP_DELETES, BRANCH_MOVES)
    assert verdict.ok, verdict.summary()
    assert verdict.counters["unseen child deleted by the operator"] == 1
    assert not verdict.counters["excused: a cascade took a new child"]
    assert not verdict.counters[CORRECTIONS]


@pytest.mark.long
@pytest.mark.parametrize("local_ids", [True, False])
def test_an_edit_that_waits_with_the_move_arrives_after_the_correction(local_ids):
    edit = Action(5.3, "edit", {"system": "branch", "table": "orders", "pick": 0, "column": "name", "value": "v2"})
    verdict = run_writes(ERP_MOVES, ERP_DELETES, BRANCH_MOVES, edit, local_ids=local_ids)
    assert verdict.ok, verdict.summary()
    assert verdict.counters[CORRECTIONS] == 1


@pytest.mark.long
def test_such_an_edit_arrives_with_two_nodes_and_faults():
    stored = Path(__file__).with_name("plans") / "edit-waits-with-a-refused-move.json"
    verdict = run(msgspec.json.decode(stored.read_bytes(), type=Plan))
    assert verdict.ok, verdict.summary()


@pytest.mark.long
@pytest.mark.parametrize(("seed", "scenario"), [(17, "shared-keys"), (2, "local-ids")])
def test_a_one_way_copy_keeps_the_child_until_its_record_goes(seed, scenario):
    verdict = run(draw(seed, scenario))
    assert verdict.ok, verdict.summary()
    assert not verdict.counters["excused: a cascade took a new child"]
