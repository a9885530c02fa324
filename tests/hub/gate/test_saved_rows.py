"""Which rows the gate saves before a write destroys them."""

import pytest

from crdtsync.hub.operations import history
from crdtsync.hub.operations.selection import Selection
from tests.hub.clock import clock
from tests.hub.gate.site import insert, items
from tests.hub.gate.test_deletions import KINDS, TWO_WAY
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import has


def saved(site):
    changes = history.history(site.store, Selection(system="shop"))["changes"]
    return [(each["key"], each["cause"]) for each in changes if each["kind"] == "overwritten"]


@pytest.mark.parametrize(
    ("own_name", "edit", "is_saved"),
    [
        ("'Own'", "", True),
        ("'Own'", "kind = 2", True),
        ("'Lamp'", "kind = 2", False),
        ("NULL", "", False),
    ],
)
def test_a_joining_row_is_saved_if_it_loses_a_value_that_nobody_has_edited(site, own_name, edit, is_saved):
    site = site()
    site.erp.run("INSERT INTO item VALUES (1, 'Lamp', 1)")
    site.shop.run(f"INSERT INTO item VALUES (1, {own_name}, 1)")
    site.entity = "ask_above = false"
    site.start(directions=TWO_WAY)
    clock.stall("scan/shop")  # so that one write carries both the first values and the edit
    settle(site.running)
    if edit:
        site.erp.run(f"UPDATE item SET {edit}")
        settle(site.running)
    clock.stall()
    site.await_equal()
    assert items(site.shop) == [(1, "Lamp", 2 if edit else 1)]
    assert saved(site) == [("1", "first copy")] * is_saved


def test_a_row_is_saved_although_a_person_has_allowed_its_overwriting(site):
    site = site()
    insert(site.erp, [1]), insert(site.shop, [1], "Own")
    site.start(shop='existing = "ask"')
    site.decide("existing", "hub")
    site.await_equal()
    assert saved(site) == [("1", "first copy")]


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_row_that_the_target_has_added_under_a_new_records_key_is_saved(site, is_edited):
    site = site().filled(1, shop='existing = "overwrite"')
    clock.stall(*(name for name in site.running.workers() if name.startswith("out/")))
    insert(site.shop, [2], "Own"), insert(site.erp, [2])
    settle(site.running)
    if is_edited:
        site.erp.run("UPDATE item SET name = 'Edited' WHERE id = 2")
        settle(site.running)
    clock.stall()
    site.await_equal()
    assert saved(site) == [("2", "first copy")]


def test_an_edit_that_was_made_in_a_one_way_copy_is_saved_when_the_flow_becomes_two_way(site):
    site = site().filled(1)
    site.erp.run("UPDATE item SET name = 'Edited', kind = 2")
    site.await_equal()
    site.stop()
    site.shop.run("UPDATE item SET name = 'Own'")
    site.start(directions=TWO_WAY)
    site.await_equal()
    assert (items(site.shop), saved(site)) == ([(1, "Edited", 2)], [("1", "first copy")])


@pytest.mark.parametrize("keys", ['where = "kind < `5`"', "backfill = false"])
@pytest.mark.parametrize("target", KINDS)
def test_a_row_that_a_two_way_flow_has_never_read_is_saved(site, target, keys):
    site = site(target=target)
    site.shop.run("INSERT INTO item VALUES (1, 'Own', 9), (2, 'Lamp 2', 2)")
    insert(site.erp, [1, 2, 3])
    site.entity = 'key_clash = "merge"'
    site.start(shop=keys, directions=TWO_WAY)
    site.await_equal()
    assert saved(site) == [("1", "first copy")]


def test_a_new_key_of_a_record_does_not_move_a_row_that_the_target_keeps_as_its_own(site):
    site = site()
    insert(site.erp, [1]), insert(site.shop, [1], "Own")
    site.start(shop='existing = "ask"')
    site.decide("existing", "shop")
    site.await_healthy()
    site.erp.run("UPDATE item SET id = 2")
    has(site.shop, "SELECT id, name FROM item ORDER BY id", [(1, "Own 1"), (2, "Lamp 1")])
