"""A new SKU reaches the same product in a shop, and a shop's new SKU reaches the same row in a database."""

import json

import pytest

from crdtsync.hub.store import state
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.shopify_support import stand_in
from tests.hub.contract import SECONDS
from tests.hub.helpers import ready, rows
from tests.hub.renaming import QUICK, SQLite
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


class Shopify:
    title, start = "title", staticmethod(stand_in)

    def __init__(self, shop):
        self.shop, self.rename = shop, shop.rename

    def ids(self):
        return {variant.sku: variant.id for variant in list(self.shop._shop.variants.values())}


class WooCommerce:
    title, start = "name", WooCommerceStandIn

    def __init__(self, shop):
        self.shop = shop

    def ids(self):
        return {sku: product.id for sku, product in self.shop.shop.skus.copy().items()}

    def rename(self, sku, new_sku):
        self.shop.shop.update(self.shop.shop.skus[sku], {"sku": new_sku})


@pytest.fixture(params=[Shopify, WooCommerce])
def store(request):
    with request.param.start() as shop:
        yield request.param(shop)


@pytest.fixture
def erp(tmp_path):
    erp = SQLite("erp", tmp_path)
    erp.run("CREATE TABLE products (id text PRIMARY KEY, name text, note text)")
    erp.run("INSERT INTO products VALUES ('A', 'Lamp', 'lamp'), ('B', 'Desk', 'desk')")
    return erp


def start(hub, erp, store, direction, extra=""):
    settings = store.shop.settings | {"poll_interval": 0.2}
    text = (
        "[hub]\nlisten = '127.0.0.1:0'\n[entities.item.fields]\nname = 'lww'\n" + erp.flow("both") + "[systems.shop]\n"
    )
    text += "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    text += f"[[flows]]\nsystem = 'shop'\nentity = 'item'\ndirection = '{direction}'\n{QUICK}{extra}"
    running = ready(hub(text + f"map = {{ name = '{store.title}' }}"))
    store.shop.webhook_url = f"http://{running.address}/hooks/shop"
    until(lambda: store.ids().keys() == {"A", "B"}, SECONDS)
    return running


def titles(store):
    return {sku: product["title"] for sku, product in store.shop.products().items()}


@pytest.mark.parametrize("direction", ["both", "out"])
def test_products_swap_their_skus(hub, erp, store, direction):
    running, before = start(hub, erp, store, direction), store.ids()
    for old, new in ("AX", "BA", "XB"):
        erp.run(f"UPDATE products SET id = '{new}' WHERE id = '{old}'")
    erp.run("UPDATE products SET name = 'Red lamp' WHERE id = 'B'")
    until(lambda: titles(store) == {"A": "Desk", "B": "Red lamp"} and not rows(running, state.PLACES), SECONDS)
    assert store.ids() == {"A": before["B"], "B": before["A"]}
    assert (erp.names(), rows(running, state.DEAD_LETTERS)) == (titles(store), [])


def test_a_sku_that_another_product_has_is_a_dead_letter(hub, erp, store):
    running = start(hub, erp, store, "out")
    store.shop.add_product("C", "Own", "1", 1)
    erp.run("UPDATE products SET id = 'C' WHERE id = 'A'")
    until(lambda: rows(running, state.DEAD_LETTERS), SECONDS)
    assert titles(store) == {"A": "Lamp", "B": "Desk", "C": "Own"}


def test_a_shops_new_skus_reach_the_same_rows(hub, erp, store):
    running = start(hub, erp, store, "both")
    store.rename("B", "C")
    store.rename("A", "B")
    until(lambda: sorted(erp.run("SELECT * FROM products")) == [("B", "Lamp", "lamp"), ("C", "Desk", "desk")], SECONDS)
    assert (titles(store), rows(running, state.DEAD_LETTERS)) == (erp.names(), [])


def test_a_product_takes_the_sku_of_one_that_vanished_without_an_event(hub, erp):
    with WooCommerceStandIn() as shop:
        store = WooCommerce(shop)
        start(hub, erp, store, "both", "verify_every = 0.2\n")
        shop.shop.purge(shop.shop.skus["B"])
        store.rename("A", "B")
        until(lambda: erp.run("SELECT * FROM products") == [("B", "Lamp", "lamp")], SECONDS)
