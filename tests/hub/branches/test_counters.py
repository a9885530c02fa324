"""The office sees only the last of a branch's edits, and a branch may miss a change of the file."""

import pytest

from crdtsync.hub.stages.merge.lost_updates import COUNTS
from tests.hub.branches.chain import COUNTER, OPENING
from tests.hub.clock import clock
from tests.hub.helpers import until

pytestmark = pytest.mark.long


def sell(shops, *sites):
    for site in sites:
        shops.check_out(site)
        clock.sleep(0.5)


def test_the_answer_gives_back_what_was_lost_also_at_a_branch_that_hears_of_it_late(chain):
    shops = chain("leeds", "york", stock="")
    sell(shops, "york", "leeds")
    shops.cluster.partition(["leeds"], ["york"])
    sell(shops, "leeds", "office", "leeds", "york", "leeds")
    shops.cluster.heal()
    shops.cluster.partition(["york"])
    shops.answer("yes")
    sell(shops, *shops.sites * 3)
    shops.cluster.heal()
    sell(shops, *shops.sites * 3)
    shops.assert_right()


@pytest.mark.parametrize("order", [("office", "leeds"), ("leeds", "office")], ids="-".join)
@pytest.mark.parametrize(("before", "after"), [("", COUNTER), (COUNTER, 'fields.stock = "lww"')], ids=["to", "from"])
def test_the_nodes_switch_a_counter_one_after_the_other(chain, order, before, after):
    shops = chain("leeds", stock=before)
    sell(shops, "office", "leeds")
    shops.stock = after
    for site in order:
        shops.hubs[site].reload(shops.file())
        shops.assert_right()
        sell(shops, "leeds", "office", "leeds")
    shops.assert_right()


@pytest.mark.parametrize("sales", ["office york york", "york york office office", "york office", "office york leeds"])
def test_updates_that_were_lost_while_both_sides_merged_are_given_back(chain, sales):
    shops = chain("leeds", "york", stock="", is_mesh=True)
    for _ in range(2):
        shops.cluster.partition(["office"])
        until(lambda: shops.hubs["leeds"].pipeline.merging, 120)
        sell(shops, *sales.split())
        shops.cluster.heal()
        shops.agree()
    assert ["amounts are unknown" in each["cause"] for each in shops.conflicts()] == [False]
    shops.answer("yes")
    shops.assert_right()


@pytest.mark.parametrize("is_office_last", [False, True], ids=["the office first", "the office last"])
def test_amounts_that_the_branches_have_lost_among_themselves_are_given_back_once(chain, is_office_last):
    shops = chain("leeds", "york", stock="", is_mesh=True)

    def sell_at_once():
        for site in "leeds", "york", "york":
            shops.check_out(site)
        clock.sleep(2)

    sell_at_once()
    for with_office in True, False, True:
        shops.cluster.partition(["office"])
        until(lambda: shops.hubs["leeds"].pipeline.merging, 120)
        sell(shops, *["office"] * (with_office and not is_office_last))
        sell_at_once()
        sell(shops, *["office"] * (with_office and is_office_last))
        shops.cluster.heal()
        shops.agree()
    assert ["amounts are unknown" in each["cause"] for each in shops.conflicts()] == [False]
    shops.answer("yes")
    shops.assert_right()


@pytest.mark.parametrize("values", [[0.1 + 0.2], [1e30, 0.7, 0.1]], ids=["one edit", "several"])
def test_the_rounding_of_a_float_is_no_lost_update(chain, values):
    shops = chain("leeds", stock="")
    shops.run("office", "update products set stock = 725125734.0126953")
    shops.agree()
    shops.run("leeds", *(f"update products set stock = {value}" for value in values))
    shops.agree()
    assert (shops.stock_at("office"), shops.conflicts()) == (values[-1], [])


def test_a_second_offline_edit_does_not_hide_the_conflict_of_the_first(chain):
    shops = chain("leeds")
    shops.cluster.partition(["leeds"])
    for site, name in ("office", "Green tea"), ("leeds", "Cofee"), ("leeds", "Coffee"):
        shops.run(site, f"update products set name = '{name}' where id = 0")
        clock.sleep(1)
    shops.cluster.heal()
    shops.assert_right()
    assert shops.hubs["office"].pipeline.state.rows.get(COUNTS + "products") == {"name": 1}


def test_a_row_that_a_branch_has_deleted_and_inserted_again_starts_from_its_new_number(chain):
    shops = chain("leeds")
    shops.is_watched = False
    shops.cluster.partition(["leeds"])
    for statement in "delete from products where id = 0", "insert into products values (0, 50, 'Coffee')":
        shops.run("leeds", statement)
        clock.sleep(1)
    shops.cluster.heal()
    shops.agree()
    sell(shops, "office", "leeds")
    shops.agree()
    assert [shops.stock_at("office", product) for product in (0, 1)] == [48, OPENING - 2]


@pytest.mark.parametrize("stock", [50, OPENING - 7], ids=["changed", "unchanged"])
@pytest.mark.parametrize("heard_last", ["leeds", "york"])
def test_a_row_that_one_branch_inserts_again_keeps_its_counter_against_anothers_deletion(chain, heard_last, stock):
    shops = chain("leeds", "york")
    shops.is_watched = False  # the stock changes without orders
    for site, sold in ("office", 1), ("leeds", 2), ("york", 4):
        shops.run(site, f"update products set stock = stock - {sold} where id = 0")
    shops.agree()
    shops.cluster.partition(["leeds"], ["york"])
    shops.run("york", "delete from products where id = 0")
    clock.sleep(1)
    shops.run("leeds", "delete from products where id = 0", f"insert into products values (0, {stock}, 'Chai')")
    clock.sleep(1)
    shops.cluster.heal()
    shops.cluster.partition([heard_last])
    clock.sleep(5)
    shops.cluster.heal()
    shops.agree()
    assert shops.stock_at("york") == stock
    for site in shops.sites:
        shops.run(site, "update products set stock = stock - 1 where id = 0")
    shops.agree()
    assert shops.stock_at("york") == stock - 3
