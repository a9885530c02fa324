"""From `hub init` to the buyer's email, with the unedited file and the statements of docs/guide/hub-orders.md."""

import re
from decimal import Decimal

import pytest

from crdtsync.hub.runtime.plan import plan
from tests.hub.orders.cycle import Erp, letters
from tests.hub.shop_setup.site import GUIDE
from tests.system.integration.waiting import eventually

PUBLISH, RECEIVE, SHIP = (text.split(";")[:-1] for text in re.findall(r"```sql\n(.*?)```", GUIDE, re.DOTALL))
TOTALS = {"woo": Decimal("66.42"), "shopify": Decimal("72.02")}  # 61.00 and the tax
SITES = [
    pytest.param(f"{shop}-{database}", marks=() if database == "sqlite" else pytest.mark.long)
    for database in ("sqlite", "postgres", "mariadb")
    for shop in ("woo", "shopify")
]


def order_with_coupon_and_fee(site, quantities):
    """Ten per cent off, a fee of 3.00, shipping of 4.90, and tax."""
    shop = site.shop
    buyer = shop.add_customer("ann@example.com", "Ann", "Lee")
    if site.name == "woo":
        shop.add_coupon("spring10", percent=10)
        shop.add_tax_rate("8.875")
        shop.set_shipping("4.90")
        shop.add_gateway("example_card", "Card")
        fees = {"Gift wrapping": "3.00"}
        shop.sell(quantities, buyer, coupons=["spring10"], fees=fees, payment="example_card")
    else:
        shop.add_discount("spring10", percent=10)
        shop.sell(quantities, customer=buyer, codes=["spring10"], fee="3.00", shipping="4.90", tax_rate="0.19")


def amounts(site, query):
    return [Decimal(str(value)) for value in site(query)[0]]


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("site", SITES, indirect=True)
def test_a_t_shirt_is_published_ordered_and_shipped(site, hub):
    shop = site.shop
    shop.add_product("MUG", "Mug", "8.50", 7)
    site.db("CREATE TABLE customers (name VARCHAR(20))")
    site.db("INSERT INTO customers VALUES ('my own')")
    site.init()
    before = shop.products()
    running = site.start(hub)
    eventually(lambda: site("SELECT sku, title, stock FROM products"), [("MUG", "Mug", 7)])

    Erp.commit(site, *PUBLISH)
    sizes = {"TEE-S": {"Size": "S"}, "TEE-M": {"Size": "M"}}
    tee = {"title": "T-shirt", "status": "published", "images": ["https://img.example/tee.jpg"], "variations": sizes}
    eventually(lambda: {key: shop.catalogue().get("TEE", {}).get(key) for key in tee}, tee)
    eventually(lambda: [shop.products()[sku]["stock"] for sku in sizes], [10, 10])
    site.await_next_second()

    order_with_coupon_and_fee(site, {"TEE-S": 2, "TEE-M": 1})
    eventually(lambda: site("SELECT shop, status FROM orders"), [(site.name, "open")])
    (goods,), (fees,) = (
        amounts(site, "SELECT sum(total) FROM order_lines"),
        amounts(site, "SELECT amount FROM order_fees"),
    )
    subtotal, discount, shipping, tax, total = amounts(
        site, "SELECT subtotal, discount, shipping, tax, total FROM orders"
    )
    assert (subtotal, discount, fees, shipping) == (59, Decimal("5.90"), 3, Decimal("4.90"))
    assert round(goods, 2) + fees + shipping + tax == total == TOTALS[site.name]
    assert site("SELECT code FROM order_discounts") == [("spring10",)]
    assert site("SELECT email FROM shop_customers c JOIN orders ON customer_id = c.id") == [("ann@example.com",)]
    eventually(lambda: site("SELECT stock FROM products WHERE parent = 'TEE' ORDER BY 1"), [(8,), (9,)])
    assert shop.emails() == []

    running.stop()
    Erp.commit(site, *SHIP[1:-1])
    planned = plan(running.config, running.node)
    assert planned["emails"] == {site.name: {"shipment": 1}}, planned
    running = hub(running.config)
    eventually(lambda: site("SELECT status FROM orders"), [("shipped",)])
    assert [(each["tracking_number"], each["lines"]) for each in shop.shipments()] == [
        ("JJD0001", {"TEE-S": 2, "TEE-M": 1})
    ]
    assert [(each["to"], "JJD0001" in each["text"]) for each in shop.emails()] == [("ann@example.com", True)]
    assert (shop.money_moved, shop.products()["MUG"], letters(running)) == (0, before["MUG"], [])
    assert site("SELECT * FROM customers") == [("my own",)]
