"""Shopify's catalogue in a running hub, with the systems that `hub init` writes."""

import pytest

from crdtsync.hub.operations import verify
from tests.hub.orders.cycle import letters
from tests.system.integration.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", ["shopify-sqlite"], indirect=True),
]

FRONT, RED, BROKEN = (f"https://img.example/{name}.jpg" for name in ("front", "red", "broken"))
PARENT = f"""INSERT INTO parent_products (sku, title, status, categories, attributes, images)
    VALUES ('{{0}}', 'T-shirt', 'published', 'Clothing>T-shirts', 'Material:Cotton', '{FRONT}')"""
SIZES = f"""INSERT INTO products (sku, parent, options, price, images)
    VALUES ('{{0}}-S', '{{0}}', 'Size:S', 19, '{RED}'), ('{{0}}-M', '{{0}}', 'Size:M', 19, NULL)"""
TYPES = {"price": "{ type = 'decimal' }"}
MUG = "INSERT INTO products (sku, title, status, categories, images, price) VALUES ('MUG', 'Mug', 'published', {}, 8)"


def start(site, hub):
    """Returns once the hub has created its tables."""
    running = hub(site.config())
    eventually(
        lambda: site("SELECT count(*) FROM sqlite_master WHERE name IN ('products', 'parent_products')"), [(2,)], 120
    )
    return running


def whole(key):
    return {
        "title": "T-shirt",
        "status": "published",
        "categories": ["T-shirts"],
        "images": [FRONT, RED],
        "attributes": {"Material": ["Cotton"]},
        "variations": {f"{key}-S": {"Size": "S"}, f"{key}-M": {"Size": "M"}},
    }


def tables(site):
    columns = "sku, title, status, categories, attributes, images"
    return site(f"SELECT {columns} FROM parent_products") + site(f"SELECT {columns}, parent, options FROM products")


def assert_at_rest(site, running):
    """Verification finds nothing, and neither side is written to."""
    before = site.shop.writes, tables(site)
    reports = verify.verify_own(running.pipeline.state, "shopify", wait=300)
    assert {(each["state"], each["repaired"]) for each in reports} == {("verified", 0)}, reports
    assert (site.shop.writes, tables(site), letters(running)) == (*before, [])


def test_edits_go_both_ways_and_come_to_rest(site, hub):
    shop = site.shop
    shop.admin.add_collection("Sale")
    shop.admin.add_product("Sun hat", {"HAT-S": {"Size": "S"}}, 5)
    site.init()
    running = start(site, hub)
    eventually(lambda: site("SELECT sku, parent, options FROM products"), [("HAT-S", "sun-hat", "Size: S")], 120)
    site(SIZES.format("TEE"))
    site("UPDATE products SET title = 'Small' WHERE sku = 'TEE-S'")  # which a variation does not have in the shop
    site(PARENT.format("TEE"))
    eventually(lambda: shop.catalogue().get("TEE"), whole("TEE"), 120)

    shop.admin.edit("TEE-M", options={"Size": "L"}, collections=["Sale"], published=False)
    eventually(
        lambda: site("SELECT status, categories FROM parent_products WHERE sku = 'TEE'"), [("draft", "Sale")], 120
    )
    eventually(
        lambda: site("SELECT options FROM products WHERE parent = 'TEE' ORDER BY 1"), [("Size: L",), ("Size:S",)], 120
    )
    assert site("SELECT title FROM products WHERE sku = 'TEE-S'") == [("Small",)]
    site("UPDATE parent_products SET status = 'published', title = 'Tee' WHERE sku = 'TEE'")
    eventually(lambda: [shop.catalogue()["TEE"][name] for name in ("status", "title")], ["published", "Tee"], 120)

    shop.admin.rename_collection("Sale", "Bargains")  # which changes no product
    verify.verify_own(running.pipeline.state, "shopify", wait=300)
    eventually(lambda: site("SELECT categories FROM parent_products WHERE sku = 'TEE'"), [("Bargains",)], 120)
    assert_at_rest(site, running)
    assert sorted(shop.media) == [FRONT, RED]

    site("DELETE FROM parent_products WHERE sku = 'TEE'")
    eventually(lambda: (list(shop.catalogue()), site("SELECT sku FROM products")), (["sun-hat"], [("HAT-S",)]), 120)


def test_what_is_refused_stays_in_the_database_and_keeps_its_product_a_draft(site, hub):
    shop = site.shop
    shop.broken_images.add(BROKEN)
    site.init()
    running = start(site, hub)
    site(MUG.format(f"'Kitchen', '{BROKEN}'"))
    site(SIZES.format("TEE") + ", ('TEE-X', 'TEE', NULL, 19, NULL)")
    eventually(lambda: sorted(letter["key"] for letter in letters(running)), ["MUG", "TEE-X"], 120)
    site(PARENT.format("TEE"))
    eventually(lambda: shop.catalogue()["TEE"], whole("TEE") | {"status": "draft"}, 120)
    verify.verify_own(running.pipeline.state, "shopify", wait=300)
    assert shop.catalogue()["MUG"]["status"] == "draft"
    assert site("SELECT status, images FROM products WHERE sku = 'MUG'") == [("published", BROKEN)]

    site("DELETE FROM products WHERE sku = 'TEE-X'")
    site(f"UPDATE products SET images = '{FRONT}' WHERE sku = 'MUG'")
    eventually(lambda: [each["status"] for each in shop.catalogue().values()], ["published"] * 2, 120)
    eventually(lambda: letters(running), [], 120)


def test_a_hub_that_stops_halfway_finishes_the_product(site, hub, monkeypatch):
    """connectors/test_shopify_catalogue.py interrupts every mutation, without a hub."""
    shop, execute, left = site.shop, site.shop.api.execute, [0]

    def go_down_in_time(query, variables):
        left[0] -= query.startswith("mutation")
        if left[0] == 0 and query.startswith("mutation"):
            shop.lose_answers(1)
            shop.down = True
        return execute(query, variables)

    monkeypatch.setattr(shop.api, "execute", go_down_in_time)
    site.init()
    running = start(site, hub)
    for key, mutations in (("EARLY", 3), ("LATE", 11)):
        left[0] = mutations
        site(SIZES.format(key))
        site(PARENT.format(key))
        eventually(lambda: shop.down, True, 120)
        running.stop()
        shop.down = False
        running = hub(running.config)
        eventually(lambda key=key: shop.catalogue().get(key), whole(key), 120)
    assert (len(shop.catalogue()), len(shop.media)) == (2, 4)
    assert set(site("SELECT status, categories, images FROM parent_products")) == {
        ("published", "Clothing>T-shirts", FRONT)
    }
    assert set(site("SELECT options, images FROM products")) == {("Size:S", RED), ("Size:M", None)}


def test_a_one_way_flow_sends_an_image_once(site, hub):
    shop = site.shop
    site.init()
    text = site.file.read_text().partition("\n[shop]")[0]
    for table, more in (("parent_products", ()), ("products", ("parent", "options", "price"))):
        columns = ("title", "status", "categories", "attributes", "images", *more)
        site(f"CREATE TABLE {table} (sku text PRIMARY KEY, {', '.join(columns)})")
        text += f"[entities.{table}.fields]\n" + "".join(f"{name} = {TYPES.get(name, '{}')}\n" for name in columns)
        flow = f"[[flows]]\nentity = '{table}'\nresource = '{table}'\nkey = 'sku'\n"
        text += (
            f"{flow}system = 'erp'\ndirection = 'in'\n{flow}system = 'shopify'\ndirection = 'out'\ncatalogue = true\n"
        )
    site.file.write_text(text)
    running = start(site, hub)
    for statement in (PARENT.format("TEE"), SIZES.format("TEE"), MUG.format(f"'Kitchen', '{FRONT}'")):
        site(statement)
    eventually(lambda: [each["status"] for each in shop.catalogue().values()], ["published"] * 2, 120)
    running.stop()
    running = hub(running.config)
    site("UPDATE products SET price = 21")
    eventually(lambda: {each["price"] for each in shop.products().values()}, {21}, 120)
    assert_at_rest(site, running)
    assert sorted(shop.media) == [FRONT, FRONT, RED]


def test_a_variant_without_a_sku_has_one_letter_for_as_long_as_that_lasts(site, hub):
    def reasons():
        return [letter["reason"].partition(" of ")[2] for letter in letters(running)]

    shop, expected = site.shop, ["""'Pad' has no SKU. Give it one in Shopify, or set without_sku = "skip"."""]
    shop.add_product("PAD", "Pad", "3", 5)
    variant = shop.api.shop.variant("PAD")
    site.init()
    running = start(site, hub)
    eventually(lambda: site("SELECT sku FROM products"), [("PAD",)], 120)
    for sku in ("", "PAD", ""):
        site.await_next_second()
        shop.rename(variant.sku, sku)
        eventually(reasons, [] if sku else expected, 120)
        verify.verify_own(running.pipeline.state, "shopify", wait=300)
        assert reasons() == ([] if sku else expected)
    shop.delete(variant.sku)
    eventually(lambda: (reasons(), site("SELECT sku FROM products")), ([], []), 120)
