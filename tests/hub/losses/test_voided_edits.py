"""An edit that loses to another system's deletion is in the conflict log, unless that system had got it."""

import pytest

from crdtsync.hub.operations import actions, views
from tests.hub.losses.site import execute, flow, rows

EDIT, DELETION = "UPDATE items SET name = 'Light' WHERE id = '1'", "DELETE FROM items WHERE id = '1'"


@pytest.fixture
def pair(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 90)")
    site.start(flow("erp") + flow("branch"))
    return erp, branch


@pytest.mark.parametrize("is_read_late", [0, 1])
@pytest.mark.parametrize("is_edit_first", [True, False])
def test_an_edit_that_the_deleting_system_had_not_got_is_logged_once(site, pair, is_edit_first, is_read_late):
    pair[is_read_late].go_down()
    for database, statement in [(pair[0], DELETION), (pair[1], EDIT)][:: -1 if is_edit_first else 1]:
        execute(database, statement)
        site.wait(1)
    pair[is_read_late].come_up()
    site.until(lambda: rows(pair[0]) == rows(pair[1]) == [("2", "Desk", 90)])
    site.wait(3)
    (entry,) = views.conflict_log(site.store)
    assert (entry["key"], entry["field"], entry["winner"]) == ("1", "name", "erp")
    assert entry["reason"] == "erp has deleted the record."
    assert [(side["system"], side["value"]) for side in entry["sides"]] == [("branch", "Light"), ("erp", None)]


@pytest.mark.parametrize("deleter", [0, 1])
def test_the_deletion_of_rows_that_had_arrived_is_no_conflict(site, pair, deleter):
    execute(pair[1], EDIT)
    execute(pair[1], "INSERT INTO items VALUES ('3', 'Rug', NULL)")
    execute(pair[0], "INSERT INTO items VALUES ('4', 'Mat', 5)")
    site.wait(3)
    execute(pair[0], "UPDATE items SET price = NULL WHERE id = '4'")
    execute(pair[0], "REPLACE INTO items VALUES ('2', 'Desk', 90)")
    site.wait(3)
    execute(pair[deleter], "DELETE FROM items")
    site.until(lambda: rows(pair[0]) == rows(pair[1]) == [])
    assert not list(views.conflict_log(site.store))


def test_an_edit_that_counts_again_when_its_record_returns_leaves_the_log(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 90)")
    site.start(flow("erp") + flow("branch", "in", 'name = "reader"') + flow("branch", "out", 'name = "writer"'))
    actions.pause(site.store, "writer")
    site.wait(1)
    for database, statement in ((erp, DELETION), (branch, EDIT)):
        execute(database, statement)
        site.wait(1)
    assert [each["field"] for each in views.conflict_log(site.store)] == ["name"]
    execute(erp, "INSERT INTO items VALUES ('1', 'Light', 10)")
    site.wait(1)
    assert not list(views.conflict_log(site.store))


@pytest.mark.parametrize("loader", [0, 1])
@pytest.mark.parametrize(("name", "logged"), [("Lamp", []), ("Light", ["name"])])
def test_a_reload_that_meets_a_deletion_loses_only_the_values_that_it_has_changed(site, pair, loader, name, logged):
    """The hub reads the reload's deletion by itself, as it does if the reload fills several pages."""
    site.wait(3)
    pair[1 - loader].go_down()
    for statement in DELETION, f"INSERT INTO items VALUES ('1', '{name}', 10)":
        execute(pair[loader], statement)
        site.wait(1)
    execute(pair[1 - loader], DELETION)
    pair[1 - loader].come_up()
    site.until(lambda: rows(pair[0]) == rows(pair[1]) == [("2", "Desk", 90)])
    site.wait(3)
    assert [each["field"] for each in views.conflict_log(site.store)] == logged


def reload_before_a_delivered_deletion(site, creator, name, *, truncates):
    """Return the fields in the conflict log.  The hub tries to delete the branch's row before it reads its reload."""
    erp, branch = pair = site.database("erp"), site.database("branch")
    branch.page_rows = 1
    site.start(flow("erp") + flow("branch", "in", 'name = "reader"') + flow("branch", "out", 'name = "writer"'))
    execute(pair[creator], "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 90)")
    site.wait(3)
    actions.pause(site.store, "reader")
    site.wait(1)
    with branch.transaction() as transaction:
        if truncates:
            transaction.truncate("items")
        else:
            transaction.execute("DELETE FROM items")
        transaction.execute(f"INSERT INTO items VALUES ('1', '{name}', 10), ('2', 'Desk', 90)")
    site.wait(1)
    execute(erp, DELETION)
    site.wait(3)
    assert len(rows(branch)) == (1 if name == "Lamp" else 2)  # the deletion of a row that differs waits for the log
    actions.resume(site.store, "reader")
    site.wait(10)
    assert rows(erp) == rows(branch) == [("2", "Desk", 90)]
    return [each["field"] for each in views.conflict_log(site.store)]


@pytest.mark.parametrize("creator", [0, 1])
@pytest.mark.parametrize("truncates", [True, False])
def test_an_equal_reload_that_is_read_after_a_delivered_deletion_is_no_conflict(site, creator, truncates):
    assert reload_before_a_delivered_deletion(site, creator, "Lamp", truncates=truncates) == []


@pytest.mark.parametrize("creator", [0, 1])
def test_a_reload_that_is_read_after_a_deletion_loses_only_its_changed_value(site, creator):
    assert reload_before_a_delivered_deletion(site, creator, "Light", truncates=False) == ["name"]
