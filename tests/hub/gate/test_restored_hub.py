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


def test_an_old_value_in_a_later_update_of_the_row_reverts_no_edit(site, tmp_path):
    site = site("postgres", "sqlite")
    copy_a_filled_hub(site, tmp_path)
    with running(site, tmp_path / "node"):
        site.erp.run("UPDATE item SET kind = 10 WHERE id = 1")
        site.await_equal()
        site.verify()
    site.shop.run("DELETE FROM crdtsync_shop_changes")  # as the hub does in time
    site.erp.run("UPDATE item SET kind = 20 WHERE id = 1")
    site.shop.run("UPDATE item SET name = 'Renamed' WHERE id = 1")
    with running(site, tmp_path / "older"):
        has(site.erp, "SELECT name FROM item WHERE id = 1", [("Renamed",)])
        site.verify()
        (conflict,) = views.conflict_log(site.store, status="open")
        assert (conflict["field"], status(site.store)["state"]) == ("kind", "degraded")
        assert (items(site.erp)[0][2], items(site.shop)[0][2]) == (20, 10)
        actions.resolve(site.store, conflict["id"], side="erp", by="test", reason="Checked.")
        has(site.shop, "SELECT * FROM item WHERE id = 1", [(1, "Renamed", 20)])
        site.await_equal()
