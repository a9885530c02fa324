"""After a start, deletions that a cascade may have made wait for a look at the other sites' keys, but no longer."""

import pytest

from crdtsync.hub.stages.inbound import outdated_cascades
from tests.hub.branches.chain import TABLES
from tests.hub.clock import clock
from tests.hub.helpers import until

pytestmark = pytest.mark.long

PLAIN_LINES = TABLES["lines"]


@pytest.fixture
def shops(chain, monkeypatch):
    monkeypatch.setitem(TABLES, "lines", PLAIN_LINES.replace("orders", "orders on delete cascade"))
    started = chain("leeds", "york")
    for site in started.sites:
        started.check_out(site)
    started.agree()
    return started


def cancel_own_order(shops, site):
    shops.run(site, "pragma foreign_keys = on", f"delete from orders where id like '{site}%'")


def count_lines(shops, site):
    return shops.run(site, "select count(*) from lines")[0][0]


@pytest.mark.parametrize("sites", [["office"], ["leeds"], ["office", "leeds"]], ids="+".join)
def test_the_look_of_another_node_ends_the_wait(shops, monkeypatch, sites):
    monkeypatch.setattr(outdated_cascades, "STARTING_SECONDS", 3600)
    for site in sites:
        shops.hubs[site].stop()
        cancel_own_order(shops, site)
    clock.sleep(3)
    for site in sites:
        shops.start(site)
    shops.agree()
    assert count_lines(shops, "york") == 6 - 2 * len(sites)


def test_a_reload_does_not_wait_for_an_absent_site(shops):
    shops.hubs["york"].stop()
    clock.sleep(outdated_cascades.STARTING_SECONDS)
    shops.stock += '\nfields.name = { merge = "manual" }'
    shops.hubs["office"].reload(shops.file())
    cancel_own_order(shops, "office")
    clock.sleep(outdated_cascades.STARTING_SECONDS / 2)
    assert count_lines(shops, "leeds") == 4


def test_a_branch_first_hears_that_the_office_has_given_up_the_cascade(shops):
    shops.hubs["leeds"].stop()
    shops.cluster.partition(["leeds"])
    copy = f"create table new ({PLAIN_LINES})", "insert into new select * from lines"
    shops.run("office", *copy, "drop table lines", "alter table new rename to lines")
    cancel_own_order(shops, "leeds")
    clock.sleep(5)
    shops.start("leeds")
    clock.sleep(5)
    shops.cluster.heal()
    until(lambda: any(each["kind"] == "deletions" for each in shops.conflicts()), 60)
    assert count_lines(shops, "office") == 6


def test_an_edit_that_only_looks_like_a_cascade_still_wins(chain):
    """One transaction changes a product's id from 1 to 7, and an order's number of lines likewise."""
    shops = chain("leeds")
    shops.is_watched = False
    order = shops.check_out("office", [0])
    shops.agree()
    shops.cluster.partition(["leeds"])
    shops.run("office", "update orders set lines = 5")
    clock.sleep(1)
    shops.run("leeds", "update products set id = 7 where id = 1", "update orders set lines = 7")
    clock.sleep(1)
    shops.cluster.heal()
    shops.agree()
    assert shops.run("office", "select id, lines from orders") == [(order, 7)]
