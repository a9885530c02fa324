"""What the applications do between the copy of the hub's directory and its restore."""

import shutil
import time
from contextlib import contextmanager

import pytest

import crdtsync
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from tests.hub.gate.site import count, insert, items
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

pytestmark = pytest.mark.long
TWO_WAY = ("both", "both")


@contextmanager
def running(site, directory):
    with crdtsync.open(directory) as site.node:
        site.start(directions=TWO_WAY)
        yield
        site.stop()


def copy_a_filled_hub(site, tmp_path):
    with crdtsync.open(tmp_path / "node") as site.node:
        site.filled(3, directions=TWO_WAY).stop()
    shutil.copytree(tmp_path / "node", tmp_path / "older")


@pytest.mark.parametrize("deleter", ["erp", "shop"])
def test_the_deletion_of_a_row_that_the_hub_has_forgotten_is_delivered(site, tmp_path, deleter):
    site = site("postgres", "mariadb")
    copy_a_filled_hub(site, tmp_path)
    with running(site, tmp_path / "node"):
        insert(site.erp, [4, 5])
        insert(site.shop, [6, 7])
        until(lambda: count(site.erp) == count(site.shop) == 7)
        site.verify()
    time.sleep(1)  # MariaDB dates a change in whole seconds, and a restored hub has only those dates
    getattr(site, deleter).run("DELETE FROM item WHERE id IN (4, 6)")
    with running(site, tmp_path / "older"):
        for each in site.erp, site.shop:
            has(each, "SELECT id FROM item ORDER BY id", [(1,), (2,), (3,), (5,), (7,)])
        site.verify()
        site.await_equal()
        assert count(site.erp) == 5


@pytest.mark.parametrize(
    ("forgotten", "in_erp", "in_shop", "answers", "row"),
    [
        ("kind = 10", "kind = 20", "name = 'Renamed'", {"name": "shop", "kind": "erp"}, (1, "Renamed", 20)),
        (
            "name = 'Renamed'",
            "name = 'Lamp 1', kind = 20",
            "kind = 10",
            {"name": "erp", "kind": "shop"},
            (1, "Lamp 1", 10),
        ),
    ],
    ids=["the shop renames", "erp takes its renaming back"],
)
def test_an_old_value_in_a_later_update_of_the_row_reverts_no_edit(
    site, tmp_path, forgotten, in_erp, in_shop, answers, row
):
    """Neither log has old values, so both histories look the same.  They need opposite outcomes, so the hub asks."""
    site = site("postgres", "sqlite")
    copy_a_filled_hub(site, tmp_path)
    with running(site, tmp_path / "node"):
        site.erp.run(f"UPDATE item SET {forgotten} WHERE id = 1")
        site.await_equal()
        site.verify()
    site.shop.run("DELETE FROM crdtsync_shop_changes")  # as the hub does in time
    site.erp.run(f"UPDATE item SET {in_erp} WHERE id = 1")
    site.shop.run(f"UPDATE item SET {in_shop} WHERE id = 1")
    with running(site, tmp_path / "older"):
        until(lambda: len(list(views.conflict_log(site.store, status="open"))) == 2)
        site.verify()
        conflicts = list(views.conflict_log(site.store, status="open"))
        sides = {each["field"]: {side["system"]: side["value"] for side in each["sides"]} for each in conflicts}
        assert sides == {"name": {"erp": "Lamp 1", "shop": "Renamed"}, "kind": {"erp": 20, "shop": 10}}
        assert status(site.store)["state"] == "degraded"
        assert (items(site.erp)[0], items(site.shop)[0]) == ((1, "Lamp 1", 20), (1, "Renamed", 10))
        for conflict in conflicts:
            actions.resolve(site.store, conflict["id"], side=answers[conflict["field"]], by="test", reason="Checked.")
        for each in site.erp, site.shop:
            has(each, "SELECT * FROM item WHERE id = 1", [row])
        site.await_equal()
