"""A site deletes a row whose values it has come by without a delivery.  No edit is lost, so none is logged."""

import pytest

from crdtsync.hub.operations import views
from tests.hub.cases.dimensions import BRANCH, OFFICE


@pytest.mark.parametrize("deleter", [OFFICE, BRANCH])
def test_a_reference_that_has_followed_its_parent_and_an_edit_that_both_have_made(business, deleter):
    business.start(
        "CREATE TABLE items (id TEXT PRIMARY KEY)",
        "CREATE TABLE parts (id TEXT PRIMARY KEY, item TEXT REFERENCES items (id) ON UPDATE CASCADE, state TEXT)",
        "INSERT INTO items VALUES ('lamp')",
        "INSERT INTO parts VALUES ('shade', 'lamp', 'new')",
    )
    business.run(OFFICE, "UPDATE items SET id = 'light'")
    business.until(lambda: business.rows("SELECT item FROM parts") == [[("light",)]] * 2)
    with business.outage():
        for site in OFFICE, BRANCH:
            business.run(site, "UPDATE parts SET state = 'broken'")
    business.run(deleter, "DELETE FROM parts")
    business.until(lambda: business.rows("SELECT * FROM parts") == [[], []])
    assert [(each["field"], each["reason"]) for each in views.conflict_log(business.hubs.store)] == []
