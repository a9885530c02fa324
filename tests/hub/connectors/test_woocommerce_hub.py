"""WooCommerce through a running hub."""

import time
from decimal import Decimal
from types import SimpleNamespace

import pytest

from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.test_woocommerce import CUSTOMERS, ORDERS, PRODUCTS, hub_file, table
from tests.hub.contract import SECONDS, SinkContract, SourceContract
from tests.system.integration.waiting import until

POLLING = {"poll_interval": 0.2, "overlap": 2}
ITEMS = """
[systems.woo]
{}
[[flows]]
system = "woo"
entity = "item"
direction = "{}"
map = {{ title = "name", quantity = "stock_quantity" }}
"""


@pytest.fixture
def shop():
    with WooCommerceStandIn() as shop:
        yield shop


def attach(shop, running):
    shop.webhook_url = f"http://{running.address}/hooks/woo"
    return running


@pytest.fixture
def target(shop):
    def read():
        return {sku: (item["title"], item["stock"]) for sku, item in shop.products().items()}

    return SimpleNamespace(toml=ITEMS.format(table(shop.settings), "out"), read=read)


@pytest.fixture(params=["polling", "both"])
def origin(shop, request):
    def put(sku, title, quantity):
        if sku in shop.products():
            shop.edit(sku, title=title, stock=quantity)
        else:
            shop.add_product(sku, title, "1", quantity)

    origin = SimpleNamespace(toml=ITEMS.format(table(shop.settings | POLLING), "in"), put=put, delete=shop.delete)
    if request.param == "both":
        origin.attach = lambda running: attach(shop, running)
    return origin


class TestWooCommerce(SinkContract, SourceContract):
    pass


def test_webhooks_alone(hub, shop):
    settings = {"type": "woocommerce", "webhook_secret": shop.webhook_secret}
    node = attach(shop, hub(hub_file(settings, PRODUCTS | {"direction": "in"}, CUSTOMERS))).node
    assert shop.ping() == 200
    shop.add_product("TEA", "Tea", "4.50", 1)
    ann = shop.add_customer("ann@example.com", "Ann")
    until(lambda: node.map("product:TEA").value.get("price") == Decimal("4.50"), SECONDS)
    until(lambda: node.map(f"customer:{ann}").value.get("first_name") == "Ann", SECONDS)
    shop.delete("TEA")
    until(lambda: not list(node.keys("product:")), SECONDS)


def test_stock_and_prices_survive_faults_an_outage_and_a_restart(hub, shop):
    shop.add_product("TEA", "Tea", "4.50", 100)
    text = hub_file(shop.settings | POLLING, PRODUCTS, ORDERS)
    first = attach(shop, hub(text))
    tea = first.node.map("product:TEA")
    until(lambda: tea.value.get("stock") == 100, SECONDS)
    until(lambda: int(time.time()) > tea.ledger("stock").counted_at.timestamp(), SECONDS)  # orders have whole seconds
    shop.faults(duplicate=0.3, reorder=0.3, lose=0.3)
    orders = [shop.sell({"TEA": 2}) for _ in range(10)]
    shop.down = True
    shop.cancel(orders[0])
    shop.refund(orders[1], {"TEA": 1})
    tea.ledger("stock").post("till", -5)
    tea["title"] = "Green tea"
    first.stop()
    shop.sell({"TEA": 3})
    shop.edit("TEA", price="5")
    attach(shop, hub(text))
    shop.down = False
    expected = {"title": "Green tea", "price": 5, "stock": 75}
    until(lambda: shop.products()["TEA"] == tea.value == expected, SECONDS)
    assert not list(first.node.keys("~hub/dead/"))


def test_variations_both_ways(hub, shop):
    shop.add_product("TEE", "Shirt", "", None)
    shop.add_variation("TEE", "TEE-S", "Small", "10", 5)
    shop.add_variation("TEE", "", "Large", "10", 5)
    flow = PRODUCTS | {"where": "sku", "read_only": ["stock"]}
    node = attach(shop, hub(hub_file(shop.settings | POLLING, flow))).node
    small = node.map("product:TEE-S")
    until(lambda: small.value.get("title") == "Shirt - Small", SECONDS)
    shop.edit("TEE-S", price="11")
    until(lambda: small.value["price"] == 11, SECONDS)
    small["price"] = Decimal(12)
    until(lambda: shop.products()["TEE-S"]["price"] == 12, SECONDS)
    assert list(node.keys("product:")) == ["product:TEE-S"]
    shop.delete("TEE")
    until(lambda: not list(node.keys("product:")), SECONDS)
