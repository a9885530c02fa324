"""The hub overwrites and deletes only rows that it wrote or adopted."""

import pytest

from crdtsync.hub.operations import actions, undo
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.stages.gate.survey import Surveyor
from tests.hub.gate.site import COLUMNS, effects, insert, items
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

long = pytest.mark.long
TARGETS = pytest.mark.parametrize(
    "target", ["sqlite", pytest.param("postgres", marks=long), pytest.param("mariadb", marks=long)]
)
ASK = 'existing = "ask"'


def name_of(database, id):
    return database.run(f"SELECT name FROM item WHERE id = {id}")[0][0]


def changes(site):
    return str([entry.change for entry in site.running.pipeline.change_log.entries("item", since=0)])


def await_name(database, id, name):
    has(database, f"SELECT name FROM item WHERE id = {id}", [(name,)])


@long
@TARGETS
@pytest.mark.parametrize("side", ["hub", "shop"])
def test_a_first_copy_asks_about_rows_that_differ_and_adopts_equal_ones(site, target, side):
    site = site(target=target)
    insert(site.erp, range(1, 11))
    insert(site.shop, [1, 2, 3, 50], "Own"), insert(site.shop, [4])
    site.start(shop=ASK)
    conflict = site.question("existing")
    assert effects(conflict) == [("item", "change", 3)]
    assert conflict["effects"][0]["examples"][0] == "1: name 'Own 1' becomes 'Lamp 1'"
    site.erp.run("DELETE FROM item WHERE id = 3", "UPDATE item SET name = 'New' WHERE id IN (2, 4)")
    await_name(site.shop, 4, "New")
    site.verify()
    assert [name_of(site.shop, id) for id in (1, 2, 3, 10, 50)] == ["Own 1", "Own 2", "Own 3", "Lamp 10", "Own 50"]
    site.decide("existing", side)
    site.await_healthy()
    site.erp.run("UPDATE item SET name = 'Last' WHERE id IN (1, 5)")
    await_name(site.shop, 5, "Last")
    assert site.verify()["shop.item"]["state"] == "verified"
    expected = ["Last", "New"] if side == "hub" else ["Own 1", "Own 2"]
    assert [name_of(site.shop, id) for id in (1, 2, 3, 50)] == [*expected, "Own 3", "Own 50"]


def test_a_first_copy_asks_although_its_flow_is_not_verified(site):
    """The record has changed since its creation, so the row could be the hub's own from an earlier attempt."""
    site = site()
    insert(site.erp, [1, 2, 3]), insert(site.shop, [1], "Own"), insert(site.shop, [2])
    site.start(shop="dry_run = true")
    until(lambda: "Lamp 1" in changes(site))
    site.erp.run("UPDATE item SET name = 'New' WHERE id = 1")
    until(lambda: "New" in changes(site))
    site.start(shop="verify = false")
    await_name(site.shop, 3, "Lamp 3")
    assert name_of(site.shop, 1) == "Own 1"
    assert effects(site.question("existing")) == [("item", "change", 1)]
    site.decide("existing", "hub")
    site.await_equal()


def test_a_flow_that_is_not_verified_and_may_overwrite_does_not_list_its_target(site, monkeypatch):
    monkeypatch.delattr(Surveyor, "_list_some")
    site = site()
    insert(site.erp, [1, 2]), insert(site.shop, [1], "Own")
    site.start(shop='verify = false\nexisting = "overwrite"')
    site.await_equal()


@long
@TARGETS
def test_a_first_copy_that_may_overwrite_does_so_and_an_undo_puts_the_rows_back(site, target):
    site = site(target=target)
    insert(site.erp, range(1, 6)), insert(site.shop, [1, 2], "Own")
    site.start(shop='existing = "overwrite"')
    site.await_equal()
    assert not site.conflicts()
    with undo.plan(site.store, Selection(system="shop", since=1)) as plan:
        undo.execute(site.store, plan, by="test")
    await_name(site.shop, 1, "Own 1")
    site.verify()
    assert [name_of(site.shop, id) for id in (1, 2, 3)] == ["Own 1", "Own 2", "Lamp 3"]


@long
@TARGETS
def test_a_row_that_the_target_has_just_added_is_not_overwritten(site, target):
    site = site(target=target).filled(3, shop=ASK)
    site.stop()
    insert(site.shop, [4], "Own"), insert(site.shop, [5]), insert(site.erp, [4, 5, 6])
    site.start(shop=ASK)
    assert effects(site.question("existing")) == [("item", "change", 1)]
    assert [name_of(site.shop, id) for id in (4, 5, 6)] == ["Own 4", "Lamp 5", "Lamp 6"]
    site.shop.run("DELETE FROM item WHERE id = 4")
    site.verify()
    site.await_equal()


@long
def test_a_new_target_keeps_its_rows_under_the_keys_of_deleted_records(site):
    site = site().filled(5)
    site.erp.run("DELETE FROM item WHERE id = 2")
    site.await_equal()
    site.shop.run(f"CREATE TABLE other {COLUMNS}")
    insert(site.shop, [2], "Own", "other")
    site.start(
        more='[[flows]]\nname = "other"\nsystem = "shop"\nentity = "item"\ndirection = "out"\nresource = "other"'
    )
    until(lambda: len(items(site.shop, "other")) == 5)
    assert site.verify()["other"]["foreign"] == 1
    assert items(site.shop, "other")[1] == (2, "Own 2", 2)


@long
def test_a_target_that_was_filled_from_a_dump_still_gets_deletions(site):
    site = site()
    insert(site.erp, range(1, 6)), insert(site.shop, range(1, 6))
    site.start(erp="backfill = false", shop='existing = "overwrite"')
    site.verify()
    actions.pause(site.store, "shop")
    site.erp.run("UPDATE item SET name = 'New' WHERE id = 2")
    until(lambda: site.running.node.map("item:2").value)
    site.erp.run("DELETE FROM item WHERE id = 2")
    until(lambda: not site.running.node.map("item:2").value)
    actions.resume(site.store, "shop")
    site.await_equal()


@long
@pytest.mark.parametrize("keys", ['resource = "other"', 'key = "kind"\nmap = { name = "name" }'])
def test_a_wrong_resource_or_key_overwrites_nothing_and_its_correction_needs_no_answer(site, keys):
    site = site().filled(4)
    site.shop.run(f"CREATE TABLE other {COLUMNS}", "CREATE UNIQUE INDEX by_kind ON item (kind)")
    site.shop.run("UPDATE item SET kind = kind + 10", "UPDATE item SET kind = 15 - kind")
    site.erp.run("UPDATE item SET kind = 5 - kind")
    insert(site.shop, range(1, 5), "Own", "other")
    site.await_equal()
    before = items(site.shop), items(site.shop, "other")
    site.start(shop=keys)
    assert effects(site.question("existing"))[0][1:] == ("change", 4)
    assert (items(site.shop), items(site.shop, "other")) == before
    site.erp.run("UPDATE item SET name = 'New' WHERE id = 1")
    site.start()
    site.await_equal()


@long
def test_swapped_directions_do_not_overwrite_the_source(site):
    site = site().filled(5)
    site.stop()
    site.erp.run("UPDATE item SET name = 'New' WHERE id < 3")
    site.start(directions=("out", "in"))
    assert effects(site.question("existing")) == [("item", "change", 2)]
    assert name_of(site.erp, 1) == "New"


@long
def test_a_row_that_is_corrected_is_adopted_and_so_are_all_once_the_flow_is_two_way(site):
    site = site()
    insert(site.erp, range(1, 4)), insert(site.shop, [1], "Own")
    site.start(shop=ASK)
    site.question("existing")
    site.shop.run("UPDATE item SET name = 'Lamp 1' WHERE id = 1")
    site.verify()
    site.await_equal()
    site.stop()
    insert(site.erp, [4]), insert(site.shop, [4], "Own")
    site.start(shop=ASK)
    site.decide("existing", "shop")
    site.await_healthy()
    site.start(directions=("both", "both"))
    site.erp.run("UPDATE item SET name = 'New' WHERE id IN (1, 4)")
    site.await_equal()


@long
def test_a_row_from_an_unconfirmed_attempt_is_the_hubs(site):
    site = site().filled(3, shop=ASK)
    actions.pause(site.store, "shop")
    insert(site.erp, [4])
    until(lambda: site.running.node.map("item:4").value)
    insert(site.shop, [4])
    site.erp.run("UPDATE item SET name = 'New' WHERE id = 4")
    until(lambda: site.running.node.map("item:4")["name"] == "New")
    actions.resume(site.store, "shop")
    site.await_equal()
    assert not site.conflicts()


def test_forget_says_that_a_targets_own_row_stays(site):
    site = site()
    insert(site.erp, [1]), insert(site.shop, [1], "Own")
    site.start(shop=ASK)
    site.question("existing")
    places = {row["flow"]: row["status"] for row in actions.forget(site.store, "item", "1")}
    assert (places["shop.item"], name_of(site.shop, 1)) == ("manual", "Own 1")


@long
def test_nothing_is_remembered_of_a_row_that_the_target_has_deleted_again(site):
    site = site().filled(3)
    claims = Claims(site.store, site.running.config.flows[1])
    insert(site.shop, [7, 8], "Own")
    site.verify()
    site.shop.run("DELETE FROM item WHERE id = 7")
    site.verify()
    assert [key for key, _ in claims.items()] == ["8"]
