"""Where the hub cannot know what has happened to a stock, it asks a person instead of losing or doubling a sale."""

import dataclasses
import time

import pytest

from crdtsync import Ledger
from crdtsync.errors import DiskFull
from crdtsync.hub.operations import views
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.store import state
from tests.hub.stock.shop import Webshop
from tests.hub.stock.test_locations import FIELDS, MIRROR, WAREHOUSE, levels
from tests.hub.stock.test_unexplained import file, stocked  # noqa: F401
from tests.hub.stock.world import ERP, shop_flows


@pytest.fixture
def world(request, monkeypatch):
    """The shop has 50 and books what it cannot explain.  Like WooCommerce, it has no compare-and-set."""
    monkeypatch.setattr(Webshop, "overwrites_levels", True)
    world = request.getfixturevalue("stocked")("adjust")
    world.sleep(1.2 - time.time() % 1)
    return world


def sell_in_whole_seconds(shop, units):
    order = shop.orders[shop.sell("A", units)]
    order.data["at"] = shop.webhooks[-1].data["at"] = order.data["at"] // 1


def settle(world):
    for _ in range(3):
        world.wait()


@pytest.mark.parametrize("is_count_read_late", [False, True])
@pytest.mark.parametrize(("side", "level"), [("later", 78), ("hub", 80)])
def test_a_sale_in_the_second_of_a_count(world, shop, is_count_read_late, side, level):
    counted_at = time.time()
    if not is_count_read_late:
        world.erp("items", sku="A", stock=80)
    world.sleep(0.3)
    sell_in_whole_seconds(shop, 2)
    world.sync()
    if is_count_read_late:
        world.erp("items", sku="A", stock=80, event={"time": counted_at})
    world.sleep(2)
    shop.sell("A", 5)
    settle(world)
    (conflict,) = world.conflicts()
    assert "The count of 80 and movements of -2 are from one second" in conflict["cause"]
    world.resolve(conflict["id"], side=side)
    settle(world)
    assert (world.level(), shop.level("A"), world.conflicts()) == (level - 5, level - 5, [])


def test_a_sale_in_the_second_of_a_count_that_a_person_has_confirmed(world, shop):
    with world.pipeline.work() as work:
        world.pipeline.mergers["item"].overrule(work, work.record("item", "A"), "stock", 80, time.time())
    world.sleep(0.3)
    sell_in_whole_seconds(shop, 2)
    world.sync()
    (conflict,) = world.conflicts()
    world.resolve(conflict["id"], side="later")
    settle(world)
    assert (world.level(), world.conflicts()) == (78, [])


def test_the_question_outlasts_a_failure_just_after_the_sale_is_posted(world, shop, monkeypatch):
    def fail(*_, **__):
        raise DiskFull("The disk is full.")

    world.erp("items", sku="A", stock=80)
    world.sleep(0.3)
    sell_in_whole_seconds(shop, 2)
    with monkeypatch.context() as patch, pytest.raises(DiskFull):
        patch.setattr(world.pipeline.committer, "commit", fail)
        world.channels["shop"].webhooks("orders")
    settle(world)
    (conflict,) = world.conflicts()
    assert [side["value"] for side in conflict["sides"]] == [78, 80]


def test_a_sale_that_the_hub_had_before_the_count_is_part_of_it(world, shop):
    sell_in_whole_seconds(shop, 2)
    world.sync()
    world.sleep(0.3)
    world.erp("items", sku="A", stock=80, event={"time": time.time() + 0.3})
    settle(world)
    assert (world.level(), world.conflicts()) == (80, [])


def test_a_count_that_is_dated_at_the_end_of_its_second_and_a_tills_sale(world):
    """As by MariaDB, if the hub reads its log late."""
    second = time.time() // 1
    world.sleep(10)
    world.erp("items", sku="A", stock=80, event={"time": second + 0.999})
    world.node.map("item:A").ledger("stock").post("offline", -3, at=second + 0.6)
    world.merge()
    (conflict,) = world.conflicts()
    assert [side["value"] for side in conflict["sides"]] == [77, 80]
    world.sleep(1)
    world.erp("items", sku="A", stock=70)
    assert (world.level(), world.conflicts()) == (70, [])


@pytest.mark.parametrize("fraction", [0.5, 0.999])
def test_a_sale_long_after_a_count_reads_no_whole_ledger(world, shop, monkeypatch, fraction):
    world.sleep(10)
    world.erp("items", sku="A", stock=80, event={"time": time.time() // 1 - 5 + fraction})
    world.sync()
    monkeypatch.setattr(Ledger, "entries", property(lambda _: pytest.fail("It reads all entries.")))
    shop.sell("A", 2)
    world.sync()
    world.sleep(31 * 86_400)
    world.node.map("item:A").ledger("stock").post("till", -3)
    world.merge()
    world.sync()
    assert (world.level(), shop.level("A")) == (75, 75)


@pytest.mark.parametrize("is_order_first", [False, True])
def test_a_sale_that_a_write_has_erased_is_not_booked_as_a_gain(world, shop, monkeypatch, is_order_first):
    write = shop.write

    def sell_and_overwrite(item):
        monkeypatch.setattr(shop, "write", write)
        shop.sell("A", 2)
        if is_order_first:
            world.channels["shop"].webhooks("orders")
        return write(dataclasses.replace(item, known={}))

    monkeypatch.setattr(shop, "write", sell_and_overwrite)
    world.erp("receipts", sku="A", amount=10)
    world.sync()
    settle(world)
    (conflict,) = world.conflicts()
    assert (world.level(), "may have erased a sale" in conflict["cause"]) == (58, True)
    world.resolve(conflict["id"], side="hub")
    assert (world.level(), shop.level("A")) == (58, 58)


def test_an_erased_sale_is_corrected_although_a_write_of_two_fields_was_stale(start, shop, monkeypatch):
    monkeypatch.setattr(Webshop, "overwrites_levels", True)
    mapped = shop_flows("shop", 'map = { stock = "stock", title = "title" }')
    world, write = start(f'[entities.item.fields]\nstock = "ledger"\n{ERP}{mapped}'), shop.write
    world.erp("items", sku="A", title="Tea", stock=50)
    world.sync()
    settle(world)

    def sell_and_overwrite(item):
        monkeypatch.setattr(shop, "write", write)
        shop.sell("A", 2)
        return write(dataclasses.replace(item, known={}))

    monkeypatch.setattr(shop, "write", sell_and_overwrite)
    world.erp("receipts", sku="A", amount=10)
    world.deliver()
    shop.sell("A", 3)
    world.erp("receipts", sku="A", amount=7)
    world.erp("items", sku="A", title="Green tea", stock=50)
    world.deliver()
    settle(world)
    assert (world.level(), shop.level("A"), world.conflicts()) == (62, 62, [])


def test_by_default_a_cancellation_that_a_write_has_erased_is_asked_about(request, shop, monkeypatch):
    monkeypatch.setattr(Webshop, "overwrites_levels", True)
    world, write = request.getfixturevalue("stocked")("lower"), shop.write
    order = shop.sell("A", 10)
    settle(world)

    def cancel_and_overwrite(item):
        monkeypatch.setattr(shop, "write", write)
        shop.cancel(order)
        return write(dataclasses.replace(item, known={}))

    monkeypatch.setattr(shop, "write", cancel_and_overwrite)
    world.erp("receipts", sku="A", amount=3)
    world.sync()
    settle(world)
    (conflict,) = world.conflicts()
    assert (world.level(), shop.level("A")) == (53, 43)
    world.resolve(conflict["id"], side="hub")
    assert (world.level(), shop.level("A")) == (53, 53)


def test_a_restock_beside_a_sale_that_met_no_write_is_booked(world, shop):
    shop.sell("A", 2)
    shop.move("A", 2)
    settle(world)
    assert (world.level(), world.conflicts()) == (50, [])


@pytest.mark.parametrize("mishap", ["failover", "restore"])
def test_a_write_that_the_hub_has_forgotten_is_not_booked(world, shop, mishap):
    shop.move("A", -3)  # by the hub, for a till's sale that its present state lacks
    world.sleep(5)
    if mishap == "failover":
        world.store.rows.put(state.HEARTBEATS + "failed", {"roles": ["shop"], "stopped": False, "time": time.time()})
    else:
        world.store.rows.put(RESTORED, time.time())
    world.restart()
    settle(world)
    (conflict,) = world.conflicts()
    world.node.map("item:A").ledger("stock").post("returned", -3)
    world.resolve(conflict["id"], side="hub")
    assert (world.level(), shop.level("A")) == (47, 47)

    shop.move("A", 10)
    settle(world)
    assert (world.level(), world.conflicts()) == (57, [])


def test_a_forgotten_write_is_not_booked_although_the_product_has_sold_since(world, shop):
    """Each order is set against the oldest difference, so the one that remains has the time of the last sale."""
    shop.move("A", -3)
    world.sleep(5)
    world.restart()
    world.sync()
    world.store.rows.put(RESTORED, time.time())
    for _ in range(3):
        world.sleep(0.4)
        shop.sell("A", 3)
        world.channels["shop"].webhooks("products")
        world.sync()
    settle(world)
    (conflict,) = world.conflicts()
    assert "which of its own writes have arrived" in conflict["cause"]
    assert world.level() == 41


def test_an_order_from_before_the_hub_that_is_moved_to_another_location(start, other):
    other.add("A", levels={"1": 12, "3": 7})
    order = other.orders.pop(other.sell("A", 2, "1"))
    other.take_webhooks("orders")
    world = start(FIELDS + WAREHOUSE + MIRROR.replace('"adjust"', '"correct"') + "backfill = false\n")
    world.sleep(5)
    world.erp("items", sku="A", a=10, b=0, c=7)
    other.move("A", 0, "1")
    other.webhooks = other.webhooks[-1:]
    world.sync()
    world.sleep(5)

    other.move("A", 2, "1")
    other.move("A", -2, "3")
    order.data["lines"][0]["location"] = "3"
    other.orders["1"] = dataclasses.replace(order, time=time.time())
    settle(world)
    conflicts = world.conflicts()
    assert ["moved to another location" in each["cause"] for each in conflicts] == [True, True]
    for conflict in conflicts:
        world.resolve(conflict["id"], side="other")
    assert (levels(world), other.products["A"].data["levels"]) == ([12, 0, 5, 17], {"1": 12, "3": 5})


def test_a_restock_after_a_failed_request_is_not_taken_for_that_request(world, shop):
    shop.lost_requests = 1
    world.erp("receipts", sku="A", amount=10)
    world.channels["shop"].deliver(["A"])
    shop.move("A", 4)
    settle(world)
    (conflict,) = world.conflicts()
    assert (shop.written, world.level()) == ([], 60)
    world.resolve(conflict["id"], value=64)
    settle(world)
    assert (shop.level("A"), world.level(), world.conflicts()) == (64, 64, [])


def test_a_given_level_is_a_count_although_a_side_has_it_and_an_order_is_unread(request, shop):
    world = request.getfixturevalue("stocked")("conflict")
    shop.move("A", 30)
    settle(world)
    shop.sell("A", 2)
    world.sleep(2)
    world.resolve(world.conflicts()[0]["id"], value=80)
    settle(world)
    assert (shop.level("A"), world.level(), world.conflicts()) == (80, 80, [])


@pytest.mark.parametrize(("side", "level"), [("shop", 47), ("hub", 50)])
def test_two_shops_share_the_question_of_a_restored_hub(start, shop, other, side, level):
    world = start(file() + shop_flows("other", "sells = { margin = 1 }"))
    world.erp("items", sku="A", stock=50)
    settle(world)
    for each in shop, other:
        each.move("A", -3)  # by the hub, for a till's sale that the restore has lost
    world.sleep(5)
    world.store.rows.put(RESTORED, time.time())
    settle(world)
    (conflict,) = world.conflicts()
    (results,) = (
        each["results"] for each in views.conflict(world.store, conflict["id"])["sides"] if each["system"] == side
    )
    assert [(each["now"], each["value"]) for each in results] == [
        ({"hub": 50, "shop": 47}, level),
        ({"other": 46}, level - 1),
    ]
    world.resolve(conflict["id"], side=side)
    settle(world)
    assert (world.level(), shop.level("A"), other.level("A"), world.conflicts()) == (level, level, level - 1, [])


def test_a_count_between_movements_of_one_second_that_add_up_to_nothing(world):
    second, ledger = time.time() // 1, world.node.map("item:A").ledger("stock")
    world.sleep(10)
    ledger.post("sale", -3, at=second + 0.2)
    ledger.post("return", 3, at=second + 0.8)
    world.erp("items", sku="A", stock=80, event={"time": second + 0.999})
    (conflict,) = world.conflicts()
    world.resolve(conflict["id"], side="later")
    assert (world.level(), world.conflicts()) == (83, [])


@pytest.mark.parametrize("is_counted", [False, True])
def test_what_ends_a_doubt_also_covers_the_part_that_has_not_been_judged(world, shop, is_counted):
    """The hub has written twice before its restore.  The product keeps selling, so its estimates lag behind."""
    shop.move("A", 3)
    first = shop.take_webhooks()
    world.sleep(2)
    if is_counted:
        world.erp("items", sku="A", stock=40)
    world.sleep(2)
    shop.move("A", 4)
    world.sleep(5)
    world.store.rows.put(RESTORED, time.time())
    shop.webhooks = first
    world.sync()
    for seconds in (40, 25, 65, 65, 65, 65):
        world.sleep(seconds)
        shop.sell("A", 1)
        world.sync()
        world.step()
    if not is_counted:
        (conflict,) = world.conflicts()
        assert conflict["sides"][0]["value"] - conflict["sides"][1]["value"] == 7
        world.resolve(conflict["id"], side="hub")
    settle(world)
    level = (40 if is_counted else 50) - 6
    assert (world.level(), shop.level("A"), world.conflicts()) == (level, level, [])
