"""Which rows the gate saves before a two-way write overwrites them."""

import pytest

from crdtsync.hub.operations import history
from crdtsync.hub.operations.selection import Selection
from tests.hub.clock import clock
from tests.hub.gate.site import items
from tests.hub.gate.test_deletions import TWO_WAY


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
    site.start(directions=TWO_WAY)
    clock.stall("scan/shop")  # so that one write carries both the first values and the edit
    clock.sleep(2)
    if edit:
        site.erp.run(f"UPDATE item SET {edit}")
        clock.sleep(1)
    clock.stall()
    site.await_equal()
    assert items(site.shop) == [(1, "Lamp", 2 if edit else 1)]
    changes = history.history(site.store, Selection(system="shop"))["changes"]
    assert [each["cause"] for each in changes if each["kind"] == "overwritten"] == ["first copy"] * is_saved
