"""The rules of `movements.receipts`."""

import time

import pytest

from crdtsync.hub import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from tests.hub.stock.world import ERP, shop_flows

RECEIPTS = ERP.replace('{ field = "stock" }', '{ field = "stock", receipts = true }\ndeletes = true')
FILE = f'[entities.item.fields]\ntitle = "lww"\nstock = "ledger"\n{RECEIPTS}'


@pytest.fixture
def world(start):
    world = start(FILE)
    for sku in "AB":
        world.erp("items", sku=sku, title=sku, stock=50)
    return world


def levels(world):
    return [world.level(key=sku) for sku in "AB"]


def receive(world, sku, amount, **event):
    world.sleep(10)
    world.erp("receipts", id="r", sku=sku, amount=amount, event=event)
    world.sleep(10)


def letters(world):
    return [row for _, row in world.store.rows.items(state.DEAD_LETTERS)]


def test_a_correction_leaves_a_later_count_as_it_is(world):
    receive(world, "A", 100)
    world.erp("items", sku="A", stock=60)
    world.erp("items", sku="B", stock=51)
    for sku, amount in (("A", 10), ("A", 0), ("A", 10), ("B", 10)):
        receive(world, sku, amount)
        assert levels(world) == [60, 51]
    receive(world, "B", 10, deleted=True)
    assert (levels(world), letters(world)) == ([60, 51], [])


def test_a_receipt_from_before_the_first_start_never_moves_stock(world):
    intake = Intake(world.pipeline, "erp")
    intake.filling.add("erp.item.receipts")
    found = [Event("receipts", {"id": id, "sku": sku, "amount": 5}, version=0) for id, sku in ("rA", "xZ")]
    intake.apply(found, Origin("scan", time.time(), "erp.item.receipts", baseline=True))
    for sku, amount in (("A", 7), ("B", 7)):
        receive(world, sku, amount)
        assert levels(world) == [50, 50]
    receive(world, "B", 7, deleted=True)
    assert (levels(world), letters(world)) == ([50, 50], [])


def test_deleting_an_old_receipt_only_archives_it(world):
    receive(world, "A", 10)
    world.sleep(31 * 86_400)
    receive(world, "A", 10, deleted=True)
    assert (levels(world), letters(world)) == ([60, 50], [])


@pytest.mark.parametrize(("counted", "level"), [(False, 60), (True, 61)])
def test_a_mistyped_sku_is_booked_as_of_its_entry_once_it_is_corrected(world, counted, level):
    receive(world, "Z", 10)
    assert [letter["waits_for"] for letter in letters(world)] == ["item:Z"]
    assert "item:Z" not in world.node
    if counted:
        world.erp("items", sku="A", stock=61)
    receive(world, "A", 10)
    assert (levels(world), letters(world)) == ([level, 50], [])


def test_deleting_a_refused_receipt_ends_its_letter(world):
    receive(world, "Z", 10)
    receive(world, "Y", 10)
    assert [letter["waits_for"] for letter in letters(world)] == ["item:Y"]
    receive(world, "Y", 10, deleted=True)
    assert letters(world) == []


def test_a_product_without_a_level_takes_no_receipt(world):
    world.erp("items", sku="C", title="C", stock=None)
    receive(world, "C", 10)
    assert [("has no `stock`" in each["reason"], each["waits_for"]) for each in letters(world)] == [(True, "")]


def test_a_receipt_is_added_to_a_shops_first_level_that_was_read_after_its_entry(start, shop):
    shop.add("A", 50)
    world = start(FILE + shop_flows("shop", "opening_count = true"))
    entered = time.time()
    world.sleep(10)
    world.sync()
    assert world.level() == 50
    receive(world, "A", 10, time=entered)
    assert world.level() == 60
