"""The hub delivers to a row that has an unread change, and then the log with that change is lost."""

import pytest

from crdtsync.hub.operations import views
from tests.hub.losses.site import execute, flow, rows


def deliver_before_loss(site, unread, delivered, entity=""):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp") + flow("branch"), entities=f"[entities.items]\n{entity}\n")
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    execute(branch, unread)
    site.wait(1)
    execute(erp, delivered)
    site.wait(2)
    branch.lose_log()
    site.time.may_step = lambda task: True
    site.wait(10)
    return erp, branch


@pytest.mark.parametrize("key_clash", ["conflict", "merge"])
def test_an_insert_overwrites_no_row(site, key_clash):
    rug, mat = "INSERT INTO items VALUES ('2', 'Rug', 5)", "INSERT INTO items VALUES ('2', 'Mat', 6)"
    _, branch = deliver_before_loss(site, rug, mat, f'key_clash = "{key_clash}"')
    assert ("2", "Rug", 5) in rows(branch)
    logged = str([side["value"] for each in views.conflict_log(site.store) for side in each["sides"]])
    assert "Rug" in logged and "Mat" in logged


def test_a_new_key_keeps_the_edit(site):
    erp, branch = deliver_before_loss(site, "UPDATE items SET price = 11", "UPDATE items SET id = '2'")
    assert rows(erp) == rows(branch) == [("2", "Lamp", 11)]


def test_a_new_key_overwrites_no_row(site):
    _, branch = deliver_before_loss(site, "INSERT INTO items VALUES ('2', 'Rug', 5)", "UPDATE items SET id = '2'")
    assert ("2", "Rug", 5) in rows(branch) and site.letters()


def test_the_conflict_log_has_an_edit_that_loses_to_a_deletion(site):
    erp, branch = deliver_before_loss(site, "UPDATE items SET name = 'Torch'", "DELETE FROM items")
    assert rows(erp) == rows(branch) == []
    assert [side["value"] for each in views.conflict_log(site.store) for side in each["sides"]].count("Torch") == 1
