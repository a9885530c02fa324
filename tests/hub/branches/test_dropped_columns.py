"""A column goes before its last edit has reached a branch."""

import pytest

from tests.hub.clock import clock
from tests.hub.idleness import settle
from tests.hub.whole_databases.copying import is_in_step

pytestmark = pytest.mark.long


def test_an_undelivered_edit_of_a_dropped_column_is_no_drift(chain):
    shops = chain("leeds")
    shops.cluster.partition(["leeds"])
    shops.run("office", "update products set name = 'Coffee'")
    settle(*shops.hubs.values())
    for site in shops.sites:
        shops.run(site, "alter table products drop name")
    clock.sleep(20)
    shops.cluster.heal()
    shops.agree()
    assert is_in_step(shops.hubs["leeds"])
