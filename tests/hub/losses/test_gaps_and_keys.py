"""A change of key meets a gap: the hub asks where another system has something to lose, and not about a cascade."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.store.links import corrections, gaps
from crdtsync.hub.store.links.edit import INITIAL, Edit
from crdtsync.hub.store.links.link import Link
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.run import run_on_sqlite
from tests.hub.losses.site import execute, flow, rows
from tests.lengths import first_few

FLOWS = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0")


@pytest.fixture
def pair(site):
    """The table has no unique column, and too few rows to show that a name tells them apart."""
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 20)")
    site.start(FLOWS)
    return erp, branch


def write_in_lost_log(site, database, statement):
    site.stop()
    execute(database, statement)
    database.lose_log()
    site.start(FLOWS)
    site.wait(3)


@pytest.mark.parametrize(("side", "kept"), [("hub", [("1", "Lamp", 11)]), ("erp", [])])
def test_a_missing_row_that_a_new_one_looks_like_waits_for_an_answer(site, pair, side, kept):
    erp, branch = pair
    site.stop()
    execute(branch, "UPDATE items SET price = 11 WHERE id = '1'")
    write_in_lost_log(site, erp, "UPDATE items SET id = '3' WHERE id = '1'")
    assert "The new row 3 has the values of 1" in site.question()["why"]
    assert rows(branch)[0] == ("1", "Lamp", 11)
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == [*kept, ("2", "Desk", 20), ("3", "Lamp", 10)])


def test_a_new_row_with_other_values_raises_no_question(site, pair):
    erp, branch = pair
    write_in_lost_log(site, erp, "UPDATE items SET id = '3', name = 'Rug' WHERE id = '1'")
    assert (rows(branch), site.conflicts()) == ([("2", "Desk", 20), ("3", "Rug", 10)], [])


def test_an_answer_for_always_covers_the_next_such_row(site, pair):
    erp, branch = pair
    write_in_lost_log(site, erp, "UPDATE items SET id = '3' WHERE id = '1'")
    actions.resolve(site.store, site.question()["id"], side="erp", by="test", reason="Checked.", always=True)
    site.until(lambda: rows(erp) == rows(branch))
    write_in_lost_log(site, erp, "UPDATE items SET id = '4' WHERE id = '2'")
    assert (rows(branch), site.conflicts()) == ([("3", "Lamp", 10), ("4", "Desk", 20)], [])


@pytest.mark.parametrize("operations", first_few(["reinsert/rekey", "recreate/rekey"]))
def test_a_restored_hub_does_not_take_a_cascade_for_an_update_that_sets_a_reference_back(operations):
    setting, trace = Setting.parse("shared-plain,set-null,unseen-12,restored-hub-one-log,between"), []
    check(run_on_sqlite(setting, [pair for pair in pairs_of(setting) if str(pair) == operations], trace.append))
    assert not [line for line in trace if "'entity': 'parts'" in line]


@pytest.mark.parametrize("earlier", [{}, {"item": 5.0}])
def test_a_cascade_leaves_the_doubt_about_an_earlier_update_as_it_was(earlier):
    link = Link(edits={"item": Edit(7.0, "2", "1", INITIAL), "label": Edit(7.0, "b", "a", INITIAL)})
    gaps.note_restated(link, ["item", "label"], 7.0)
    corrections.mark_cascade(link, "item")
    gaps.keep_restated_across_cascades(link, ["item", "label"], earlier)
    assert link.restated == {"label": 7.0} | earlier
