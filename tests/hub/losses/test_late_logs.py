"""A log is read late, or twice, or not at all."""

import pytest

from crdtsync.hub.operations import actions, undo
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.recovery.held_rows import QUESTION
from tests.hub.losses.site import ITEMS, execute, flow, rows

THREE_NODES = 'nodes = ["a", "b", "c"]'
LAMP = "INSERT INTO items VALUES ('1', 'Lamp', 10)"


def hold(site, *tasks):
    site.time.may_step = lambda task: not task.name.startswith(tasks)


@pytest.mark.parametrize("later", ["an update", "a new row under the key"])
def test_a_missed_edit_does_not_win_against_a_later_one_that_is_still_in_its_log(site, later):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, LAMP)
    site.start(flow("erp") + flow("branch"))
    hold(site, "stream/")
    execute(branch, "UPDATE items SET name = 'Earlier'")
    branch.lose_log()
    site.wait(1)
    if later == "an update":
        execute(erp, "UPDATE items SET name = 'Later'")
    else:
        execute(erp, "DELETE FROM items")
        execute(erp, "INSERT INTO items VALUES ('1', 'Later', 10)")
    hold(site, "stream/erp")
    site.wait(5)
    hold(site)
    assert site.question()["kind"] == "manual"
    site.answer("erp")
    site.until(lambda: rows(erp) == rows(branch) == [("1", "Later", 10)])


@pytest.mark.long
def test_a_missed_edit_is_taken_although_another_log_stays_behind(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, LAMP)
    site.start(flow("erp") + flow("branch"))
    erp.go_down()
    execute(branch, "UPDATE items SET name = 'Light'")
    branch.lose_log()
    site.until(lambda: site.record("1")["name"] == "Light", 70)


def test_a_slot_that_is_ahead_shows_a_restore_although_the_mark_does_not(site):
    """Otherwise the level that the hub has written passes for a count, and supersedes the sales before it."""
    erp, flows, entities = site.database("erp"), flow("erp"), '[entities.items.fields]\nprice = "ledger"\n'
    execute(erp, LAMP)
    site.start(flows, entities=entities)
    hold(site, "identity/")  # which leaves the marks
    backup = site.cluster.backup("a")
    site.store.bucket.map("items:1").ledger("price").post("forgotten", -1)
    site.wait(3)
    assert rows(erp) == [("1", "Lamp", 9)]
    site.kill("a")
    site.cluster.restore("a", backup)
    hold(site)
    site.start(flows, entities=entities)
    assert site.question()["kind"] == "unexplained"


@pytest.mark.parametrize("deleter", ["a", "b"])
@pytest.mark.long
def test_an_undo_brings_back_a_kept_row_whose_deletion_two_nodes_have_read(site, deleter):
    """The successor b gives the deletion a later version than a, or none if it has never had the record."""
    erp, branch = site.database("erp"), site.database("branch", ITEMS.replace(")", ", note TEXT)"))
    fields = 'map = { name = "name", price = "price" }'
    execute(erp, LAMP)
    hold(site, *(["stream/", "scan/"] if deleter == "b" else []))
    site.start(flow("erp", extra=fields) + flow("branch", extra=fields), systems=THREE_NODES, nodes="abc")
    site.cluster.partition("a")
    hold(site)
    if deleter == "b":  # it has no position in the logs, so it cannot know whether the branch has deleted the row
        store = site.hubs["b"].pipeline.state
        site.until(lambda: store.rows.get(QUESTION))
        actions.resolve(store, store.rows.get(QUESTION), side="erp", by="test", reason="Checked.")
    site.until(lambda: rows(branch))
    execute(branch, "UPDATE items SET note = 'Fragile'")
    site.wait(0.5)
    if deleter == "b":
        branch.go_down()
    execute(erp, "DELETE FROM items")
    deletion = erp.journal[-1].transaction
    site.until(lambda: site.hubs["b"].roles and not site.hubs["a"].roles)
    site.wait(2)
    branch.come_up()
    site.until(lambda: not rows(branch), 60)
    with pytest.raises(Rejected, match="The node a has failed"):
        undo.plan(site.hubs["b"].pipeline.state, Selection(system="erp", transaction=deletion)).__enter__()
    site.cluster.heal()
    site.wait(5)
    with undo.plan(site.store, Selection(system="erp", transaction=deletion)) as plan:
        undo.execute(site.store, plan, by="test", wait=0)
    site.until(lambda: rows(branch) == [("1", "Lamp", 10, "Fragile")], 10)
