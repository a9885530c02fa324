"""A catalogue that staff have made in WooCommerce, which the ERP then changes."""

import time
from types import SimpleNamespace

import pytest

from crdtsync.hub.commerce.preset import section
from crdtsync.hub.store import state
from tests.hub.connectors.test_woocommerce import connect, webhook  # noqa: F401
from tests.hub.connectors.test_woocommerce_catalogue import TEE, shop, world  # noqa: F401
from tests.hub.connectors.woocommerce_catalogue import InProcess
from tests.hub.helpers import rows

# ruff: noqa: F811


@pytest.mark.long
def test_a_deleted_variation_leaves_the_option_that_the_others_offer_any_value_of(world, shop):
    colours = {"name": "Colour", "options": ["Red", "Blue", "Gold"], "variation": True}
    shop.add_product("TEE", "Tee", "", None, type="variable", attributes=[colours])
    shop.add_variation("TEE", "TEE-GOLD", {"Size": "S", "Colour": "Gold"}, "29", None)
    shop.add_variation("TEE", "TEE-M", {"Size": "M"}, "19", None)
    world.add_usual_tables("both").start()
    world.run("DELETE FROM products WHERE sku = 'TEE-GOLD'")
    offered = {each.name: each.options for each in shop.shop.skus["TEE"].attributes}
    assert offered == {"Colour": ["Red", "Blue", "Gold"], "Size": ["M"]}


@pytest.mark.long
def test_a_slug_in_another_script_is_a_readable_key(world, shop):
    shop.add_product("COAT", "Плащ", "", None, type="variable")
    shop.add_variation("COAT", "COAT-S", {"Size": "S"}, "50", None)
    shop.rename("COAT", "")
    world.add_usual_tables("both").start()
    assert world.rows("products", "parent") == {"COAT-S": ("плащ",)}
    world.run("INSERT INTO products (sku, parent, options) VALUES ('COAT-M', 'плащ', 'Size: M')")
    assert shop.shop.skus["COAT-M"].parent is shop.shop.skus["COAT-S"].parent


@pytest.mark.long
def test_a_row_keeps_its_category_if_that_is_the_shops_default(world, shop):
    terms = shop.shop.terms
    terms.default_category = terms.categories[shop.add_category("Clothing")]
    shop.add_product("CAP", "Cap", "5", None, categories=[{"id": terms.default_category.id}])
    world.add_usual_tables("both").start()
    world.run("INSERT INTO products (sku, title) VALUES ('MUG', 'Mug')")
    world.run("INSERT INTO products (sku, title, categories) VALUES ('HAT', 'Hat', 'clothing')")
    shop.edit("CAP", price="6")
    world.wait()
    assert world.rows("products", "categories") == {"CAP": ("Clothing",), "HAT": ("clothing",), "MUG": (None,)}
    world.assert_at_rest()


def test_a_webhook_between_trash_and_undo_deletes_nothing(shop, connect, monkeypatch):
    shop.add_product("MUG", "Mug", "8", None)
    woo, number, now = connect(), shop.shop.skus["MUG"].id, int(time.time())
    shop.shop.now = lambda: now
    monkeypatch.setattr(woo.api, "now", lambda path: now + 1)
    monkeypatch.setattr(woo.api, "clock", SimpleNamespace(time=time.time, sleep=lambda seconds: shop.restore("MUG")))
    shop.delete("MUG")
    events = woo.receive(webhook(shop, "product.deleted", {"id": number})).events
    assert [event.deleted for event in woo.complete_webhooks(events)] == [False]
    shop.delete("MUG")
    monkeypatch.setattr(woo.api, "now", lambda path: now + 60)  # too late for an Undo, so nothing waits
    assert [event.deleted for event in woo.complete_webhooks(events)] == [True]


@pytest.mark.long
def test_options_that_the_shop_drops_are_a_dead_letter(world, shop, monkeypatch):
    """Some versions cannot find a shared attribute whose slug is in another script, and report success."""
    monkeypatch.setattr(shop.shop.terms, "given_options", lambda entries, of_parent: {})
    world.add_usual_tables("both").start()
    world.run(TEE, "INSERT INTO products (sku, parent, options) VALUES ('TEE-S', 'TEE', 'Size: S')")
    assert "has not stored the option 'Size'" in world.letters()["TEE-S"]
    assert shop.catalogue()["TEE"]["status"] == "draft"
    assert world.rows("products", "options") == {"TEE-S": ("Size: S",)}


def start_as_init_does(world, settings=""):
    """`settings` are further keys of the shop's system."""
    world.text = "[shop]\nsystem = 'woo'\ndatabase = 'erp'\nparts = ['products', 'stock']\n"
    world.start(settings)


@pytest.mark.long
def test_a_product_without_a_sku_is_reported_once_or_skipped(world, shop):
    shop.add_product("TEE", "Tee", "", None)
    shop.add_variation("TEE", "", {"Size": "S"}, "19", 5)
    start_as_init_does(world)
    shop.edit("TEE", title="Shirt")
    world.wait()
    (letter,) = rows(world.running, state.DEAD_LETTERS)
    assert "'Tee - S'" in letter["reason"] and 'without_sku = "skip"' in letter["reason"]
    world.running.stop()
    start_as_init_does(world, "without_sku = 'skip'\n")
    shop.add_variation("TEE", "", {"Size": "M"}, "19", 5)
    shop.add_variation("TEE", "TEE-L", {"Size": "L"}, "19", 5)
    world.wait()
    assert world.rows("products", "stock") == {"TEE-L": (5,)} and len(rows(world.running, state.DEAD_LETTERS)) == 1


@pytest.mark.long
def test_a_first_count_makes_the_shop_manage_stock_and_a_sale_does_not(world, shop, monkeypatch):
    monkeypatch.setattr(section, "WOOCOMMERCE", f"{InProcess.__module__}:InProcess")
    shop.add_product("CARD", "Gift card", "10", None)
    start_as_init_does(world)
    world.run("INSERT INTO products (sku, title, price) VALUES ('MUG', 'Mug', 8)")
    shop.sell({"CARD": 1})
    world.run("UPDATE products SET stock = 4 WHERE sku = 'MUG'")
    world.wait(6)
    assert {sku: each["stock"] for sku, each in shop.products().items()} == {"CARD": None, "MUG": 4}
    assert world.letters() == {}
