"""A write that no log has, after a restore or in a replaced table, counts once a person has said so."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.records.flow_conflicts import RESULTS_MAX
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.run import run_on_sqlite
from tests.hub.losses.site import execute, flow, rows
from tests.hub.losses.test_recovery import ENTITIES, FLOWS, previews, rename, sell

STOCK = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT UNIQUE, quantity INTEGER)"


@pytest.fixture
def pair(site):
    """The ERP has had its rows before the hub.  They are enough to show that a name tells them apart."""
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES " + ", ".join(f"('{key}', 'Lamp {key}', 100)" for key in "1abcdefghijk"))
    site.start(FLOWS, entities=ENTITIES)
    return erp, branch


def restore(site, database, backup, *statements, entities=ENTITIES):
    """A dump brings no slot, so no log has the statements."""
    site.wait(3)
    site.stop()
    database.restore(backup, as_dump=True)
    for statement in statements:
        execute(database, statement)
    site.start(FLOWS, entities=entities)
    site.wait(5)


@pytest.mark.parametrize("name", ["erp", "branch"])
def test_a_value_that_the_row_never_had_waits_for_the_answer(site, pair, name):
    database = site.network[name]
    restore(site, database, database.back_up(), "UPDATE items SET name = 'Torch', quantity = 97 WHERE id = '1'")
    assert sorted(rows(each)[0] for each in pair) == [("1", "Lamp 1", 100), ("1", "Torch", 97)]
    site.answer(name)
    site.until(lambda: [rows(each)[0] for each in pair] == [("1", "Torch", 97)] * 2 and not site.status())


@pytest.mark.parametrize(
    ("side", "name", "quantity"), [("hub", "Light", 70), ("merge", "Torch", 70), ("branch", "Torch", 100)]
)
def test_merge_keeps_the_edits_since_a_restore_and_takes_the_restore_back(site, pair, side, name, quantity):
    erp, branch = pair
    backup = branch.back_up()
    sell(erp, 30)
    rename(erp, "Light")
    rename(erp, "Rug", "a")
    restore(site, branch, backup, "UPDATE items SET name = 'Torch' WHERE id = '1'")
    assert rows(erp)[0] == ("1", "Light", 70)
    other = "Lamp a" if side == "branch" else "Rug"
    shown = {("items:1", "quantity"): quantity, ("items:1", "name"): name, ("items:a", "name"): other}
    assert previews(site.question())[side] == shown
    site.answer(side)
    site.until(lambda: rows(erp)[:2] == rows(branch)[:2] == [("1", name, quantity), ("a", other, 100)])


def assert_name_waits(site, other, name, found):
    assert rows(other)[0][1] == name
    restored = next(iter(shown := previews(site.question())))
    assert [shown[side]["items:1", "name"] for side in (restored, "hub")] == [found, name]


def test_a_value_of_a_backup_from_before_the_first_copy_is_no_edit(site):
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES ('1', 'Candle', 100)")
    backup = erp.back_up()
    rename(erp, "Lamp")
    site.start(FLOWS, entities=ENTITIES)
    restore(site, erp, backup)
    site.answer("erp")  # it lacks the hub's mark, and is the known database all the same
    site.wait(10)
    assert_name_waits(site, branch, "Lamp", "Candle")


def test_a_key_of_a_backup_from_before_the_first_copy_is_no_change_of_key(site):
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100), ('3', 'Desk', 100)")
    backup = erp.back_up()
    execute(erp, "UPDATE items SET id = '2' WHERE id = '1'")
    execute(erp, "INSERT INTO items VALUES " + ", ".join(f"('{key}', 'Lamp {key}', 100)" for key in "abcdefghijk"))
    site.start(FLOWS, entities=ENTITIES)
    restore(site, erp, backup)
    site.answer("erp")  # it lacks the hub's mark, and is the known database all the same
    site.wait(10)
    assert rows(branch)[0] == ("2", "Lamp", 100)
    shown = previews(site.question())["hub"]
    assert (shown["items:1", ""], shown["items:2", ""]) == ("deleted", "kept")


def test_a_value_from_before_the_hub_file_had_its_column_is_no_edit(site):
    erp, branch = (site.database(name, STOCK.replace("quantity", "note TEXT, quantity")) for name in ("erp", "branch"))
    execute(erp, "INSERT INTO items (id, name) VALUES " + ", ".join(f"('{key}', '{key}')" for key in "abcdefghijk"))
    site.start(FLOWS, entities=ENTITIES)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 'old', 100)")
    site.wait(3)
    backup = erp.back_up()
    execute(erp, "UPDATE items SET note = 'new' WHERE id = '1'")
    site.wait(3)
    entities = ENTITIES.replace('name = "lww"', 'name = "lww", note = "lww"')
    site.start(FLOWS, entities=entities)
    site.until(lambda: rows(branch)[0] == ("1", "Lamp", "new", 100))
    restore(site, erp, backup, entities=entities)
    assert (rows(branch)[0], site.question()["kind"]) == (("1", "Lamp", "new", 100), "held")


def test_a_value_between_two_edits_that_were_read_together_is_no_edit(site, pair):
    erp, branch = pair
    rename(branch, "Light")
    backup = branch.back_up()
    rename(branch, "Torch")
    restore(site, branch, backup)
    assert_name_waits(site, erp, "Torch", "Light")


def test_an_uncertain_value_is_not_overwritten_by_an_edit_that_may_be_older(site, pair):
    erp, branch = pair
    rename(branch, "Light")
    site.wait(3)
    site.stop()
    rename(erp, "Lantern")
    restore(site, branch, branch.back_up(), "UPDATE items SET name = 'Torch' WHERE id = '1'")
    assert [rows(each)[0][1] for each in pair] == ["Lantern", "Torch"]
    site.answer("branch")
    site.until(lambda: rows(erp)[0][1] == "Torch")


def test_a_question_with_more_rows_than_its_preview_names_the_command_that_lists_them(site, pair):
    erp, _ = pair
    backup, keys = erp.back_up(), [f"new {number}" for number in range(RESULTS_MAX + 1)]
    execute(erp, "INSERT INTO items VALUES " + ", ".join(f"('{key}', '{key}', 1)" for key in keys))
    restore(site, erp, backup)
    assert "`crdtsync hub conflicts list --entity ENTITY`" in site.question()["reason"]
    assert {each["key"] for each in views.conflict_log(site.store, status="open", entity="items")} == {"", *keys}


def test_a_change_of_key_after_a_restore_deletes_nothing_before_the_answer(site, pair):
    erp, branch = pair
    restore(site, branch, branch.back_up(), "UPDATE items SET id = '2' WHERE id = '1'")
    assert (len(rows(erp)), rows(erp)[0]) == (12, ("1", "Lamp 1", 100))
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) and not site.status(), 90)
    assert rows(erp)[0] == ("2", "Lamp 1", 100)


def test_a_key_that_a_restore_has_set_back_is_no_change_of_key(site, pair):
    erp, branch = pair
    backup = branch.back_up()
    execute(branch, "UPDATE items SET id = '2' WHERE id = '1'")
    restore(site, branch, backup)
    assert (site.question()["kind"], rows(erp)[0]) == ("held", ("2", "Lamp 1", 100))


@pytest.mark.slow
def test_a_reference_that_a_restore_has_set_back_to_a_former_key_is_no_edit():
    """The office's reference had followed the hub's change of key by a cascade, and so without a write."""
    setting = Setting.parse("natural-unique,restrict,seen-21,branch,restored-database,after,sites")
    check(run_on_sqlite(setting, [pair for pair in pairs_of(setting) if str(pair) == "rekey/nothing"]))


def test_a_logged_reinsertion_after_a_restore_wins_against_earlier_operations():
    """A SQLite file is restored with its triggers, so its log has the deletion and the insert."""
    setting = Setting.parse("natural-unique,childless,unseen-21,branch,restored-database,between")
    names = "delete/reinsert", "edit/reinsert"
    check(run_on_sqlite(setting, [pair for pair in pairs_of(setting) if str(pair) in names]))


def test_a_new_row_in_a_replaced_table_clashes_with_an_insert_that_is_not_sent_yet(site):
    erp, branch = site.database("erp"), site.database("branch")
    site.start(flow("erp") + flow("branch"), entities='[entities.items]\nkey_clash = "conflict"\n')
    execute(branch, "INSERT INTO items VALUES ('3', 'Rug', 40)")
    branch.lineage.log.pop()  # as if the table were in no publication
    note_gap(site.store, "branch.items.items", "lost", "", is_replaced=True, is_only_of_table=True)
    execute(erp, "INSERT INTO items VALUES ('3', 'Chair', 30)")
    assert site.question()["kind"] == "creation"
    assert (rows(erp), rows(branch)) == ([("3", "Chair", 30)], [("3", "Rug", 40)])


def update_before_comparison(site, database, backup):
    """The restored database has kept its slot, so the hub reads an update that shows the whole row."""
    site.wait(3)
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    database.restore(backup)
    site.wait(3)
    sell(database, 1)
    site.wait(3)
    site.time.may_step = lambda task: True


@pytest.mark.parametrize("direction", ["in", "both"])
def test_an_update_does_not_spread_a_value_that_is_older_than_the_change_log(site, direction):
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100)")
    site.start(flow("erp", direction) + flow("branch", "out" if direction == "in" else "both"))
    site.wait(3)
    backup = erp.back_up()
    rename(erp, "Light")
    site.wait(3)
    log = ChangeLog(site.store)
    log.remove(list(log.expired(site.store.clock.time(), 0)))
    update_before_comparison(site, erp, backup)
    assert previews(site.question())["erp"] == {("items:1", "name"): "Lamp", ("items:1", "quantity"): 99}
    assert rows(branch) == [("1", "Light", 100)]


@pytest.mark.parametrize(("side", "name"), [("erp", "Torch"), ("hub", "Lantern")])
def test_an_edit_from_before_a_restore_that_arrives_late_waits_for_the_answer(site, pair, side, name):
    erp, branch = pair
    rename(erp, "Light")
    site.wait(3)
    branch.go_down()
    rename(branch, "Lantern")
    restore(site, erp, erp.back_up(), "UPDATE items SET name = 'Torch' WHERE id = '1'")
    site.until(site.conflicts, 200)  # the comparison waits a while for the branch
    branch.come_up()
    site.wait(90)
    assert (rows(erp)[0][1], previews(views.conflict(site.store, site.question()["id"]))[side]["items:1", "name"]) == (
        "Torch",
        name,
    )
    site.answer(side)
    site.until(lambda: rows(erp)[0][1] == rows(branch)[0][1] == name and not site.status())


def test_an_update_does_not_spread_a_value_from_before_the_first_start(site):
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES ('1', 'Candle', 100)")
    backup = erp.back_up()
    rename(erp, "Lamp")
    site.start(FLOWS, entities=ENTITIES)
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    restore(site, erp, backup)
    site.answer("erp")  # it lacks the hub's mark, and is the known database all the same
    site.wait(10)
    sell(erp, 1)
    site.wait(3)
    site.time.may_step = lambda task: True
    site.wait(10)
    assert [rows(each)[0][1] for each in (erp, branch)] == ["Candle", "Lamp"]
    assert "held" in [each["kind"] for each in site.conflicts()]
