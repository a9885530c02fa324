"""Two sites insert different rows under one key while they are apart, and one of them deletes its row again."""

import pytest

from tests.hub.clock import clock

pytestmark = pytest.mark.long


def run(shops, site, statement):
    shops.run(site, statement)
    clock.sleep(1)


def names(shops):
    return [name for (name,) in shops.run("office", "select name from products where id = 5")]


@pytest.mark.parametrize(("keeper", "deleter"), [("office", "leeds"), ("leeds", "office")])
def test_the_deletion_spares_the_other_sites_row(chain, keeper, deleter):
    shops = chain("leeds")
    for _ in range(2):  # the second time, both have had the key before
        shops.cluster.partition(["leeds"])
        for site in keeper, deleter:
            run(shops, site, f"insert into products values (5, 0, '{site}')")
        run(shops, deleter, "delete from products where id = 5")
        shops.cluster.heal()
        shops.agree()
        assert names(shops) == [keeper] and not shops.conflicts()
        run(shops, deleter, "delete from products where id = 5")
        shops.agree()
        assert names(shops) == []


@pytest.mark.parametrize("deleter", ["office", "leeds"])
def test_equal_rows_that_have_met_are_deleted_together(chain, deleter):
    shops = chain("leeds")
    shops.cluster.partition(["leeds"])
    for site in shops.sites:
        run(shops, site, "insert into products values (5, 0, 'Tea')")
    shops.cluster.heal()
    clock.sleep(10)
    run(shops, deleter, "delete from products where id = 5")
    shops.agree()
    assert names(shops) == []
