"""What the shops say about who they are, and how their products and customers are saved and put back."""

from contextlib import closing
from decimal import Decimal

import pytest

from crdtsync.hub import Write, parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.woocommerce import whole_rows
from crdtsync.hub.connectors.woocommerce.api import OWN_LINK
from crdtsync.hub.connectors.woocommerce.events import translate
from crdtsync.hub.kit import codec
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors import shopify_support
from tests.hub.connectors.test_woocommerce import table
from tests.hub.connectors.woocommerce_support import recording


def connect(shop, flow=""):
    text = f"""
        [entities.record]
        [systems.shop]
        {table(shop.settings)}
        [[flows]]
        system = "shop"
        entity = "record"
        direction = "out"
        {flow}
    """
    return closing(new_connector(parse(text), "shop"))


def change(key, column="sku", *, is_first=False, **values):
    return Write(key, {column: key}, values, values, id=f"{key}{values}", is_first=is_first)


def deletion(key, column="sku"):
    return Write(key, {column: key}, {}, {}, deleted=True)


def destroy(connector, *writes):
    """Apply writes.  Returns the rows that were there, and all that the hub would have saved."""
    flow = connector.flows[0]
    rows = connector.look_up(flow, writes)
    pages = list(connector.cascaded_rows(flow, writes)) if connector.can("cascaded_rows") else []
    assert {result.status for result in connector.write(flow, writes)} == {"ok"}
    return rows, [codec.unpack(codec.pack(each.content)) for each in (*rows, *pages) if each]


def put_back(connector, contents):
    """Twice, because a repeat must be harmless."""
    for _ in range(2):
        results = connector.put_back(connector.flows[0], contents)
        assert [(result.status, result.reason) for result in results] == [("ok", "")] * len(contents)


class TestShopify:
    TITLES = 'map = { title = "title", vendor = "vendor", material = "metafields.custom.material" }'

    @pytest.fixture
    def shop(self):
        with shopify_support.stand_in() as shop:
            yield shop

    def test_it_is_known_by_its_id_without_any_scope(self, shop):
        shop.api.scopes = []
        with shopify_support.stand_in() as other, connect(shop) as first, connect(other) as second:
            assert first.identity().ids != second.identity().ids and not first.identity().is_empty

    def test_only_what_the_flow_writes_is_put_back_into_a_product_that_is_there(self, shop):
        shop.add_product("A", "Theirs", "5", 10)
        shop.set_metafield("A", "custom.material", "single_line_text_field", "Oak")
        with connect(shop, self.TITLES) as connector:
            ours = change("A", title="Ours", metafields={"custom": {"material": "Pine"}})
            (row, absent), contents = destroy(connector, ours, deletion("B"))
            assert (row.data["title"], absent) == ("Theirs", None)
            shop.sell({"A": 3})
            put_back(connector, contents)
        assert shop.products() == {"A": {"title": "Theirs", "price": 5, "stock": 7}}
        assert shop.metafields("A")["custom.material"][1] == "Oak"

    def test_a_sale_stays_if_the_write_has_not_changed_the_stock(self, shop):
        shop.add_product("A", "Theirs", "5", 10)
        with connect(shop, 'map = { title = "title", stock = "stock" }') as connector:
            ours = Write("A", {"sku": "A"}, {"title": "Ours", "stock": 10}, {"title": "Ours"})
            _, contents = destroy(connector, ours)
            shop.sell({"A": 3})
            put_back(connector, contents)
        assert shop.products() == {"A": {"title": "Theirs", "price": 5, "stock": 7}}

    def test_a_value_that_a_first_write_leaves_alone_is_no_difference(self, shop):
        shop.add_product("A", "Lamp", "5", 10)
        with connect(shop, self.TITLES) as connector:
            (row,), _ = destroy(connector, change("A", is_first=True, title="Lamp", vendor=None))
        assert row.data["vendor"] is None

    @pytest.mark.long
    @pytest.mark.parametrize("deleted", [["A-2"], ["A-1", "A-2"]])
    def test_deleted_variants_come_back_in_one_product_with_what_no_flow_maps(self, shop, deleted):
        shop.add_product("A-1", "Lamp", "5", 10)
        shop.add_variant("A-1", "A-2", "6", 20)
        shop.add_location("Store", {"A-2": 4})
        shop.set_metafield("A-1", "care.hint", "single_line_text_field", "Dust it")
        shop.set_metafield("A-2", "care.watts", "number_integer", "40", variant=True)

        def everything():
            return shop.products(), shop.levels("A-2"), shop.metafields("A-2"), shop.metafields("A-2", variant=True)

        before = everything()
        with connect(shop, self.TITLES) as connector:
            _, contents = destroy(connector, *map(deletion, deleted))
            assert shop.products().keys().isdisjoint(deleted)
            put_back(connector, contents)
            events = shopify_support.scanned(connector).values()
        assert everything() == before
        assert len(events) == 2 and len({event.data["product_id"] for event in events}) == 1

    @pytest.mark.long
    def test_a_repeat_creates_no_second_product_while_the_search_lags(self, shop, monkeypatch):
        shop.add_product("A", "Lamp", "5", None)
        with connect(shop, self.TITLES) as connector:
            _, contents = destroy(connector, deletion("A"))
        for _ in range(2):
            with connect(shop, self.TITLES) as connector:
                monkeypatch.setattr(connector.reader, "by_sku", lambda skus: {sku: [] for sku in skus})
                put_back(connector, contents)
                assert len(shopify_support.events(connector.scan(connector.flows[0], None))) == 1

    def test_a_product_that_the_staff_have_deleted_since_stays_deleted(self, shop):
        shop.add_product("A", "Theirs", "5", 10)
        with connect(shop, self.TITLES) as connector:
            _, contents = destroy(connector, change("A", title="Ours"))
            shop.delete("A")
            (result,) = connector.put_back(connector.flows[0], contents)
        assert result.status == "rejected" and "deleted in Shopify" in result.reason and shop.products() == {}

    @pytest.mark.long
    def test_customers_come_back_unless_shopify_has_erased_them(self, shop):
        ids = [shop.add_customer(f"{name}@shop.example", name) for name in ("ada", "bob", "cyd")]
        shop.set_metafield(ids[1], "crm.tier", "single_line_text_field", "Gold")
        with connect(shop, 'resource = "customers"\nkey = "email"\nmap = { name = "first_name" }') as connector:
            writes = [change(f"{name}@shop.example", "email", first_name="New") for name in ("ada", "cyd")]
            _, (*contents, erased) = destroy(connector, deletion("bob@shop.example", "email"), *writes)
            shop.redact(ids[2])
            put_back(connector, contents)
            assert connector.put_back(connector.flows[0], [erased])[0].status == "rejected"
        assert [each["first_name"] for each in shop.customers()] == ["ada", "bob"]
        assert shop.metafields(shop.customers()[1]["id"]) == {"crm.tier": ("single_line_text_field", "Gold")}


class TestWooCommerce:
    TITLES = 'map = { title = "name", price = "regular_price" }'

    @pytest.fixture
    def shop(self):
        with WooCommerceStandIn() as shop:
            yield shop

    @pytest.mark.parametrize("products", [0, 2])
    def test_it_is_known_by_the_address_in_its_settings(self, shop, products):
        for number in range(products):  # with a second page, the header links to that
            shop.add_product(f"A{number}", "Lamp", "5", 1)
        shop.site_url = "https://Shop.example/staging"
        with connect(shop) as connector:
            assert connector.identity().ids == {"site": "shop.example/staging"}

    def test_a_real_shop_has_its_address_in_every_list(self):
        steps = [step for step in recording("contract-2-reading")["steps"] if "response" in step]
        links = [step["response"]["headers"]["Link"] for step in steps if isinstance(step["response"]["body"], list)]
        assert len(links) > 2 and {OWN_LINK.search(link)[1] for link in links} == {"127.0.0.9"}

    def test_a_real_variation_is_saved_without_what_it_inherits(self):
        bodies = [step["response"]["body"] for step in recording("contract-2-reading")["steps"] if "response" in step]
        items = [item for body in bodies if isinstance(body, list) for item in body]
        variation = next(item for item in items if item.get("type") == "variation" and "image" in item)
        parent = next(item for item in items if item["id"] == variation["parent_id"] and "images" in item)
        fields = whole_rows._product_content(translate("products", variation, parent), parent, [])["fields"]
        assert (fields["sku"], fields["attributes"]) == (variation["sku"], variation["attributes"])
        assert fields.keys().isdisjoint({"id", "_links", "price", "weight", "dimensions", "name"})

    def test_only_what_the_flow_writes_is_put_back_into_a_product_that_is_there(self, shop):
        shop.add_product("A", "Tea & <cake>", "5", 10)
        with connect(shop, self.TITLES) as connector:
            (row, absent), contents = destroy(connector, change("A", name="Ours", regular_price="7"), deletion("B"))
            assert (row.data["name"], absent) == ("Tea & <cake>", None)
            shop.sell({"A": 3})
            put_back(connector, contents)
        assert shop.products() == {"A": {"title": "Tea & <cake>", "price": 5, "stock": 7}}

    @pytest.mark.parametrize("is_trash_emptied", [False, True])
    def test_a_product_comes_back_with_its_variations(self, shop, is_trash_emptied):
        shop.add_product("A", "Shirt", "5", None, description="Cotton", status="draft")
        shop.add_variation("A", "A-S", "Small", "6", 3)
        shop.add_variation("A", "", "Large", "7", 4)
        before, number = shop.products(), shop.shop.skus["A"].id
        with connect(shop, self.TITLES) as connector:
            (row,), contents = destroy(connector, deletion("A"))
            assert row.cascade == {"variations": 2} and shop.products() == {}
            if is_trash_emptied:
                connector.api.call("DELETE", f"products/{number}", {"force": "true"})
            put_back(connector, contents)
        product = shop.shop.skus["A"]
        assert shop.products() == before and (product.id != number) == is_trash_emptied
        assert (product.status, product.description) == ("draft", "Cotton")
        assert [(each.sku, each.status, each.stock_quantity) for each in product.variations.values()] == [
            ("A-S", "publish", 3),
            ("", "publish", 4),
        ]

    def test_a_deleted_variation_is_created_again(self, shop):
        shop.add_product("A", "Shirt", "5", None)
        shop.add_variation("A", "A-S", "Small", "6", 3, description="Tight")
        with connect(shop, self.TITLES) as connector:
            (row,), contents = destroy(connector, deletion("A-S"))
            assert row.data["name"] == "Shirt - Small" and "A-S" not in shop.products()
            put_back(connector, contents)
        assert shop.products()["A-S"] == {"title": "Small", "price": Decimal(6), "stock": 3}
        assert [each.description for each in shop.shop.skus["A"].variations.values()] == ["Tight"]

    @pytest.mark.long
    def test_customers_come_back(self, shop):
        for name in ("ada", "bob"):
            shop.add_customer(f"{name}@shop.example", name, "Example")
        with connect(shop, 'resource = "customers"\nkey = "email"\ndeletes = true') as connector:
            ours = change("ada@shop.example", "email", first_name="New", phone="5550100")
            _, contents = destroy(connector, ours, deletion("bob@shop.example", "email"))
            put_back(connector, contents)
        assert [(each["first_name"], each["last_name"]) for each in shop.customers()] == [
            ("ada", "Example"),
            ("bob", "Example"),
        ]
        assert shop.accounts.by_email["ada@shop.example"].phone == ""

    def test_a_flow_that_adds_to_orders_destroys_nothing(self, shop):
        with connect(shop, 'resource = "order_notes"') as connector, pytest.raises(NotImplementedError):
            connector.look_up(connector.flows[0], [change("1", "id")])
