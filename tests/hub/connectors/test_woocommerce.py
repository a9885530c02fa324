"""The WooCommerce connector by itself, against the stand-in and the published samples."""

import json
import time
from decimal import Decimal
from types import SimpleNamespace

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Request, Unavailable, Write
from crdtsync.hub.connectors.httpclient import Response
from crdtsync.hub.connectors.webhook_objects import DISABLED_AT
from crdtsync.hub.connectors.woocommerce.events import translate
from crdtsync.hub.kit.alias_scopes import ITSELF
from crdtsync.testing.woocommerce import WooCommerceStandIn
from crdtsync.testing.woocommerce import shop as shop_module
from tests.hub.servers import sample
from tests.system.integration.waiting import until

ENTITIES = """
[hub]
listen = "127.0.0.1:0"
[entities.product.fields]
title = "lww"
price = { type = "decimal" }
stock = { merge = "ledger", min = 0 }
[entities.customer]
"""
PRODUCTS = {"entity": "product", "direction": "both", "resource": "products"}
ORDERS = {"entity": "product", "direction": "in", "resource": "orders", "movements": "stock"}
CUSTOMERS = {"entity": "customer", "direction": "in", "resource": "customers"}


def table(keys):
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def hub_file(settings, *flows):
    tables = [f'[[flows]]\nsystem = "woo"\n{table(flow)}' for flow in flows or (PRODUCTS, ORDERS)]
    return f"{ENTITIES}[systems.woo]\n{table(settings)}{''.join(tables)}"


@pytest.fixture
def shop():
    with WooCommerceStandIn() as shop:
        shop.add_product("TEA", "Tea & biscuits", "4.50", 10)
        yield shop


@pytest.fixture
def connect(shop):
    made = []

    def connect(*flows, **settings):
        made.append(new_connector(config.parse(hub_file(shop.settings | settings, *flows)), "woo"))
        return made[-1]

    yield connect
    for connector in made:
        connector.close()


@pytest.fixture
def backdate(monkeypatch):
    """Sets how many seconds ago the stand-in dates its changes."""
    now = time.time()
    return lambda seconds: monkeypatch.setattr(shop_module, "time", SimpleNamespace(time=lambda: now - seconds))


def events_of(pages):
    return [event for page in pages for event in page.events]


def skus(events):
    return {event.data.get("sku") for event in events}


def start_of(woo):
    return list(woo.poll(None))[-1].position


def write(woo, sku, changed=None, **keys):
    (result,) = woo.write(woo.flows[0], [Write(sku, {"sku": sku}, changed or {}, changed or {}, **keys)])
    return result


def webhook(shop, topic, body):
    headers, body = shop.signed(topic, body if isinstance(body, bytes) else json.dumps(body).encode())
    return Request("POST", "", {name.lower(): value for name, value in headers.items()}, body)


def published(name):
    return json.loads(sample(f"woocommerce/{name}.json").read_text())


def test_defaults_need_only_a_resource(connect):
    products, orders = connect().flows
    assert (products.key, products.counts) == ("sku", False)
    assert products.map == {"title": "name", "price": "regular_price", "stock": "stock_quantity"}
    assert (orders.key, orders.movements.lines, orders.movements.sign) == ("sku", "stock_lines", -1)


@pytest.mark.parametrize(
    ("settings", "flow", "message"),
    [
        ({"key": ""}, PRODUCTS, "needs all of"),
        ({"key": "", "key_secret": ""}, PRODUCTS, "cannot be written to"),
        ({"key": "", "key_secret": "", "webhook_secret": ""}, PRODUCTS, "Set webhook_secret"),
        ({"url": "http://shop.example"}, PRODUCTS, "plain HTTP"),
        ({}, PRODUCTS | {"resource": "coupons"}, "must be products"),
        ({}, PRODUCTS | {"key": "id"}, "written by SKU"),
        ({}, CUSTOMERS | {"direction": "out", "resource": "orders"}, "only read"),
        ({}, CUSTOMERS | {"direction": "out", "key": "username"}, "by id or by email"),
        ({}, CUSTOMERS | {"resource": "shipments"}, "only be written"),
        ({}, CUSTOMERS | {"direction": "out", "resource": "cancellations", "restock": False}, "always restocks"),
    ],
)
def test_mistakes_in_the_file(shop, settings, flow, message):
    with pytest.raises(ConfigError, match=message):
        config.parse(hub_file(shop.settings | settings, flow))


def test_scan_skips_nothing_when_products_vanish_and_resumes(shop, connect):
    for n in range(250):
        shop.add_product(f"P{n}", "Thing", "1", 1)
    woo = connect()
    first = next(woo.scan(woo.flows[0], None))
    for n in range(5):
        shop.delete(f"P{n}")
    rest = list(woo.scan(woo.flows[0], first.position))
    assert first.total == 251
    assert skus(events_of([first, *rest])) == set(shop.products())
    assert not list(woo.scan(woo.flows[0], rest[-1].position))


@pytest.mark.long
def test_poll_reads_crowded_seconds_while_they_change(shop, connect, backdate):
    for n in range(420):
        backdate(100 - n // 140)
        shop.add_product(f"P{n}", "Thing", "1", 1)
    backdate(0)
    shop.edit("TEA", price="5")
    seen = set()
    for page in connect(PRODUCTS).poll({"products": int(time.time()) - 200}):
        seen |= skus(page.events)
        for event in page.events[:3]:
            if event.data["regular_price"] == "1":
                shop.edit(event.data["sku"], price="2")
    assert seen == set(shop.products())


def test_poll_finds_changes_and_the_trash_but_not_old_items(shop, connect, backdate):
    backdate(500)
    shop.edit("TEA", price="5")
    shop.add_product("MUG", "Mug", "9", 1)
    shop.add_product("POT", "Pot", "9", 1)
    woo = connect()
    position = start_of(woo)
    assert not events_of(woo.poll(position))
    backdate(15)  # saved slowly: within the overlap, but too long ago for an Undo
    shop.sell({"MUG": 1})
    shop.delete("POT")
    order, pot, mug = events_of(woo.poll(position))
    assert order.data["stock_lines"][0]["units"] == 1
    assert (mug.data["stock_quantity"], mug.current) == (0, True)
    assert pot.deleted
    assert pot.aliases == [f"products:{pot.data['id']}"]


def test_sweep_finds_customers_and_variations_that_left_their_product_alone(shop, connect, backdate):
    backdate(500)
    shop.add_variation("TEA", "TEA-L", "Large", "6", 3)
    shop.shop.variations_touch_parent = False
    rarely, always = connect(PRODUCTS, CUSTOMERS), connect(PRODUCTS, CUSTOMERS, sweep_interval=0)
    position = start_of(rarely)
    backdate(0)
    shop.edit("TEA-L", price="7")
    shop.add_customer("ann@example.com")
    assert not events_of(rarely.poll(position))
    variation, customer = events_of(always.poll(position))
    assert (variation.data["regular_price"], customer.data["email"]) == ("7", "ann@example.com")


def test_variations_keep_only_their_own_sku_and_stock(shop, connect):
    shop.add_variation("TEA", "TEA-L", "Large", "6", 3)
    shop.add_variation("TEA", "", "Small", "3", None)
    woo = connect()
    parent, large, small = events_of(woo.scan(woo.flows[0], None))
    assert (parent.data["stock_quantity"], parent.data["regular_price"]) == (10, None)
    assert (large.data["name"], large.data["stock_quantity"]) == ("Tea & biscuits - Large", 3)
    assert (small.data["sku"], "stock_quantity" in small.data) == ("", False)
    (deleted,) = woo.receive(webhook(shop, "product.deleted", {"id": parent.data["id"]})).events
    assert all(deleted.aliases[0] in event.aliases[1:] for event in (large, small))
    assert parent.aliases[0] == deleted.aliases[0] + ITSELF
    assert write(woo, "TEA-L", {"stock_quantity": 8}).event.ref == large.ref
    assert shop.products()["TEA-L"]["stock"] == 8
    assert write(woo, "TEA-L", deleted=True, ref=large.ref).status == "ok"
    assert [event.deleted for event in woo.fetch(woo.flows[0], [large.ref, small.ref, parent.ref])] == [1, 0, 0]


def test_order_lines_follow_the_stock(shop, connect):
    woo = connect()

    def booked():
        (event,) = events_of(woo.scan(woo.flows[1], None))
        (line,) = event.data["stock_lines"]
        assert line["units"] == 10 - shop.products()["TEA"]["stock"]
        return line["units"]

    order = shop.sell({"TEA": 3}, status="pending")
    assert booked() == 0
    for status, units in (
        ("failed", 0),
        ("on-hold", 3),
        ("failed", 0),
        ("on-hold", 3),
        ("cancelled", 0),
        ("completed", 3),
    ):
        shop.set_status(order, status)
        assert booked() == units
    shop.refund(order, {"TEA": 1})
    assert booked() == 2
    shop.refund(order, {"TEA": 2})
    assert booked() == 0


def test_batches_create_update_and_report_on_each_item(shop, connect):
    woo = connect()
    data = {"name": "Thing", "regular_price": Decimal("1.50"), "stock_quantity": 4}
    writes = [Write(sku, {"sku": sku}, data, data) for sku in ("A,B", "50% ü", *(f"P{n}" for n in range(120)))]
    writes += [Write("TEA", {"sku": "TEA"}, data, {"regular_price": 5.25})]
    writes += [Write("BAD", {"sku": "BAD"}, {"stock_quantity": "many"}, {"stock_quantity": "many"})]
    for _ in range(2):
        *good, bad = woo.write(woo.flows[0], writes)
        assert [result.event.data["sku"] for result in good if result.status == "ok"] == [w.key for w in writes[:-1]]
        assert (bad.status, "stock_quantity" in bad.reason) == ("rejected", True)
    products = shop.products()
    assert len(products) == 123
    assert products["A,B"] == {"title": "Thing", "price": Decimal("1.50"), "stock": 4}
    assert products["TEA"] == {"title": "Tea & biscuits", "price": Decimal("5.25"), "stock": 10}


def test_an_unseen_edit_is_not_overwritten(shop, connect):
    woo, known = connect(), {"regular_price": Decimal("4.5")}
    assert write(woo, "TEA", {"regular_price": 5}, known=known).status == "ok"
    assert write(woo, "TEA", {"regular_price": 5}, known=known).status == "ok"  # a repeat
    shop.edit("TEA", price="6")
    result = write(woo, "TEA", {"regular_price": 7}, known={"regular_price": 5})
    assert (result.status, result.event.data["regular_price"], shop.products()["TEA"]["price"]) == ("stale", "6", 6)


def test_a_level_is_written_only_over_the_one_that_it_is_based_on(shop, connect):
    woo = connect()
    shop.sell({"TEA": 2})
    for level in (15, 8):  # the sale has made it 8, which is no proof that this write was applied
        result = write(woo, "TEA", {"stock_quantity": level}, known={"stock_quantity": 10})
        assert (result.status, result.event.data["stock_quantity"], shop.writes) == ("stale", 8, 0)
    assert write(woo, "TEA", {"stock_quantity": 13}, known={"stock_quantity": 8}).status == "ok"
    assert (shop.products()["TEA"]["stock"], woo.lag()) == (13, 30)


def test_values_that_the_shop_would_spoil_are_not_sent(shop, connect):
    for values in ({"regular_price": "abc"}, {"weight": float("nan")}, {"stock_quantity": "many"}):
        assert "must be a number" in write(connect(), "TEA", values).reason
    assert not shop.writes
    assert "whole numbers" in write(connect(), "TEA", {"stock_quantity": Decimal("2.5")}).reason


def test_a_variations_name_can_be_passed_over(shop, connect):
    shop.add_variation("TEA", "TEA-L", "Large", "6", 3)
    assert write(connect(), "TEA-L", {"name": "Tea & biscuits - Large", "regular_price": 7}).status == "ok"
    assert write(connect(), "TEA-L", {"name": "Big"}).status == "rejected"
    assert write(connect(PRODUCTS | {"variation_names": False}), "TEA-L", {"name": "Big"}).status == "ok"


def test_quantities_count_where_the_hub_does_not_follow_the_shops_levels(shop, connect):
    shop.add_product("GIFT", "Voucher", "10", None)
    order = shop.sell({"GIFT": 2})
    for flows, units in (((ORDERS,), 2), ((ORDERS, PRODUCTS), 0)):
        woo = connect(*flows)
        (line,) = woo.fetch(woo.flows[0], [[0, order]])[0].data["stock_lines"]
        assert (line["units"], line["sold"]) == (units, 2)


def test_a_repeat_leaves_out_what_the_shop_has(shop, connect):
    """Otherwise it would overwrite an edit that is made between its read and its write."""
    woo, values = connect(), {"name": "Mug", "regular_price": Decimal("9.0"), "stock_quantity": 4}
    assert write(woo, "MUG", values, known=values).status == "ok"
    writes, call = shop.writes, woo.api.call
    result = write(woo, "MUG", {"regular_price": 9}, known={"regular_price": 8})
    assert (result.status, result.event.data["regular_price"], shop.writes) == ("ok", "9.0", writes)
    woo.api.call = lambda *request, **options: shop.edit("MUG", title="1.0") or call(*request, **options)  # the POST
    assert write(woo, "MUG", values | {"stock_quantity": 5}, known=values).event.data["name"] == "1.0"
    woo.api.call = call
    assert write(woo, "MUG", {"name": "1.00"}, known={"name": "1.0"}).event.data["name"] == "1.00"


def test_a_product_in_the_trash_returns_only_in_a_one_way_flow(shop, connect):
    woo = connect()
    ref = write(woo, "TEA", {"name": "Tea"}).event.ref
    for _ in range(2):
        assert write(woo, "TEA", deleted=True, ref=ref).status == "ok"
    assert shop.shop.posts["product"][ref[1]].status == "trash"
    result = write(woo, "TEA", {"name": "Tea"}, ref=ref)
    assert (result.status, result.event.deleted, shop.products()) == ("stale", True, {})
    assert write(connect(PRODUCTS | {"creates": False}), "TEA", {"name": "Tea"}).status == "ok"
    assert not shop.products()
    assert write(connect(PRODUCTS | {"direction": "out"}), "TEA", {"name": "Tea"}, ref=ref).status == "ok"
    assert list(shop.products()) == ["TEA"]


@pytest.mark.parametrize(("creates", "sale_price"), [(True, ""), (False, "3")])
def test_a_one_way_flow_knows_who_has_created_a_product(shop, connect, creates, sale_price):
    """The hub's creation is repeated as if its answer were lost."""
    woo = connect(PRODUCTS | {"direction": "out", "creates": creates})
    write(woo, "MUG", {"name": "Mug", "regular_price": 4, "sale_price": 3}, is_first=True)
    if not creates:
        shop.add_product("MUG", "Mug", "4", None, sale_price="3")
    assert write(woo, "MUG", {"regular_price": 4, "sale_price": None}, is_first=creates).status == "ok"
    assert shop.shop.skus["MUG"].sale_price == sale_price


def test_ignored_stock_is_reported(shop, connect):
    shop.add_product("GIFT", "Voucher", "10", None)
    result = write(connect(), "GIFT", {"stock_quantity": 5})
    assert (result.status, "manage_stock" in result.reason) == ("rejected", True)
    assert write(connect(PRODUCTS | {"manage_stock": True}), "GIFT", {"stock_quantity": 5}).status == "ok"
    assert shop.products()["GIFT"]["stock"] == 5


def test_webhooks_are_verified(shop, connect):
    woo, request = connect(), webhook(shop, "product.deleted", {"id": 10})
    assert woo.receive(request).events[0].deleted
    assert connect(webhook_secret="another").receive(request).status == 401
    assert woo.receive(Request("POST", "", {"x-wc-webhook-topic": "product.deleted"}, request.body)).status == 401
    assert woo.receive(Request("POST", "", {"x-wc-webhook-signature": "é"}, request.body)).status == 401
    assert woo.receive(Request("POST", "", {}, b"webhook_id=7")).status == 200
    shop.webhook_secret = "a&b"
    assert connect(webhook_secret="a&amp;b").receive(webhook(shop, "product.deleted", {"id": 10})).status == 200


@pytest.mark.parametrize("body", [b"{", b"[]", b'{"code": "rest_no_route"}', b'{"id": 1}', b'{"id": "x"}'])
def test_a_bad_body_is_accepted_for_quarantine(shop, connect, body):
    receipt = connect().receive(webhook(shop, "order.updated", body))
    assert receipt.status == 200
    assert [bool(event.error) for event in receipt.events] == [True]


def test_published_payloads(shop, connect):
    woo, delivery = connect(), published("webhook_product_updated")
    (event,) = woo.receive(webhook(shop, delivery["headers"]["x-wc-webhook-topic"], delivery["body"])).events
    assert (event.version, event.id, event.data["regular_price"], event.data["weight"]) == (1679822979, "", "200", None)
    (order,) = connect(ORDERS).receive(webhook(shop, "order.updated", published("rest_order"))).events
    assert [(line["sku"], line["units"]) for line in order.data["stock_lines"]] == [("Bar3", 1)]
    assert order.data["stock_time"] == 1490210882
    parent = published("rest_product_variable")
    names = [translate("products", item, parent).data["name"] for item in published("rest_variations_list")]
    assert names == [f"{parent['name']} - Green", f"{parent['name']} - Black"]


def test_check(shop, connect):
    assert "No webhook sends order.created" in connect().check()[0].message
    shop.webhook_url = f"{shop.url}/hooks/woo"  # which answers with an error
    assert connect().check() == []
    assert "Invalid signature" in connect(key_secret="cs_wrong").check()[0].message
    with WooCommerceStandIn(permissions="read") as other:
        (problem,) = connect(**other.settings).check()
    assert ("write permissions" in problem.message, problem.warning) == (True, False)
    shop.down = True
    with pytest.raises(Unavailable, match="503"):
        connect().check()


def test_disabled_webhooks_are_reported_and_reactivated(shop, connect):
    shop.webhook_url = f"{shop.url}/hooks/woo"
    for _ in range(7):
        assert not shop.disabled_webhooks
        shop.edit("TEA", price="5")
        until(lambda: not shop.pending_webhooks)
    start_of(woo := connect(reactivate_webhooks=False))
    assert woo.stored_notes.get(DISABLED_AT)
    assert "product.updated is disabled" in connect().check()[0].message
    start_of(woo := connect())
    assert not shop.disabled_webhooks
    assert not woo.stored_notes.get(DISABLED_AT)  # they may have failed only while the hub was stopped
    for _ in range(7):
        shop.edit("TEA", price="5")
        until(lambda: not shop.pending_webhooks)
    start_of(woo)
    assert woo.stored_notes.get(DISABLED_AT)


@pytest.mark.parametrize("query_auth", [False, True])
def test_credentials_over_https(connect, query_auth):
    woo = connect(url="https://127.0.0.1/shop/", key="ck_1", key_secret="cs_2", query_auth=query_auth)
    sent = []
    woo.api.http.request = lambda _, url, headers, body: sent.append((url, headers)) or Response(500, {}, b"")
    with pytest.raises(Unavailable) as raised:
        woo.check()
    ((url, headers),) = sent
    assert url.startswith("https://127.0.0.1/shop/wp-json/wc/v3/products?")
    assert ("consumer_key=ck_1&consumer_secret=cs_2" in url) == query_auth
    assert headers.get("Authorization") == (None if query_auth else "Basic Y2tfMTpjc18y")
    assert "cs_2" not in str(raised.value)


def test_an_order_that_no_listing_shows_is_gone_only_if_the_shop_says_so(shop, connect, monkeypatch):
    woo, order = connect(ORDERS), shop.sell({"TEA": 1})
    monkeypatch.setattr(woo.api, "by_id", lambda *_: {})
    assert [event.deleted for event in woo.fetch(woo.flows[0], [[0, order], [0, order + 100]])] == [False, True]
    assert not woo.lists_records(woo.flows[0])
