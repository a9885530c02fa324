"""The orders in the tables of `hub init` can be packed, whatever staff do to the products and orders afterwards."""

import pytest

from crdtsync.hub.commerce.preset.section import DEFAULT_PARTS
from crdtsync.hub.operations import verify
from tests.hub.orders.cycle import Erp, letters
from tests.hub.shop_setup.test_cycle import PUBLISH, SHIP
from tests.hub.shop_setup.test_init import use_parts
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long

SITES = ["woo-postgres", "shopify-sqlite"]  # `test_receipts.py` has the other two pairs
OPTIONS = {"woo": ["Size: M", "Size: S | Print: Ann"], "shopify": ["M", "S | Print: Ann"]}


def sell_with_print(site):
    if site.name == "woo":
        return site.shop.sell([("TEE-S", 2, {"Print": "Ann"}), ("TEE-M", 1, {}), ("MUG", 1, {})])
    return site.shop.sell({"TEE-S": 2, "TEE-M": 1, "MUG": 1}, properties={"TEE-S": {"Print": "Ann"}})


def start_with_order(site, hub):
    site.shop.add_product("MUG", "Mug", "8.50", 7)
    site.poll_often()
    running = site.start(hub)
    Erp.commit(site, *PUBLISH)
    eventually(lambda: [site.shop.products().get(sku, {}).get("stock") for sku in ("TEE-S", "TEE-M")], [10, 10])
    site.await_next_second()
    order = sell_with_print(site)
    eventually(lambda: site("SELECT count(*) FROM order_lines"), [(3,)])
    return running, order


@pytest.mark.parametrize("site", SITES, indirect=True)
def test_lines_keep_what_was_sold_and_refunded_units_stay_behind(site, hub):
    site.init()
    running, order = start_with_order(site, hub)
    sold = list(zip(("MUG", "TEE-M", "TEE-S"), (None, *OPTIONS[site.name]), strict=True))
    assert site("SELECT sku, options FROM order_lines ORDER BY 1") == sold

    site.shop.refund(order, {"TEE-S": 1, "MUG": 1})
    site.shop.rename("MUG", "CUP")
    site("DELETE FROM products WHERE sku = 'TEE-M'")
    eventually(lambda: "TEE-M" in site.shop.products(), False)
    eventually(lambda: site("SELECT count(*) FROM refund_lines"), [(2,)])
    running.stop()
    running = hub(running.config)
    Erp.commit(site, *SHIP[1:-1])
    eventually(lambda: site("SELECT status FROM orders"), [("shipped",)])
    assert [each["lines"] for each in site.shop.shipments()] == [{"TEE-S": 1, "TEE-M": 1}]
    if site.name == "woo":
        assert "1 x T-shirt - S (Size: S, Print: Ann), 1 x T-shirt - M\n" in site.shop.emails()[0]["text"]
    verify.verify(running.pipeline.state, f"{site.name}.order.orders")
    assert (site("SELECT sku, options FROM order_lines ORDER BY 1"), letters(running)) == (sold, [])


@pytest.mark.parametrize("site", ["shopify-sqlite"], indirect=True)
def test_verification_tells_a_deleted_order_from_one_that_shopify_hides(site, hub):
    site.shop.add_product("MUG", "Mug", "8.50", 7)
    recent, old, _ = (site.shop.sell({"MUG": 1}) for _ in range(3))
    site.shop._shop.orders[old].created -= 61 * 86_400
    site.init()
    running = site.start(hub)
    eventually(lambda: site("SELECT status FROM orders"), [("open",)] * 3)
    site.shop.delete_order(recent)
    site.shop.delete_order(old)

    def after_verification():
        verify.verify(running.pipeline.state, "shopify.order.orders")
        return site("SELECT status FROM orders ORDER BY number")

    eventually(after_verification, [("cancelled",), ("open",), ("open",)])


def test_the_lines_of_release_0_4_can_gain_their_options(site, hub):
    site.init()
    use_parts(site, DEFAULT_PARTS)
    running, _ = start_with_order(site, hub)
    assert letters(running) == []
    running.stop()
    site("ALTER TABLE order_lines ADD options text")
    use_parts(site, [*DEFAULT_PARTS, "line_options"])
    site.start(hub)
    eventually(lambda: [each for (each,) in site("SELECT options FROM order_lines ORDER BY sku")][1:], OPTIONS["woo"])
