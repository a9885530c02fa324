"""A new SKU reaches the same product in a shop, and a shop's new SKU reaches the same row in a database."""

import json
import threading
import time

import pytest

from crdtsync.hub.stages.outbound.two_way import TwoWay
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


def start(hub, erp, store, direction, extra="", poll_interval=0.2):
    settings = store.shop.settings | {"poll_interval": poll_interval}
    text = (
        "[hub]\nlisten = '127.0.0.1:0'\n[entities.item.fields]\nname = 'lww'\n" + erp.flow("both") + "[systems.shop]\n"
    )
    text += "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    text += f"[[flows]]\nsystem = 'shop'\nentity = 'item'\ndirection = '{direction}'\n{QUICK}{extra}"
    running = ready(hub(text + f"map = {{ name = '{store.title}' }}"))
    store.shop.webhook_url = f"http://{running.address}/hooks/shop"
    until(lambda: store.ids().keys() == {"A", "B"}, SECONDS)
    if direction == "both":  # until the hub knows a product's id, it takes a new SKU for a new product
        until(lambda: {"A", "B"} <= {key for keys in rows(running, state.ALIASES) for key in keys}, SECONDS)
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


@pytest.mark.parametrize("new_sku", ["B", "D"], ids=["a SKU that was just left", "a new SKU"])
def test_a_late_webhook_does_not_delete_a_product_that_was_renamed_during_its_creation(hub, erp, monkeypatch, new_sku):
    """The hub reads the new SKU before it has stored the creation's answer, so it knows the variant under both."""
    with stand_in() as shop:
        store, late, may_confirm, confirm = Shopify(shop), [], threading.Event(), TwoWay.confirm
        running = start(hub, erp, store, "both", poll_interval=600)
        store.rename("B", "C")
        until(lambda: erp.names().keys() == {"A", "C"}, SECONDS)

        def confirm_later(self, *arguments):
            assert self._flow.system != "shop" or may_confirm.wait(SECONDS)
            confirm(self, *arguments)

        second = int(time.time())
        monkeypatch.setattr(shop._shop, "now", lambda: second)
        monkeypatch.setattr(TwoWay, "confirm", confirm_later)
        with monkeypatch.context() as patch:
            patch.setattr(shop.webhooks, "send", lambda build, **_: late.append(build))
            erp.run("INSERT INTO products VALUES ('N', 'Vase', 'vase')")
            until(lambda: late and "N" in titles(store), SECONDS)
        variant = store.ids()["N"]
        store.rename("N", new_sku)
        until(lambda: new_sku in erp.names(), SECONDS)
        may_confirm.set()
        until(lambda: any("N" in keys for keys in rows(running, state.ALIASES)), SECONDS)
        for build in late:
            shop.webhooks.send(build)
        shop.webhooks.wait()
        time.sleep(1)  # for a wrong deletion to happen
        assert new_sku in erp.names()

        second += 2
        shop.edit(new_sku, title="Blue vase")
        until(lambda: erp.names() == titles(store) == {"A": "Lamp", "C": "Desk", new_sku: "Blue vase"}, SECONDS)
        assert (store.ids()[new_sku], rows(running, state.DEAD_LETTERS)) == (variant, [])


def test_a_product_takes_the_sku_of_one_that_vanished_without_an_event(hub, erp):
    with WooCommerceStandIn() as shop:
        store = WooCommerce(shop)
        start(hub, erp, store, "both", "verify_every = 0.2\n")
        shop.shop.purge(shop.shop.skus["B"])
        store.rename("A", "B")
        until(lambda: erp.run("SELECT * FROM products") == [("B", "Lamp", "lamp")], SECONDS)
