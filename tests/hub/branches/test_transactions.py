"""A checkout arrives whole at every site, and no site waits for another."""

import random

import pytest

from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.runtime import concurrency, link_follower
from crdtsync.hub.stages.outbound.ordered import grouping
from crdtsync.hub.store.logs.boundaries import OPEN_UNMERGED
from tests.hub.branches.chain import OPENING
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.lengths import first_few


def trade(shops, dice, sites, checkouts):
    for _ in range(checkouts):
        order = shops.check_out(site := dice.choice(sites), dice.sample(range(3), 2))
        clock.sleep(dice.choice((0, 0.002, 0.02, 0.1)))
        if dice.random() < 0.3:
            shops.run(site, f"update orders set state = 'paid' where id = '{order}'")
        if dice.random() < 0.1:
            shops.run(site, f"update products set name = '{order}' where id = 0")


@pytest.mark.parametrize("seed", first_few(range(4), 1))
def test_sites_that_all_sell_the_same_products_never_show_half_a_checkout(chain, seed):
    shops = chain("leeds", "york")
    trade(shops, random.Random(seed), shops.sites, 40)
    shops.assert_right()


@pytest.mark.long
@pytest.mark.parametrize("one_way", [(), ("york",)], ids=["two-way", "one-way"])
def test_a_backlog_that_takes_several_rounds_is_passed_on_whole(chain, monkeypatch, one_way):
    monkeypatch.setattr(link_follower, "BATCH_SIZE", 5)
    monkeypatch.setattr(link_follower, "ROUND_LINKS", 5)
    monkeypatch.setattr(grouping, "BUSY_FILE_RECORDS", 5)
    shops, dice = chain("leeds", "york", one_way=one_way), random.Random(1)
    shops.cluster.partition(["leeds"])
    trade(shops, dice, ["leeds", "office"], 30)
    shops.cluster.heal()
    trade(shops, dice, ["office"], 60)
    shops.assert_right()


@pytest.mark.long
def test_a_branch_gets_whole_checkouts_while_its_own_sales_are_not_merged(chain):
    shops = chain("leeds")
    clock.stall("links/all")
    shops.check_out("leeds")
    settle(*shops.hubs.values())
    order = shops.check_out("office")
    until(lambda: shops.has("leeds", order))
    assert shops.stock_at("leeds") == OPENING - 2
    clock.stall()
    shops.assert_right()


@pytest.mark.long
def test_a_branch_that_is_inside_a_transaction_holds_up_no_other(chain):
    shops = chain("leeds", "york")
    rows = shops.hubs["leeds"].pipeline.state.rows
    rows.put(OPEN_UNMERGED + "leeds", [clock.time(), None])
    unfinished, other = shops.check_out("leeds", [0]), shops.check_out("york", [1])
    clock.sleep(2)
    assert shops.has("office", other) and not shops.has("office", unfinished)
    rows.delete(OPEN_UNMERGED + "leeds")
    shops.assert_right()


@pytest.mark.long
def test_a_branch_that_returns_after_the_logs_retention_delivers_each_sale_once(chain):
    shops, dice = chain("leeds", "york"), random.Random(2)
    shops.cluster.partition(["leeds"])
    clock.sleep(10)
    trade(shops, dice, shops.sites, 30)
    offline, order = shops.check_out("leeds"), shops.check_out("york")
    until(lambda: shops.has("office", order))
    leeds, log = shops.hubs["leeds"].pipeline, shops.hubs["office"].pipeline.change_log
    until(lambda: leeds.state.rows.get(leeds.layouts["orders"].own_link + offline))
    assert not leeds.merging
    log.remove(list(log.expired(clock.time() + 1, 0)))
    shops.hubs["leeds"].stop()
    shops.start("leeds")
    shops.cluster.heal()
    shops.assert_right()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_branches_that_reach_each_other_go_on_without_the_office(chain, monkeypatch, seed):
    monkeypatch.setattr(concurrency, "MARGIN", 0)
    monkeypatch.setattr(concurrency, "RETURN_SECONDS", 5)
    shops, dice = chain("leeds", "york", is_mesh=True), random.Random(seed)
    trade(shops, dice, shops.sites, 10)
    shops.cluster.partition(["office"])
    for _ in range(3):
        trade(shops, dice, shops.sites, 10)
        clock.sleep(7)
    order = shops.check_out("york")
    until(lambda: shops.has("leeds", order))
    shops.cluster.heal()
    trade(shops, dice, shops.sites, 100)
    shops.assert_right()
    assert [site for site, each in shops.hubs.items() if each.pipeline.merging] == ["office"]


@pytest.mark.long
@pytest.mark.parametrize("branches", [["leeds"], ["leeds", "york"]], ids=len)
def test_a_branch_with_a_port_serves_its_programs_while_it_is_cut_off(chain, branches):
    shops = chain(*branches, is_mesh=True)
    shops.cluster.partition(["leeds"])
    node, order = shops.cluster.node("leeds"), shops.check_out("leeds")
    shops.check_out("office")
    until(lambda: node.get(f"orders:{order}"), 120)
    node.map(f"orders:{order}").update({"state": "paid"})
    paid = "select id from orders where state = 'paid'"
    until(lambda: shops.run("leeds", paid))
    shops.cluster.heal()
    shops.assert_right()
    assert shops.run("office", paid) == [(order,)]
    until(lambda: [site for site, each in shops.hubs.items() if each.pipeline.merging] == ["office"])


@pytest.mark.long
@pytest.mark.parametrize("shape", ["star", "mesh", "pair"])
@pytest.mark.parametrize("seed", range(4))
def test_kills_and_outages_lose_no_sale_and_divide_no_checkout(chain, seed, shape):
    branches = ["leeds"] if shape == "pair" else ["leeds", "york"]
    shops, dice = chain(*branches, is_mesh=shape != "star"), random.Random(seed)
    for _ in range(5):
        trade(shops, dice, shops.sites, 10)
        site, is_killed = dice.choice(shops.sites), dice.random() < 0.6
        if is_killed:
            shops.cluster.kill(site)
        else:
            shops.cluster.partition([site])
        for _ in range(2):
            trade(shops, dice, shops.sites, 5)
            clock.sleep(dice.choice((0, 1, 8)))
        if is_killed:
            shops.cluster.start(site)
            shops.start(site)
        shops.cluster.heal()
        clock.sleep(dice.choice((0, 1)))
    shops.assert_right()


@pytest.mark.parametrize("stock", first_few(["", 'fields.stock = "sum"'], 1), ids=["plain", "counter"])
def test_ordinary_changes_expand_no_record_at_any_site(chain, monkeypatch, stock):
    shops, expanded, expand = chain("leeds", "york", stock=stock), [], EntityWork.record
    monkeypatch.setattr(EntityWork, "record", lambda self, key: expanded.append(key) or expand(self, key))
    for site, other in ("office", "leeds"), ("leeds", "york"), ("york", "office"):
        order = shops.check_out(site, [0, 0, 1])
        settle(*shops.hubs.values())
        shops.run(other, f"update orders set state = 'paid' where id = '{order}'")
        settle(*shops.hubs.values())
    assert expanded == []
    shops.assert_right()
