"""Applications go on writing while a flow has a wrong setting.  After its correction, no write is lost or undone."""

import pytest

from crdtsync.hub.operations.status import status
from tests.hub.gate.site import COLUMNS, insert, items
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

long = pytest.mark.long
TWO_WAY = ("both", "both")
RIGHT, TYPO = 'where = "kind >= `0`"', 'where = "knid >= `0`"'
NEW_ROWS = "SELECT id FROM item WHERE id > 20 ORDER BY id"
LEFTOVER = "have left the hub file: other."  # SQLite keeps the hub's triggers until `hub remove`


def complaints(site):
    found = status(site.store)
    return found["problems"] + found["warnings"]


def await_reads(site):
    until(lambda: not any(flow["lag"] for flow in status(site.store)["flows"]))


@pytest.mark.parametrize(
    ("kind", "right"),
    [("sqlite", ""), pytest.param("sqlite", RIGHT, marks=long), pytest.param("mariadb", "", marks=long)],
)
def test_a_row_that_the_hub_has_written_under_a_wrong_where_stays_deleted(site, kind, right):
    site = site(target=kind).filled(20, shop=right, directions=TWO_WAY)
    site.start(shop=TYPO, directions=TWO_WAY)
    site.question("deletions")
    insert(site.erp, [21, 22, 23])
    has(site.shop, NEW_ROWS, [(21,), (22,), (23,)])
    site.shop.run("DELETE FROM item WHERE id = 21")
    has(site.erp, NEW_ROWS, [(22,), (23,)])
    site.stop()
    site.shop.run("DELETE FROM item WHERE id = 22")
    site.start(shop=right, directions=TWO_WAY)
    has(site.erp, NEW_ROWS, [(23,)])
    site.await_equal()
    assert len(items(site.shop)) == 21


@long
def test_a_settled_where_hides_the_deletion_of_a_row_that_it_has_never_selected(site):
    site = site().filled(20, shop='where = "id <= `20`"', directions=TWO_WAY)
    insert(site.erp, [21])
    has(site.shop, NEW_ROWS, [(21,)])
    site.shop.run("DELETE FROM item WHERE id IN (20, 21)")
    has(site.erp, "SELECT id FROM item WHERE id > 19", [(21,)])
    has(site.shop, NEW_ROWS, [(21,)])
    site.await_equal()


@long
@pytest.mark.parametrize(
    ("kind", "directions", "system", "setting", "question"),
    [
        ("sqlite", ("in", "out"), "shop", TYPO, "removals"),
        ("sqlite", ("in", "out"), "erp", TYPO, "deletions"),
        ("sqlite", ("in", "out"), "erp", 'resource = "other"', "changed"),
        ("sqlite", TWO_WAY, "erp", 'key = "kind"', "changed"),
        ("mariadb", TWO_WAY, "erp", 'resource = "other"', "changed"),
        ("mariadb", TWO_WAY, "erp", TYPO, "deletions"),
    ],
)
def test_writes_during_a_mistake_arrive_after_its_correction(site, kind, directions, system, setting, question):
    site = site(kind)
    site.erp.run(f"CREATE TABLE other {COLUMNS}")
    insert(site.erp, range(1, 16), "Other", "other")
    other = items(site.erp, "other")
    site.filled(20, directions=directions).start(directions=directions, **{system: setting})
    site.question(question)
    insert(site.erp, [21, 22, 23])
    site.erp.run("DELETE FROM item WHERE id IN (1, 21)", "UPDATE item SET name = 'New' WHERE id IN (2, 22)")
    await_reads(site)
    site.stop()
    site.erp.run("DELETE FROM item WHERE id IN (3, 22)")
    expected = items(site.erp)
    site.start(directions=directions)
    site.erp.run("DELETE FROM item WHERE id = 4")
    del expected[1]
    has(site.shop, "SELECT * FROM item ORDER BY id", expected)
    until(lambda: not site.conflicts("open") and all(LEFTOVER in each for each in complaints(site)))
    assert (items(site.erp), items(site.erp, "other")) == (expected, other)
