"""Shopify's metafields, which no webhook has."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from tests.hub.connectors import shopify_support
from tests.hub.connectors.shopify_support import (
    CUSTOMERS,
    ERP,
    ORDERS,
    attach,
    captured,
    change,
    hub_file,
    interfere,
    received,
    scanned,
    write,
)
from tests.hub.contract import SECONDS
from tests.system.integration.waiting import until

shop, connect = shopify_support.shop, shopify_support.connect
FLOW = """entity = "product"
direction = "both"
map = { title = "title", tags = "metafields.custom.care", price = "variant_metafields.custom.cost" }
"""


def care(value):
    return {"metafields": {"custom": {"care": value}}}


@pytest.mark.parametrize(
    ("value", "type", "text"),
    [
        ("Wash cold", "single_line_text_field", "Wash cold"),
        ("Wash\ncold", "multi_line_text_field", "Wash\ncold"),
        (0, "number_integer", "0"),
        (Decimal("1E+2"), "number_decimal", "100"),
        (False, "boolean", "false"),
        (date(2026, 1, 2), "date", "2026-01-02"),
        (datetime(2026, 1, 2, 3, tzinfo=UTC), "date_time", "2026-01-02T03:00:00+00:00"),
        (["a", "b"], "list.single_line_text_field", '["a","b"]'),
        ({"unit": "cm", "value": 2}, "json", '{"unit":"cm","value":2}'),
    ],
)
def test_a_value_keeps_its_type(shop, connect, value, type, text):
    (result,) = write(connect(FLOW), change("A", title="Anvil", **care(value)))
    assert (result.status, shop.metafields("A")) == ("ok", {"custom.care": (type, text)})
    read = scanned(connect(f"{FLOW}bulk = true"))["A"].data
    assert read == result.event.data
    assert (read["metafields"], read["variant_metafields"]) == (care(value)["metafields"], {"custom": {"cost": None}})
    writes = shop.writes
    assert (write(connect(FLOW), change("A", **care(value)))[0].status, shop.writes) == ("ok", writes)


def test_a_definition_decides_the_type_and_a_bad_value_spares_the_rest(shop, connect):
    for sku in "AB":
        shop.add_product(sku, sku, 1, 1)
    shop.define_metafield("custom.cost", "number_decimal", variant=True)
    costs = {"A": 3, "B": "cheap"}
    writes = [change(sku, variant_metafields={"custom": {"cost": cost}}, **care("Dry")) for sku, cost in costs.items()]
    good, bad = write(connect(FLOW), *writes)
    assert (good.status, shop.metafields("A", variant=True)) == ("ok", {"custom.cost": ("number_decimal", "3")})
    assert (bad.status, "custom.cost" in bad.reason, list(shop.metafields("B"))) == ("rejected", True, ["custom.care"])
    connector = connect(FLOW)
    cleared = change("A", ref=scanned(connector)["A"].ref, **care(None))
    assert (write(connector, cleared)[0].status, shop.metafields("A")) == ("ok", {})


def test_an_edit_in_the_shop_is_not_overwritten(shop, connect, monkeypatch):
    def edit():
        shop.set_metafield("A", "custom.care", "single_line_text_field", "Theirs")

    shop.add_product("A", "Anvil", 1, 1)
    interfere(monkeypatch, shop, "metafieldsSet", edit)
    ours = change("A", known=care(None), **care("Ours"))
    assert [write(connect(FLOW), ours)[0].status for _ in range(2)] == ["retry", "stale"]
    assert shop.metafields("A")["custom.care"][1] == "Theirs"


def test_an_edit_right_after_a_creation_is_not_its_stored_form(shop, connect, monkeypatch):
    interfere(monkeypatch, shop, "metafieldsSet", lambda: shop.edit("A", title="Theirs"))
    (result,) = write(connect(FLOW), change("A", title="Ours", **care("Dry")))
    assert (result.status, result.event.data["title"]) == ("stale", "Theirs")


@pytest.mark.parametrize("flow", [ORDERS, CUSTOMERS])
def test_those_of_orders_and_customers_are_read(shop, connect, flow):
    shop.add_product("A", "Anvil", 1, 1)
    owner = shop.sell({"A": 1}) if flow == ORDERS else shop.add_customer("ada@example.com")
    requests, connector = captured(shop), connect(f'{flow}\nmap = {{ rank = "metafields.custom.rank" }}')
    shop.set_metafield(owner, "custom.rank", "number_integer", "7")
    (pushed,) = received(connector, requests)
    assert "metafields" not in pushed.data
    assert connector.complete_webhooks([pushed])[-1].data["metafields"] == {"custom": {"rank": 7}}


@pytest.mark.long
def test_they_travel_both_ways_and_outlast_webhooks_without_them(hub, shop, systems):
    erp = systems["erp"]
    erp.put("A", "products", title="Anvil", tags="Keep dry", price="2.5")
    attach(shop, hub(hub_file(shop.settings | {"poll_interval": "1h"}, FLOW) + ERP))
    until(lambda: "A" in shop.products() and shop.metafields("A") and shop.metafields("A", variant=True), SECONDS)
    shop.edit("A", title="Heavy anvil")
    until(lambda: erp.get("A", "title", "products") == "Heavy anvil", SECONDS)
    assert erp.get("A", "tags", "products") == "Keep dry"
    shop.set_metafield("A", "custom.care", "single_line_text_field", "Oil it")
    until(lambda: erp.get("A", "tags", "products") == "Oil it", SECONDS)
    erp.put("A", "products", price="3.75")
    until(lambda: shop.metafields("A", variant=True).get("custom.cost") == ("number_decimal", "3.75"), SECONDS)
