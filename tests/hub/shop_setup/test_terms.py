"""Products are sold on the same terms everywhere, and orders have what bookkeeping needs."""

import time
from decimal import Decimal
from functools import partial

import pytest

from crdtsync.hub.commerce.preset import section
from crdtsync.hub.commerce.preset.section import USUAL_PARTS
from crdtsync.hub.operations import actions, verify, views
from crdtsync.hub.operations.status import status as hub_status
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import state
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.cli.running import call
from tests.hub.helpers import rows
from tests.hub.orders.cycle import letters
from tests.hub.shop_setup.test_init import use_parts
from tests.hub.shop_setup.test_own_tables import create, settle
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long

WEEK = 7 * 86_400
WITHOUT_TERMS = [part for part in USUAL_PARTS if part != "terms"]
TERMS = ("tax_class", "tax_status", "price", "date_on_sale_from_gmt", "date_on_sale_to_gmt", "global_unique_id")
SKUS = ("BOOK", "GIFT", "LAMP", "PART")


@pytest.fixture
def second(request, site, monkeypatch):
    """Another shop, which `add_shop` adds to the file."""
    with ShopifyStandIn() if getattr(request, "param", "") == "shopify" else WooCommerceStandIn() as shop:
        if isinstance(shop, ShopifyStandIn):
            variables = {"SHOPIFY_CLIENT_ID": shop.client_id, "SHOPIFY_CLIENT_SECRET": shop.client_secret}
        else:
            variables = {"WOO_2_KEY": shop.settings["key"], "WOO_2_KEY_SECRET": shop.settings["key_secret"]}
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield shop


def add_shop(site, shop):
    done = site.call_init(address=("shopify+" if isinstance(shop, ShopifyStandIn) else "") + shop.url)
    assert done.code == 0, done.err


def fill(shop):
    shop.add_product("BOOK", "Book", 100, 10, tax_class="reduced-rate", weight="0.5", global_unique_id="9783161484100")
    shop.add_product("GIFT", "Gift", 100, 10, tax_status="none")
    shop.add_product("LAMP", "Lamp", 100, 10)
    shop.set_sale("LAMP", 60, int(time.time()) + WEEK, int(time.time()) + 2 * WEEK)
    shop.add_product("PART", "Part", 100, 10, catalog_visibility="hidden")


def terms(shop, sku):
    item = shop.item(sku) | {"price": Decimal(shop.item(sku)["price"])}
    return [item[name] for name in (*TERMS, "catalog_visibility")]


def status(shop, sku):
    if isinstance(shop, ShopifyStandIn):
        return shop.catalogue().get(sku, {}).get("status")
    return {"publish": "published"}.get(found := shop.item(sku)["status"], found) if sku in shop.shop.skus else None


def set_status(shop, sku, is_published):
    if isinstance(shop, ShopifyStandIn):
        shop.admin.edit(sku, published=is_published)
    else:
        shop.edit(sku, status="publish" if is_published else "draft")


def read_all(running):
    for flow in running.config.flows:
        if flow.resource in ("products", "parent_products"):
            verify.verify(running.pipeline.state, flow.name)


def start_with_both(site, second, hub, parts=USUAL_PARTS):
    """The first shop has run before the second is added.  Products that are created afterwards are newer than both."""
    site.init()
    use_parts(site, parts)
    running = site.start(hub)
    eventually(lambda: site("SELECT count(*) FROM products"), [(len(site.shop.products()),)])
    running.stop()
    add_shop(site, second)
    running = site.start(hub)
    site.await_next_second()
    return running


def test_a_new_shop_gets_drafts_on_the_same_terms_and_only_staff_publish_them(site, second, hub):
    first = site.shop
    fill(first)
    first.add_product("SOON", "Soon", 5, 1, status="draft")
    second.shop.weight_unit = "lbs"
    running = start_with_both(site, second, hub)
    eventually(lambda: [status(second, sku) for sku in (*SKUS, "SOON")], ["draft"] * 5)
    assert [terms(second, sku) for sku in SKUS] == [terms(first, sku) for sku in SKUS]
    assert second.item("BOOK")["weight"] == "1.102311"

    set_status(first, "SOON", True)
    second.edit("GIFT", status="pending", price=90)
    second.edit("BOOK", price=80)
    first.add_product("NEW", "New", 5, 1, tax_class="zero-rate")
    eventually(lambda: [first.products()[sku]["price"] for sku in ("BOOK", "GIFT")], [80, 90])
    eventually(lambda: status(second, "NEW"), "published")
    read_all(running)
    assert site("SELECT DISTINCT status FROM products") == [("published",)]
    assert (status(second, "SOON"), second.item("NEW")["tax_class"]) == ("draft", "zero-rate")
    assert (first.item("BOOK")["weight"], letters(running)) == ("0.5", [])

    second.edit("BOOK", status="publish", price=70)
    eventually(lambda: first.products()["BOOK"]["price"], 70)
    set_status(second, "BOOK", False)
    eventually(lambda: status(first, "BOOK"), "draft")


@pytest.mark.parametrize("second", ["shopify"], indirect=True)
def test_shopify_gets_the_terms_that_it_has_and_publishes_on_no_others(site, second, hub):
    first, variant = site.shop, second._shop.variant
    first.add_product("OLD", "Old", 5, 1)
    running = start_with_both(site, second, hub)
    fill(first)
    eventually(
        lambda: [status(second, sku) for sku in ("OLD", *SKUS)], ["draft", "draft", "published", None, "published"]
    )
    eventually(lambda: len(letters(running)), 1)
    assert "cannot start or end a sale" in str(letters(running))
    assert (variant("BOOK").weight, variant("BOOK").barcode) == ({"value": 0.5, "unit": "KILOGRAMS"}, "9783161484100")
    assert (variant("GIFT").taxable, variant("PART").product.status) == (False, "UNLISTED")

    before = [terms(first, sku) for sku in SKUS]
    set_status(second, "BOOK", True)
    second.edit("BOOK", title="Novel")
    eventually(lambda: first.products()["BOOK"]["title"], "Novel")
    read_all(running)
    assert [terms(first, sku) for sku in SKUS] == before
    assert site("SELECT DISTINCT status FROM products") == [("published",)]

    site("UPDATE products SET sale_starts_at = NULL, sale_ends_at = NULL, visibility = NULL")
    eventually(lambda: (second.products().get("LAMP", {}).get("price"), variant("PART").product.status), (60, "ACTIVE"))
    eventually(lambda: letters(running), [])
    first.edit("GIFT", tax_status="taxable", tax_class="reduced-rate")
    eventually(lambda: "Shopify has no tax classes" in str(letters(running)), True)
    first.set_sale("PART", 50, int(time.time()) + WEEK, 0)
    eventually(lambda: "cannot start or end a sale" in str(letters(running)), True)
    assert second.products()["PART"]["price"] == 100
    first.set_sale("PART", 50, 0, 0)
    eventually(lambda: second.products()["PART"]["price"], 50)
    set_status(second, "BOOK", False)
    eventually(lambda: status(first, "BOOK"), "draft")


def questions(running):
    return {(row["key"], row["field"]): row["id"] for row in rows(running, state.OPEN_CONFLICTS)}


def test_shops_share_the_terms_for_which_the_tables_have_no_columns(site, second, hub):
    first = site.shop
    running = start_with_both(site, second, hub, WITHOUT_TERMS)
    fill(first)
    eventually(lambda: [status(second, sku) for sku in SKUS], ["published"] * 4)
    assert [terms(second, sku)[:5] for sku in SKUS] == [terms(first, sku)[:5] for sku in SKUS]
    site.await_next_second()
    first.edit("LAMP", tax_class="reduced-rate")
    second.edit("BOOK", tax_class="", catalog_visibility="hidden")
    eventually(lambda: (second.item("LAMP")["tax_class"], terms(first, "BOOK")[::6]), ("reduced-rate", ["", "hidden"]))
    running.stop()

    for column in ("tax_class", "sale_starts_at", "sale_ends_at", "visibility", "weight", "barcode"):
        site(f"ALTER TABLE products ADD {column} {'decimal(15, 4)' if column == 'weight' else 'text'}")
    site("ALTER TABLE parent_products ADD visibility text")
    use_parts(site, USUAL_PARTS)
    running = site.start(hub)
    classes = [("standard",), ("none",), ("reduced-rate",), ("standard",)]
    eventually(lambda: site("SELECT tax_class FROM products ORDER BY sku"), classes)
    eventually(lambda: [terms(second, sku) for sku in SKUS], [terms(first, sku) for sku in SKUS])
    assert (questions(running), letters(running)) == ({}, [])


@pytest.mark.parametrize("second", ["shopify"], indirect=True)
def test_shopify_asks_for_a_later_tax_class_for_which_the_tables_have_no_column(site, second, hub):
    running = start_with_both(site, second, hub, WITHOUT_TERMS)
    site.shop.add_product("BOOK", "Book", 100, 10)
    eventually(lambda: status(second, "BOOK"), "published")
    site.await_next_second()
    site.shop.edit("BOOK", tax_class="reduced-rate")
    eventually(lambda: "Shopify has no tax classes" in str(letters(running)), True)


@pytest.mark.parametrize("second", ["woo", "shopify"], indirect=True)
def test_catalogues_that_do_not_share_the_terms_are_refused(site, second, monkeypatch):
    site.init()
    use_parts(site, WITHOUT_TERMS)
    add_shop(site, second)
    monkeypatch.setattr(section, "_share_terms", lambda *_: None)  # as if a user had written the flows
    done = call("hub", "check", str(site.file))
    text = " ".join((done.out + done.err).split())
    assert done.code and "sell a product on different terms" in text and 'tax_class = "catalogue.tax_class"' in text


def test_a_person_decides_if_an_erp_and_a_shop_have_different_tax_classes_at_the_start(site, hub):
    create(site, "article (id {id}, code text UNIQUE, name text, price decimal(9, 2), stock integer, vat_rate integer)")
    goods = {"BOOK": (19, "reduced-rate"), "LAMP": (19, ""), "MAP": ("NULL", "reduced-rate"), "TEA": (7, "")}
    for sku, (rate, tax_class) in goods.items():
        site(f"INSERT INTO article (code, name, price, stock, vat_rate) VALUES ('{sku}', '{sku}', 9, 5, {rate})")
        site.shop.add_product(sku, sku, 10, 5, tax_class=tax_class)
    site.call_init()
    settle(site, {"codes.tax_class": "{ standard = 19, reduced-rate = 7 }"})
    planned = call("hub", "plan", str(site.file), "--first-start")
    assert "product: 2, such as tax_class" in planned.out
    running = site.start(hub)

    def classes():
        found = site("SELECT code, vat_rate FROM article ORDER BY 1")
        return [(rate, site.shop.item(sku)["tax_class"]) for sku, rate in found]

    eventually(lambda: set(questions(running)), {("BOOK", "tax_class"), ("TEA", "tax_class")})
    eventually(lambda: {each["price"] for each in site.shop.products().values()}, {9})
    eventually(classes, [(19, "reduced-rate"), (19, ""), (7, "reduced-rate"), (7, "")])
    for (sku, _), id in questions(running).items():
        cause = views.conflict(running.pipeline.state, id)["cause"]
        assert "erp and woo had different values when the hub first read them" in cause
        actions.resolve(running.pipeline.state, id, side="erp" if sku == "BOOK" else "woo", by="ada", reason="Checked")
    eventually(classes, [(19, ""), (19, ""), (7, "reduced-rate"), (19, "")])


def test_the_status_does_not_give_a_part_of_the_conflicts_as_their_number(site, hub):
    create(site, "article (id {id}, code text UNIQUE, name text, price decimal(9, 2), stock integer, vat_rate integer)")
    site("INSERT INTO article VALUES (1, 'BOOK', 'Book', 9, 5, 19)")
    site.shop.add_product("BOOK", "Book", 9, 8, tax_class="reduced-rate")
    site.call_init()
    settle(site, {"codes.tax_class": "{ standard = 19, reduced-rate = 7 }"})
    running = site.start(hub)
    eventually(lambda: set(questions(running)), {("BOOK", "tax_class"), ("BOOK", "stock")})
    found = hub_status(running.pipeline.state)
    titles = [each.split(".")[0] for each in found["warnings"] if "open conflicts:" in each.lower()]
    assert (found["open_conflicts"], titles) == (2, ["Other open conflicts: 1"])


def test_init_and_the_plan_name_every_shop_that_gets_drafts_at_the_first_start(site, second, hub):
    def announced(found):
        return {each["name"]: [note for note in each["notes"] if "drafts" in note] for each in found["systems"]}

    create(site, "article (id {id}, code text UNIQUE, name text, price decimal(9, 2), stock integer)")
    site("INSERT INTO article VALUES (1, 'MUG', 'Mug', 9, 5)")
    site.init()
    assert announced(site.plan()) == {"erp": [], "woo": []}
    said = " ".join(site.call_init(address=second.url).err.split())
    assert "If the hub has not run yet, that goes for woo too" in said
    notes = announced(site.plan())
    assert [[": 1, such as MUG." in note for note in each] for name, each in notes.items() if name != "erp"] == [
        [True]
    ] * 2
    running = site.start(hub)
    eventually(lambda: [status(each, "MUG") for each in (site.shop, second)], ["draft"] * 2)
    running.stop()
    site.await_next_second()
    site("INSERT INTO article VALUES (2, 'CUP', 'Cup', 9, 5)")
    later = plan(site.config(), running.node)
    assert later["totals"]["create"] == 2 and not any(announced(later).values())


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-postgres"], indirect=True)
def test_variations_have_terms_of_their_own(site, hub):
    shop, query = site.shop, "SELECT tax_class, CAST(weight AS float), barcode FROM products ORDER BY sku"
    site.init()
    site.poll_often()
    running = site.start(hub)
    eventually(lambda: site("SELECT count(*) FROM products"), [(0,)])
    site("INSERT INTO parent_products (sku, title, visibility) VALUES ('TEE', 'T-shirt', 'hidden')")
    site(
        "INSERT INTO products (sku, parent, options, price, tax_class, weight, barcode) VALUES "
        "('TEE-M', 'TEE', 'Size: M', 19, 'none', 0.25, '123'), ('TEE-S', 'TEE', 'Size: S', 19, 'none', NULL, NULL)"
    )
    if site.name == "woo":
        eventually(lambda: "TEE-M" in shop.products() and shop.item("TEE")["status"], "publish")
        assert [shop.item("TEE")[name] for name in ("tax_status", "catalog_visibility")] == ["none", "hidden"]
        assert [shop.item("TEE-M")[name] for name in ("weight", "global_unique_id")] == ["0.25", "123"]
        site("UPDATE products SET tax_class = 'reduced-rate'")
        eventually(lambda: [shop.item("TEE-S")[name] for name in TERMS[:2]], ["reduced-rate", "taxable"])
        shop.edit("TEE-S", tax_class="parent", weight="2")
        eventually(lambda: site(query), [("reduced-rate", 0.25, "123"), ("standard", 2, None)])
    else:
        eventually(lambda: status(shop, "TEE"), "published")
        large, small = shop._shop.variant("TEE-M"), shop._shop.variant("TEE-S")
        assert (large.product.status, large.taxable, large.weight["value"], large.barcode) == (
            "UNLISTED",
            False,
            0.25,
            "123",
        )
        site("UPDATE products SET price = 20")
        eventually(lambda: small.price, 20)  # so the creation is over
        with shop.lock:
            small.taxable, small.weight, small.product.status = True, {"value": 500.0, "unit": "GRAMS"}, "ACTIVE"
            shop._shop.changed(small.product, [small])
        eventually(lambda: site(query), [("none", 0.25, "123"), ("standard", 0.5, None)])
        eventually(lambda: site("SELECT status, visibility FROM parent_products"), [(None, "visible")])
    assert letters(running) == []


@pytest.mark.parametrize(
    ("column", "value", "reason"),
    [
        ("tax_class", "books", "has no tax class"),
        ("visibility", "secret", "must be one of visible"),
        ("barcode", "A-1", "only a GTIN"),
        ("weight", "-1", "number of kilograms"),
    ],
)
def test_a_product_with_a_term_that_the_shop_would_drop_is_not_created(site, hub, column, value, reason):
    site.shop.add_product("MUG", "Mug", 8, 1)
    site.init()
    running = site.start(hub)
    site.await_product("MUG")
    site(f"INSERT INTO products (sku, title, price, {column}) VALUES ('BOOK', 'Book', 10, '{value}')")
    eventually(lambda: reason in str(letters(running)), True)
    assert "BOOK" not in site.shop.products()
    site(f"UPDATE products SET {column} = NULL")
    eventually(lambda: (status(site.shop, "BOOK"), letters(running)), ("published", []))


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite"], indirect=True)
def test_an_order_has_its_methods_and_its_tax_for_each_rate(site, hub):
    shop = site.shop
    shop.add_product("MUG", "Mug", 100, 10)
    if site.name == "woo":
        shop.add_product("BOOK", "Book", 10, 10, tax_class="reduced-rate")
        shop.add_tax_rate(19)
        shop.add_tax_rate(7, tax_class="reduced-rate")
        shop.set_shipping(5)
        order = shop.sell({"MUG": 1, "BOOK": 2}, payment="cod")
        methods, taxes = ("Flat rate", "cod"), [(7, 1.4), (19, 19.95)]
        refund, refunded = partial(shop.refund, order, {"BOOK": 1}, charges=["Flat rate"]), [0.7, 0.95]
    else:
        order = shop.sell({"MUG": 2}, shipping=5, tax_rate="0.19", duty=10)
        methods, taxes = ("Standard", "shopify_payments"), [(None, 1.9), (19, 38.95)]
        refund, refunded = partial(shop.refund, order, {"MUG": 1}, shipping=True), [0, 19.95]
    site.init()
    site.start(hub)
    eventually(lambda: site("SELECT shipping_method, payment_method FROM orders"), [methods])
    query = "SELECT CAST(rate AS float), CAST(amount AS float), CAST(refunded AS float) FROM order_taxes ORDER BY 1"
    assert site(query) == [(*tax, 0) for tax in taxes]
    refund()
    eventually(lambda: site(query), [(*tax, part) for tax, part in zip(taxes, refunded, strict=True)])


@pytest.mark.parametrize("ahead", [60, WEEK])
@pytest.mark.parametrize("is_stored", [False, True], ids=["new", "stored with that date"])
def test_a_product_that_is_dated_in_the_future_keeps_syncing(site, hub, monkeypatch, ahead, is_stored):
    shop, date = site.shop, time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + ahead + 600 * is_stored))
    shop.add_product("COAT", "Coat", 100, 0, status="future", date_created_gmt=date)
    if is_stored:  # as release 0.7 has read it
        monkeypatch.setattr("crdtsync.hub.connectors.woocommerce.reader.Reader._is_postdated", lambda *_: False)
    site.init()
    site.start(hub)
    site.await_product("COAT")
    shop.edit("COAT", price=120)
    eventually(lambda: site("SELECT CAST(price AS float) FROM products"), [(120,)])
    site("UPDATE products SET price = 130, stock = 30")
    eventually(lambda: shop.products()["COAT"], {"title": "Coat", "price": 130, "stock": 30})
    assert shop.item("COAT")["status"] == "future"


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite"], indirect=True)
def test_a_person_decides_if_a_later_change_hides_when_the_shop_has_changed_a_price(site, hub):
    for sku in ("MUG", "TEA"):
        site.shop.add_product(sku, sku, 10, 5)
    site.init()
    running = site.start(hub)
    eventually(lambda: site("SELECT stock FROM products"), [(5,), (5,)])
    running.stop()
    site.await_next_second()
    site.shop.edit("MUG", price=11)
    site.await_next_second()
    site("UPDATE products SET price = 12")
    site.await_next_second()
    site.shop.edit("MUG", title="Cup")
    site.shop.edit("TEA", price=13)  # which looks just like an earlier edit and a later save
    running = site.start(hub)
    prices = "SELECT title, CAST(price AS float) FROM products ORDER BY sku"
    eventually(lambda: (site(prices), len(rows(running, state.OPEN_CONFLICTS))), ([("Cup", 12), ("TEA", 12)], 2))
