"""The Shopify connector against the stand-in, and against Shopify's published webhooks."""

import json
import time
from decimal import Decimal

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config import checks as config_checks
from crdtsync.hub.connector import Request, Unavailable, Write
from crdtsync.hub.connectors.shopify import bulk, mutations, queries, reader
from crdtsync.testing.webhooks import Response
from tests.hub.connectors import shopify_support
from tests.hub.connectors.shopify_support import (
    CUSTOMERS,
    MOVEMENTS,
    ORDERS,
    PRODUCTS,
    captured,
    change,
    events,
    hub_file,
    interfere,
    received,
    scanned,
    signed,
    stand_in,
    start,
    units,
    write,
)
from tests.hub.servers import sample

shop, connect = shopify_support.shop, shopify_support.connect
READ_ONLY = 'entity = "product"\ndirection = "in"'


@pytest.mark.parametrize(
    ("settings", "flow", "message"),
    [
        ({"url": "http://shop.example"}, PRODUCTS, "plain HTTP"),
        ({"url": None}, PRODUCTS, "Add `shop`"),
        ({"shop": "a.example/b"}, PRODUCTS, "`shop` must be"),
        ({"client_id": "abcd"}, PRODUCTS, "either `access_token`"),
        ({"access_token": None, "webhook_secret": None}, READ_ONLY, "at least `webhook_secret`"),
        ({"access_token": None}, PRODUCTS, "cannot be written to"),
        ({"location": "Main"}, PRODUCTS, "`location` must be"),
        ({"api_version": "2025-10"}, PRODUCTS, "2026-01 or later"),
        ({}, PRODUCTS + '\nresource = "product"', "`resource` must be"),
        ({}, PRODUCTS + '\nresource = "orders"', "only read"),
        ({}, PRODUCTS + '\nresource = "shipments"', "only written"),
        ({}, PRODUCTS + "\nrefund = true", "applies to cancellations"),
        ({}, PRODUCTS + '\nmap = { title = "metafields.care" }', "a namespace and a key"),
        ({}, PRODUCTS + '\nmap = { stock = "levels.berlin" }', "the id of a location"),
        ({}, PRODUCTS + '\nkey = "barcode"', "by their SKU"),
        ({}, PRODUCTS + '\nmap = { title = "variant_title" }', "cannot be written"),
    ],
)
def test_mistakes_in_the_hub_file(settings, flow, message):
    base = {"type": "shopify", "url": "http://127.0.0.1", "access_token": "t0k3n", "webhook_secret": "s3cr3t"}
    with pytest.raises(ConfigError, match=message):
        config.parse(hub_file(base | settings, flow))


@pytest.mark.long
def test_a_variant_has_one_shape_in_webhooks_and_in_the_api(shop, connect):
    requests, connector = captured(shop), connect(location=None)
    shop.add_product("A", "Anvil", "25.0", 3)
    write(connector, change("A", tags=["b", "a"], compare_at_price=30, status="draft", description="<p>Heavy</p>"))
    pushed, pulled = received(connector, requests)[-1], scanned(connector)["A"]
    assert repr(pushed.data | {"held": {"1001": 0}}) == repr(pulled.data)
    assert (pushed.version, pushed.ref, pushed.aliases) == (pulled.version, pulled.ref, pulled.aliases)
    assert [pulled.data[name] for name in ("tags", "stock", "status")] == [["a", "b"], 3, "draft"]
    assert str(pulled.data["price"]) == "25.00"


def test_stock_is_that_of_the_location(shop, connect):
    shop.add_product("A", "Anvil", 1, 3)
    requests, connector = captured(shop), connect()
    shop.add_location("Annex", {"A": 100})
    shop.sell({"A": 1})
    variant = scanned(connector)["A"]
    (level,) = [event for event in received(connector, requests) if "stock" in event.data]
    assert level.data == {"stock": 2}
    assert level.aliases[0] in variant.aliases[1:]
    assert variant.data["stock"] == 2
    assert scanned(connect(location=None))["A"].data["stock"] == 102


def test_signatures(connect):
    connector = connect(webhook_secret=["old-secret", "new-secret"], shop="ours")
    ours = {"x-shopify-shop-domain": "ours.myshopify.com"}

    def status(secret, **headers):
        receipt = connector.receive(signed("products/delete", {"id": 1}, secret, **ours | headers))
        assert len(receipt.events) == (receipt.status == 200)
        return receipt.status

    assert [status("old-secret"), status("new-secret"), status("other")] == [200, 200, 401]
    assert status("old-secret", **{"x-shopify-hmac-sha256": "é"}) == 401
    assert status("old-secret", **{"x-shopify-webhook-id": ""}) == 400
    assert status("old-secret", **{"x-shopify-shop-domain": "theirs.myshopify.com"}) == 403


def test_the_published_signature(connect):
    vector = json.loads(sample("shopify/hmac_vector.json").read_text())
    headers = signed("app/uninstalled", b"").headers | {"x-shopify-hmac-sha256": vector["x-shopify-hmac-sha256"]}
    request = Request("POST", "", headers, vector["body"].encode())
    assert connect(webhook_secret=vector["secret"]).receive(request).status == 200


@pytest.mark.parametrize("body", [b"<xml/>", b"[]", b'{"id": 1}', b'{"id": 1, "variants": [{"id": 2, "price": "x"}]}'])
def test_an_unreadable_webhook_is_quarantined(connect, body):
    receipt = connect().receive(signed("products/update", body))
    assert receipt.status == 200
    assert "Cannot read this products/update webhook" in receipt.events[0].error


def test_published_webhooks(connect):
    def receive(name, **settings):
        delivery = json.loads(sample(f"shopify/webhook_{name}.json").read_text())
        connector = connect(PRODUCTS, MOVEMENTS, **{"location": None} | settings)
        receipt = connector.receive(signed("", delivery["body"], **delivery["headers"]))
        assert receipt.status == 200
        assert not any(event.error for event in receipt.events)
        return receipt

    small, medium = receive("products_update").events
    assert (small.data["sku"], small.data["price"], medium.data["stock"]) == ("example-shirt-s", Decimal("19.99"), 50)
    assert small.data["tags"] == ["example", "mens", "t-shirt"]
    assert small.id != medium.id
    (deletion,) = receive("products_delete").events
    assert deletion.deleted
    assert deletion.aliases[0] in small.aliases
    assert deletion.version > small.version
    (order,) = receive("orders_create").events
    assert order.data["id"] == "820982911946154508"
    assert [(line["quantity"], line["units"]) for line in order.data["lines"]] == [(1, 0), (1, 0)]  # it is cancelled
    assert "person@example.com" not in repr(order)
    assert receive("orders_edited").poll
    assert receive("refunds_create").poll
    for name in ("inventory_levels_update", "inventory_levels_disconnect", "inventory_items_update"):
        assert receive(name, location=24826418).events == []


def test_variants_beyond_the_webhook_are_polled(shop, connect):
    connector = connect()
    position = start(connector)
    shop.add_product("V0", "Shirt", 1, 1)
    for index in range(1, 105):
        shop.add_variant("V0", f"V{index}", 1, 1)
    requests = captured(shop)
    shop.edit("V104", price=2)
    receipt = connector.receive(requests[0])
    assert (len(receipt.events), receipt.poll) == (100, True)
    assert len(events(connector.poll(position))) == 105


def test_a_variant_without_a_sku_is_quarantined_or_skipped(shop, connect):
    shop.add_product("", "Gift card", 10, None)
    assert "has no SKU" in scanned(connect())[None].error
    assert scanned(connect(without_sku="skip")) == {}


def test_poll_finds_deleted_products_and_variants(shop, connect):
    shop.add_product("A", "Anvil", 1, 1)
    shop.add_product("S", "Shirt", 1, 1)
    shop.add_variant("S", "M", 1, 1)
    connector = connect()
    position, before = start(connector), scanned(connector)
    shop.delete("A")
    shop.delete("M")
    gone = {event.aliases[0] for event in events(connector.poll(position)) if event.deleted}
    assert {sku for sku, event in before.items() if gone.intersection(event.aliases)} == {"A", "M"}


def test_a_long_poll_restarts_its_search_and_resumes(shop, connect, monkeypatch):
    monkeypatch.setattr(reader, "PAGED_MAX", 50)
    shop.add_product("A", "Anvil", 1, 0)
    connector, ids = connect(MOVEMENTS), set()
    shop.down = True
    position = start(connector)
    shop.down = False
    for index in range(130):
        shop._shop.clock = position["orders"] + index // 10
        ids.add(str(shop.sell({"A": 1})))
    monkeypatch.setattr(type(connector.api), "now", property(lambda _: shop._shop.clock, lambda *_: None), False)
    pages = list(connector.poll(position))
    assert {event.data["id"] for event in events(pages)} == ids
    for index, page in enumerate(pages):
        assert {event.data["id"] for event in events(pages[: index + 1]) + events(connector.poll(page.position))} == ids
    assert len(events(connector.poll(pages[-1].position))) == 20  # the last second, and the overlap


@pytest.mark.parametrize("flow", [MOVEMENTS, ORDERS])
def test_units_that_left_stock(shop, connect, flow):
    skus = [f"S{index}" for index in range(12)]  # more than one page of lines
    for sku in skus:
        shop.add_product(sku, sku, "2.50", 10)
    requests, connector = captured(shop), connect(flow)
    position, versions = start(connector), []
    order = shop.sell(dict.fromkeys(skus, 4), customer=shop.add_customer("ada@example.com"))
    for step in (
        lambda: None,
        lambda: shop.refund(order, {"S0": 1}),
        lambda: shop.refund(order, {"S1": 3}, restock=False),
        lambda: shop.cancel(order),
    ):
        step()
        pushed, (pulled,) = received(connector, requests)[-1], events(connector.poll(position))
        assert (repr(pushed.data), pushed.version) == (repr(pulled.data), pulled.version)
        assert units(pulled) == {sku: 10 - product["stock"] for sku, product in shop.products().items()}
        versions.append(pulled.version)
    assert versions == sorted(set(versions))
    assert connector.fetch(connector.flows[0], [pulled.ref]) == events(connector.scan(connector.flows[0], None))
    assert ("email" in pulled.data) == (flow == ORDERS)


def test_customers_and_privacy_requests(shop, connect):
    shop.add_product("A", "Anvil", 1, 1)
    requests, connector = captured(shop), connect(CUSTOMERS, ORDERS)
    customer = shop.add_customer("ada@example.com", "Ada")
    (pushed,), (pulled,) = received(connector, requests), events(connector.scan(connector.flows[0], None))
    assert pushed.data == pulled.data
    order = shop.sell({"A": 1}, customer=customer)
    shop.redact(customer)
    erased = [(event.resource, event.data, event.erase) for event in received(connector, requests[-1:])]
    assert erased == [("customers", {"id": str(customer)}, True), ("orders", {"id": str(order)}, True)]
    assert connector.fetch(connector.flows[0], [pulled.ref])[0].deleted
    for topic in ("customers/data_request", "shop/redact"):
        (event,) = connector.receive(signed(topic, {"customer": {"id": 7, "email": "ada@example.com"}})).events
        assert "within 30 days" in event.error
        assert "ada@" not in repr(event)


@pytest.mark.parametrize("in_bulk", ["false", "true"])
def test_scan_resumes_at_each_position(shop, connect, monkeypatch, in_bulk):
    monkeypatch.setattr(bulk, "RANGE_BYTES", 3000)
    monkeypatch.setattr(queries, "VARIANTS_PER_PAGE", 7)
    connector = connect(f"{PRODUCTS}\nbulk = {in_bulk}")
    assert scanned(connector) == {}
    for index in range(20):
        shop.add_product(f"S{index}", "Grüße\u2028", 1, index)
    pages = list(connector.scan(connector.flows[0], None))
    assert [event.data["stock"] for event in events(pages)] == list(range(20))
    assert (len(pages) > 2, pages[0].total, bool(shop.api.bulk_results)) == (True, 20, in_bulk == "true")
    for index, page in enumerate(pages):
        assert events(connector.scan(connector.flows[0], page.position)) == events(pages[index + 1 :])
    shop.api.bulk_results.clear()  # expired
    assert events(connector.scan(connector.flows[0], pages[0].position))[-1].data["sku"] == "S19"


def test_fetch(shop, connect):
    for sku in "AB":
        shop.add_product(sku, "Anvil", 1, 1)
    connector = connect()
    before = scanned(connector)
    shop.delete("B")
    kept, gone = connector.fetch(connector.flows[0], [event.ref for event in before.values()])
    assert kept == before["A"]
    assert (gone.deleted, gone.aliases) == (True, before["B"].aliases[:1])


def test_create_update_and_repeat(shop, connect):
    connector, sku = connect(location=None), 'a "b" \\ OR sku:*'
    shop.add_product(sku.upper(), "Other", 1, 1)
    (created,) = write(connector, change(sku, title=" Anvil ", price=25.0, stock=4, tags=["x", "y"]))
    assert (created.status, created.event.data["title"]) == ("ok", "Anvil")
    update = Write(
        sku, {"sku": sku}, {"title": "Not this", "price": 1}, {"price": "9.9", "tags": ["y", "z"], "stock": 7}
    )
    (updated,), writes = write(connector, update), shop.writes
    assert (updated.status, updated.event.data["tags"]) == ("ok", ["y", "z"])
    assert write(connector, update) == [updated]
    assert shop.writes == writes
    assert shop.products() == {
        sku.upper(): {"title": "Other", "price": 1, "stock": 1},
        sku: {"title": "Anvil", "price": Decimal("9.90"), "stock": 7},
    }


def test_a_new_product_is_tracked_if_the_flow_writes_stock(shop, connect):
    write(connect(), change("A", title="Anvil"))
    write(connect(f'{PRODUCTS}\nread_only = ["stock"]'), change("B", title="Bell"))
    assert [product["stock"] for product in shop.products().values()] == [0, None]


def test_a_lagging_search_causes_no_second_product(shop, connect, monkeypatch):
    connector = connect()
    monkeypatch.setattr(connector.reader, "by_sku", lambda skus: {sku: [] for sku in skus})
    first, second = (write(connector, change("A", title="Anvil"))[0] for _ in range(2))
    assert first.event.ref == second.event.ref
    assert shop.writes == 1


def test_nothing_is_created_without_creates_or_after_a_deletion(shop, connect):
    shop.add_product("A", "Anvil", 1, 1)
    ref = scanned(connect())["A"].ref
    shop.delete("A")
    (result,) = write(connect(), change("A", ref=ref, title="Anvil"))
    assert (result.status, result.event.deleted) == ("stale", True)
    assert write(connect(f"{PRODUCTS}\ncreates = false"), change("A", title="Anvil"))[0].status == "ok"
    assert shop.products() == {}


def test_one_bad_item_does_not_fail_the_batch(shop, connect):
    bad = {
        "A": {"price": -1},
        "B": {"price": "cheap"},
        "C": {"stock": 10**10},
        "D": {"title": "x" * 300},
        "E": {"status": "sold"},
        "F": {"stock": 1.5},
        "G": {"colour": "red"},
        "twice": {"price": 2},
        "untracked": {"stock": 2},
        "untitled": {"price": 2},
    }
    for sku in [*"ABCDEFG", "twice", "twice", "untracked"]:
        shop.add_product(sku, sku, 1, None if sku == "untracked" else 1)
    shop.add_variant("A", "good", 1, 1)
    *refused, good = write(connect(), *(change(sku, **bad[sku]) for sku in bad), change("good", price=5, stock=5))
    assert [result.status for result in refused] == ["rejected"] * len(bad)
    assert (good.status, shop.products()["good"]) == ("ok", {"title": "A", "price": 5, "stock": 5})


def test_a_sale_during_the_write_fails_the_compare(shop, connect, monkeypatch):
    shop.add_product("A", "Anvil", 1, 10)
    shop.add_product("B", "Bell", 1, 10)
    interfere(monkeypatch, shop, "inventorySetQuantities", lambda: shop.sell({"A": 1}))
    results = write(connect(), *(change(sku, known={"stock": 10}, stock=20) for sku in "AB"))
    assert [(result.status, result.event.data["stock"]) for result in results] == [("stale", 9), ("ok", 20)]


@pytest.mark.parametrize("stock", [10, 20])
def test_a_sale_after_the_write_is_not_its_stored_form(shop, connect, monkeypatch, stock):
    shop.add_product("A", "Anvil", 1, stock)
    interfere(monkeypatch, shop, "productUpdate", lambda: shop.sell({"A": 1}), after=True)
    (result,) = write(connect(), change("A", known={"stock": 10}, stock=20, title="New"))
    assert (result.status, result.event.data["stock"]) == ("stale", 19)


def test_a_replayed_stock_write_is_sent_again_under_a_new_key(shop, connect):
    shop.add_product("A", "Anvil", 1, 7)
    connector, correction = connect(), change("A", known={"stock": 7}, stock=10)
    write(connector, correction)
    shop.edit("A", stock=7)
    assert [write(connector, correction)[0].status for _ in range(2)] == ["stale", "ok"]
    assert shop.products()["A"]["stock"] == 10


def test_edits_around_a_write_are_not_lost(shop, connect, monkeypatch):
    shop.add_product("A", "Unseen", 1, 1)
    (result,) = write(connect(), change("A", known={"title": "Seen"}, title="Ours"))
    assert (result.status, result.event.data["title"], shop.writes) == ("stale", "Unseen", 0)
    interfere(monkeypatch, shop, "productUpdate", lambda: shop.edit("A", title="Theirs"), after=True)
    (result,) = write(connect(), change("A", known={"title": "Unseen"}, title="Ours"))
    assert (result.status, result.event.data["title"]) == ("stale", "Theirs")


def test_deleting_a_variant_spares_its_siblings(shop, connect):
    shop.add_product("S", "Shirt", 1, 1)
    shop.add_variant("S", "M", 1, 1)
    shop.add_variant("S", "L", 1, 1)
    connector = connect()
    for skus, left in (("M", {"S", "L"}), ("M", {"S", "L"}), ("SL", set())):
        results = write(connector, *(Write(sku, {"sku": sku}, {}, {}, deleted=True) for sku in skus))
        assert ({result.status for result in results}, set(shop.products())) == ({"ok"}, left)


def test_a_large_batch_needs_few_requests(shop, connect, monkeypatch):
    for index in range(60):
        shop.add_product(f"S{index}", "Old", 1, 1)
    execute, requests = shop.api.execute, []
    monkeypatch.setattr(shop.api, "execute", lambda *arguments: requests.append(1) or execute(*arguments))
    write(connect(), *(change(f"S{index}", price=2, stock=2) for index in range(60)))
    assert list(shop.products().values()) == [{"title": "Old", "price": 2, "stock": 2}] * 60
    assert len(requests) == 2 + 1 + -(-60 // mutations.CALLS_PER_REQUEST) + 1


@pytest.mark.parametrize("uptime", [1000.0, 4096.0])
def test_throttling_is_waited_out(monkeypatch, uptime):
    """The clock's value decides whether a wait is rounded up or down."""
    now = [uptime]
    clock = type(
        "Clock", (), {"time": time.time, "monotonic": lambda: now[0], "sleep": lambda s: now.__setitem__(0, now[0] + s)}
    )
    monkeypatch.setattr("crdtsync.hub.connectors.shopify.api.time", clock)
    monkeypatch.setattr("crdtsync.testing.shopify.cost.time", clock)
    with stand_in(rate=100) as shop:
        for index in range(250):
            shop.add_product(f"S{index}", "Thing", 1, 1)
        shop.api.bucket.available = 10
        connector = config_checks.new_connector(config.parse(hub_file(shop.settings)), "shopify")
        assert len(scanned(connector)) == 250
        connector.close()
        assert shop.api.throttled == 1  # only before the cost of a page was known


def test_tokens_are_renewed(shop, connect):
    credentials = {"access_token": None, "client_id": shop.client_id, "client_secret": shop.client_secret}
    connector = connect(**credentials, webhook_secret=None)
    for spoil, tokens in (
        (lambda: None, 1),
        (lambda: setattr(connector.api, "token_expires", 0), 2),
        (shop.tokens.clear, 1),
    ):
        spoil()
        assert (scanned(connector), len(shop.tokens)) == ({}, tokens)
    assert connector.receive(signed("products/delete", {"id": 1})).status == 200
    with pytest.raises(Unavailable, match="Check `client_id`"):
        connect(**credentials | {"client_secret": "wrong"}).check()


@pytest.mark.parametrize(
    "body",
    [
        {"error": "shop_not_permitted", "error_description": "Client credentials cannot be performed on this shop."},
        b"<html><head><title>400 - Oauth error shop_not_permitted</title></head></html>",
    ],
)
def test_a_refused_token_has_shopifys_reason(shop, connect, monkeypatch, body):
    monkeypatch.setattr(shop, "_grant", lambda form: Response(400, body))
    with pytest.raises(Unavailable, match=r"shop_not_permitted.*own organisation"):
        connect(access_token=None, client_id=shop.client_id, client_secret=shop.client_secret).check()


def test_check(shop, connect):
    def found(*flows, **settings):
        return " ".join(problem.message for problem in connect(*flows, **settings).check())

    assert "No webhook subscription sends products/create" in found()
    shop.webhook_url = "http://127.0.0.1/hooks/shopify"
    assert found(PRODUCTS, MOVEMENTS, CUSTOMERS) == ""
    assert "read_all_orders" in found(ORDERS)
    assert "answers with 2026-10" in found(api_version="2026-01")
    assert "Use one of 1001 (Main warehouse)" in found(location=5)
    shop.add_location("Annex", {})
    assert "Set `location`" in found(location=None)
    shop.api.scopes.remove("write_inventory")
    assert "Add read_inventory, write_inventory" in found()
    with pytest.raises(Unavailable, match=r"HTTP 401\. Check the credentials"):
        found(access_token="wrong")
    shop.down = True
    with pytest.raises(Unavailable, match="HTTP 503"):
        found()
