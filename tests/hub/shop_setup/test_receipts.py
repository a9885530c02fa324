"""The tables of `hub init` are enough to run a shop: goods received, sale prices and the status of a variation."""

import threading
from decimal import Decimal

import pytest

from crdtsync.hub.operations import verify
from tests.hub.orders.cycle import Erp, letters
from tests.hub.shop_setup.test_cycle import PUBLISH, RECEIVE
from tests.hub.test_upgrade_from_release import NEW, Member
from tests.system.integration.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SITES = ["woo-sqlite", "shopify-postgres"]


def publish(site):
    Erp.commit(site, *PUBLISH)
    await_level(site, 10)
    site.await_next_second()


def await_level(site, level, sku="TEE-S"):
    def levels():
        return site(f"SELECT stock FROM products WHERE sku = '{sku}'"), site.shop.products().get(sku, {}).get("stock")

    eventually(levels, ([(level,)], level))


@pytest.mark.parametrize("site", SITES, indirect=True)
def test_goods_received_lose_no_sale_and_count_once_through_a_kill(site, tmp_path, monkeypatch):
    shop, member, was_killed = site.shop, Member(tmp_path, "hub", site.file), threading.Event()
    shop.add_product("MUG", "Mug", "8.50", 7)
    site.init()
    handle = shop.handle

    def kill_before_the_answer(request):
        writes, response = shop.writes, handle(request)
        if shop.writes > writes and not was_killed.is_set():
            member.kill()
            was_killed.set()
        return response

    try:
        member.start(NEW)
        site.await_product("MUG")
        publish(site)
        shop.sell({"TEE-S": 2})  # which the hub has not polled yet
        site(RECEIVE[0])
        await_level(site, 13)

        monkeypatch.setattr(shop, "handle", kill_before_the_answer)
        site(RECEIVE[0])
        eventually(was_killed.is_set, True)
        assert shop.products()["TEE-S"]["stock"] == 18
        shop.sell({"TEE-S": 1})
        site("INSERT INTO receipts (sku, quantity) VALUES ('TEE-S', 100)")
        member.start(NEW)
        await_level(site, 117)

        site("UPDATE receipts SET quantity = 10 WHERE quantity = 100")
        site("DELETE FROM receipts WHERE id = 1")
        await_level(site, 22)
        member.run(NEW, "verify")
        member.run(NEW, "status", "--strict")
    finally:
        member.kill()


def offer(site, sku):
    """What a buyer pays, and whether the variation is on sale."""
    if site.name == "woo":
        item = site.shop.item(sku)
        return Decimal(item["price"]), item["status"] == "publish"
    variant = site.shop.api.shop.variant(sku)
    return variant.price, not variant.unpublished


@pytest.mark.parametrize("site", [*SITES, "woo-postgres", "shopify-sqlite"], indirect=True)
def test_sale_prices_and_a_variations_status_go_both_ways(site, hub):
    shop = site.shop
    shop.add_product("MUG", "Mug", "8.50", 7)
    site.init()
    site.poll_often()
    running = site.start(hub)
    publish(site)
    site("UPDATE products SET sale_price = 15.5, status = 'draft' WHERE sku = 'TEE-S'")
    eventually(lambda: offer(site, "TEE-S"), (Decimal("15.5"), False))
    if site.name == "woo":
        shop.set_sale("TEE-M", 18)
        shop.set_enabled("TEE-M", False)
    else:
        shop.edit("TEE-M", price=18)
        shop.admin.compare_at("TEE-M", 21)
        shop.admin.publish_variant("TEE-M", False)
    eventually(lambda: site("SELECT price, sale_price, status FROM products WHERE sku = 'TEE-M'"), [(21, 18, "draft")])

    site("UPDATE products SET price = 17 WHERE sku = 'TEE-M'")
    eventually(lambda: [letter["key"] for letter in letters(running)], ["TEE-M"])
    assert offer(site, "TEE-M") == (18, False)
    site("UPDATE products SET sale_price = NULL, status = 'published' WHERE parent = 'TEE'")
    eventually(lambda: [offer(site, "TEE-S"), offer(site, "TEE-M"), letters(running)], [(19, True), (17, True), []])
    reports = verify.verify_own(running.pipeline.state, site.name, wait=300)
    assert {(each["state"], each["repaired"]) for each in reports} == {("verified", 0)}, reports
