"""A change of key meets a gap: the hub asks where another system has something to lose, and not about a cascade."""

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.operations import actions
from crdtsync.hub.recovery.open_gaps import note_gap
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


@pytest.mark.parametrize(
    ("side", "kept", "price"), [("hub", [("1", "Lamp", 11)], 10), ("erp", [], 10), ("merge", [], 11)]
)
def test_a_missing_row_that_a_new_one_looks_like_waits_for_an_answer(site, pair, side, kept, price):
    erp, branch = pair
    site.stop()
    execute(branch, "UPDATE items SET price = 11 WHERE id = '1'")
    write_in_lost_log(site, erp, "UPDATE items SET id = '3' WHERE id = '1'")
    assert "The new row 3 has the values of 1" in site.question()["why"]
    assert rows(branch)[0] == ("1", "Lamp", 11)
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == [*kept, ("2", "Desk", 20), ("3", "Lamp", price)])


@pytest.mark.parametrize("key", "34")
def test_an_update_of_the_new_row_does_not_keep_the_answer_from_joining_the_two(site, pair, key):
    erp, branch = pair
    site.stop()
    execute(branch, "UPDATE items SET price = 11 WHERE id = '1'")
    write_in_lost_log(site, erp, "UPDATE items SET id = '3' WHERE id = '1'")
    (shown,) = (side["results"] for side in site.question()["sides"] if side["system"] == "merge")
    assert [(each["record"], each["field"], each["value"]) for each in shown] == [("items:1", "(key)", "3")]
    execute(erp, f"UPDATE items SET id = '{key}', name = 'Torch' WHERE id = '3'")
    site.wait(3)
    assert rows(branch) == [("1", "Lamp", 11), ("2", "Desk", 20)]
    site.answer("merge")
    site.until(lambda: rows(erp) == rows(branch) == [("2", "Desk", 20), (key, "Torch", 11)] and not site.status())


def swap_keys(database):
    with database.transaction() as transaction:
        for old, new in "19", "21", "92":
            transaction.execute(f"UPDATE items SET id = '{new}' WHERE id = '{old}'")


@pytest.mark.parametrize("swaps", [1, 2, 3])
@pytest.mark.parametrize("fate", ["committed", "undone", "answered"])
def test_keys_that_the_hub_may_have_exchanged_in_a_lost_log_mix_no_rows(site, pair, fate, swaps):
    erp, branch = pair
    before, swapped = rows(erp), [("1", "Desk", 20), ("2", "Lamp", 10)]
    calls = []

    def lose_log(call):
        if call.server is branch and call.commits and not calls:
            calls.append(call)
            branch.lose_log()
            if fate != "answered":
                raise Unavailable("The connection was lost.")

    setattr(site.network, "before_call" if fate == "undone" else "after_call", lose_log)
    swap_keys(erp)
    site.until(lambda: calls)
    assert rows(branch) == (before if fate == "undone" else swapped)
    for _ in range(swaps - 1):
        swap_keys(erp)
        site.wait(1)
    site.wait(15)
    expected = swapped if swaps % 2 else before
    assert (rows(erp), rows(branch), site.conflicts(), site.status()) == (expected, expected, [], [])


def test_an_old_dump_does_not_bring_an_old_key_back(site):
    """The hub has never seen the key 1, so nothing tells the dump from a change of key."""
    schema = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT UNIQUE, price INTEGER)"
    erp, branch = site.database("erp", schema), site.database("branch", schema)
    execute(erp, "INSERT INTO items VALUES " + ", ".join(f"('{key}', 'Lamp {key}', 10)" for key in "2abcdefghijk"))
    site.start(FLOWS)
    execute(erp, "UPDATE items SET id = '1' WHERE id = '2'")
    erp.lineage.log.pop()  # a table that takes another's place has no log
    note_gap(site.store, "erp.items.items", "lost", "", is_replaced=True, is_only_of_table=True)
    assert site.question()["kind"] == "deletions"
    assert rows(branch)[0] == ("2", "Lamp 2", 10)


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


def test_a_new_row_whose_key_is_still_taken_does_not_make_the_other_row_seem_deleted(site, pair):
    """The branch has lost its log and an answer, and is compared before the desk has left its key there."""
    erp, branch = pair
    calls = []

    def lose_log(call):
        if call.server is branch and call.commits and not calls:
            calls.append(call)
            branch.lose_log()
            raise Unavailable("The connection was lost.")

    site.network.after_call = lose_log
    execute(erp, "UPDATE items SET id = '5' WHERE id = '1'")
    site.until(lambda: calls)
    execute(erp, "UPDATE items SET id = '4' WHERE id = '2'")
    execute(erp, "INSERT INTO items VALUES ('2', 'Rug', 5)")
    site.wait(15)
    assert rows(erp) == rows(branch) == [("2", "Rug", 5), ("4", "Desk", 20), ("5", "Lamp", 10)]
    assert (site.conflicts(), site.status()) == ([], [])


def test_a_lost_log_after_the_hubs_swap_holds_up_no_other_log(site, pair):
    """The comparison waits for the ERP's log, which waits until the hub knows where the branch's rows are."""
    erp, branch = pair
    calls = []

    def lose_log(call):
        if call.server is branch and call.commits and not calls:
            calls.append(call)
            execute(branch, "UPDATE items SET price = 11 WHERE name = 'Lamp'")
            branch.lose_log()
            execute(erp, "INSERT INTO items VALUES ('3', 'Rug', 5)")
            execute(erp, "UPDATE items SET id = '4' WHERE id = '3'")

    site.network.after_call = lose_log
    swap_keys(erp)
    site.wait(10)
    assert rows(erp) == rows(branch) == [("1", "Desk", 20), ("2", "Lamp", 11), ("4", "Rug", 5)]
