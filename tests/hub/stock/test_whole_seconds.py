"""A shop dates an order in whole seconds, so two of its states, or a state and a count, can share one."""

import time

import pytest

from tests.hub.stock.test_unexplained import stocked  # noqa: F401


@pytest.fixture
def world(request):
    """The shop has 50, and a second has just begun."""
    world = request.getfixturevalue("stocked")("correct")
    world.sleep(1.1 - time.time() % 1)
    return world


def date_in_whole_seconds(shop, id):
    for event in (shop.orders[id], shop.webhooks[-1]):
        event.time = event.version = event.time // 1
        event.data["at"] //= 1


def sell(world, shop, units):
    id = shop.sell("A", units)
    date_in_whole_seconds(shop, id)
    world.sync()
    return id


def test_a_cancellation_in_the_second_of_a_count_is_asked_about(world, shop):
    id = sell(world, shop, 2)
    world.sleep(3)
    world.erp("items", sku="A", stock=80)
    world.sleep(0.3)
    shop.cancel(id)
    date_in_whole_seconds(shop, id)
    world.sync()
    (conflict,) = world.conflicts()
    world.resolve(conflict["id"], side="later")
    assert world.level() == 82


def test_a_cancellation_in_the_second_of_its_sale_does_not_pass_a_count(world, shop):
    id = sell(world, shop, 2)
    shop.cancel(id)
    date_in_whole_seconds(shop, id)
    world.sleep(3)
    world.erp("items", sku="A", stock=80)
    world.sleep(3)
    world.sync()
    assert world.level() == 80


def test_a_payment_in_the_second_of_its_order_does_not_pass_a_count(world, shop):
    id = sell(world, shop, 0)
    paid = shop.read("orders", id)
    paid.data["lines"][0]["units"], paid.current = 2, False
    shop.webhooks.append(paid)
    world.sleep(3)
    world.erp("items", sku="A", stock=80)
    world.sleep(3)
    world.sync()
    assert world.level() == 80


def test_an_edit_that_keeps_the_date_follows_a_count(world, shop):
    id = sell(world, shop, 2)
    world.sleep(3)
    world.erp("items", sku="A", stock=80)
    world.sleep(3)
    edited = shop.read("orders", id)
    edited.data["lines"][0]["units"] = 5
    shop.webhooks.append(edited)
    world.sync()
    assert world.level() == 77


@pytest.mark.parametrize("returned", [2, 1])
def test_goods_that_return_after_a_count_which_the_hub_reads_late(world, shop, returned):
    id = sell(world, shop, 2)
    world.sleep(3)
    counted_at = time.time()
    world.sleep(3)
    shop.cancel(id)
    date_in_whole_seconds(shop, id)
    if returned == 1:  # a refund
        shop.webhooks[-1].data["lines"][0] |= {"units": 1, "returns": [{"amount": 1, "at": time.time()}]}
    world.sync()
    world.erp("items", sku="A", stock=80, event={"time": counted_at})
    assert world.level() == 80 + returned


def test_a_cancellation_is_a_movement_of_its_own(world, shop):
    store = world.store
    id = sell(world, shop, 9)
    world.sleep(3)
    shop.cancel(id)
    date_in_whole_seconds(shop, id)
    world.sync()
    entries = store.bucket.map("item:A").ledger("stock").entries
    assert sorted(entry["amount"] for entry in entries if "id" in entry) == [-9, 9]
