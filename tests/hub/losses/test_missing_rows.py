"""The hub updates a row that the database has just deleted, or moved to another key."""

import pytest

from tests.hub.losses.site import execute, flow, rows

pytestmark = pytest.mark.long

NUMBERED = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, price INTEGER)"
LOCAL_IDS = '[entities.items]\nids = "local"\n'


def start(site, extra="", entities="[entities.items]\n"):
    erp, branch = site.database("erp", NUMBERED), site.database("branch", NUMBERED)
    execute(erp, "INSERT INTO items VALUES (1, 'Lamp', 10), (5, 'Desk', 50)")
    site.start(flow("erp", extra=extra) + flow("branch", extra=extra), entities=entities)
    assert rows(branch) == rows(erp)
    return erp, branch


def update_after_unread(site, statement):
    """The branch runs a statement, which the hub does not read before it has sent it new prices."""
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    execute(site.network["branch"], statement)
    execute(site.network["erp"], "UPDATE items SET price = price + 1")
    site.wait(2)


def read_on(site):
    site.time.may_step = lambda task: True
    site.wait(3)


@pytest.mark.parametrize("extra", ["", "verify = false"])
@pytest.mark.parametrize(
    ("statement", "lamps"),
    [("UPDATE items SET id = 2 WHERE id = 1", [(12, "Lamp", 11)]), ("DELETE FROM items WHERE id = 1", [])],
    ids=["moved", "deleted"],
)
def test_the_application_finds_no_row_under_the_old_key(site, statement, lamps, extra):
    erp, branch = start(site, extra)
    update_after_unread(site, statement)
    execute(branch, "UPDATE items SET id = id + 10 WHERE name = 'Lamp'")
    read_on(site)
    assert rows(erp) == rows(branch) == [*lamps, (5, "Desk", 51)]
    assert not site.status()


@pytest.mark.parametrize(("merge", "price"), [("sum", 11), ("lww", 10)])
def test_the_update_reaches_a_row_that_is_inserted_again_as_it_was_unless_the_later_edit_wins(site, merge, price):
    erp, branch = start(
        site, entities=f'[entities.items]\nfields.name = {{}}\nfields.price = {{ merge = "{merge}" }}\n'
    )
    update_after_unread(site, "DELETE FROM items WHERE id = 1")
    execute(branch, "INSERT INTO items VALUES (1, 'Lamp', 10)")
    read_on(site)
    assert rows(erp) == rows(branch) == [(1, "Lamp", price), (5, "Desk", 51)]


def test_with_local_ids_a_deleted_row_stays_away(site):
    erp, branch = start(site, entities=LOCAL_IDS)
    update_after_unread(site, "DELETE FROM items WHERE id = 1")
    assert rows(branch) == [(5, "Desk", 51)]
    read_on(site)
    assert rows(erp) == rows(branch) == [(5, "Desk", 51)]


def update_after_unlogged_deletion(site):
    update_after_unread(site, "DELETE FROM items WHERE id = 1")
    branch = site.network["branch"]
    deletion = branch.journal[-2].transaction
    next(commit for commit in branch.lineage.log if commit.id == deletion).changes.clear()
    read_on(site)


def test_a_row_whose_deletion_was_not_logged_stays_deleted(site):
    erp, branch = start(site)
    update_after_unlogged_deletion(site)
    site.until(lambda: rows(erp) == rows(branch) == [(5, "Desk", 51)])
    site.until(lambda: not site.status())


def test_the_update_of_such_a_row_is_a_dead_letter_if_no_verification_takes_the_deletion(site):
    erp, branch = start(site, "repair = false")
    update_after_unlogged_deletion(site)
    site.until(site.letters)
    assert "neither its deletion nor" in site.letters()[0]["reason"] and rows(branch) == [(5, "Desk", 51)]
    execute(erp, "DELETE FROM items WHERE id = 1")
    site.until(lambda: not site.letters())


@pytest.mark.parametrize("entities", ["[entities.items]\n", LOCAL_IDS])
@pytest.mark.parametrize("first", ["erp", "branch"])
def test_a_later_edit_does_not_bring_a_deleted_row_back(site, first, entities):
    erp, branch = start(site, entities=entities)
    site.time.may_step = lambda task: not task.name.startswith("stream/")
    execute(erp, "UPDATE items SET name = 'Torch' WHERE id = 1")
    execute(erp, "DELETE FROM items WHERE id = 1")
    site.wait(2)
    execute(branch, "UPDATE items SET price = 11 WHERE id = 1")
    site.time.may_step = lambda task: not task.name.startswith("stream/") or task.name.startswith(f"stream/{first}")
    site.wait(2)
    read_on(site)
    assert rows(erp) == rows(branch) == [(5, "Desk", 50)]
