"""An order adds up: those that a real WooCommerce has sent, Shopify's published one, and those of its stand-in."""

import json
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.hub.connectors.shopify.orders.details import order_object
from crdtsync.hub.operations import letters
from crdtsync.hub.operations.status import status
from tests.hub.connectors.shopify_support import captured, received, signed, stand_in
from tests.hub.connectors.woocommerce_support import recording
from tests.hub.orders.books import Books, amounts, hub_file, records
from tests.hub.servers import sample
from tests.system.integration.waiting import eventually

WOO = {"type": "woocommerce", "webhook_secret": "example-webhook-secret"}


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node") as node:
        yield node


@pytest.fixture
def shop():
    with stand_in() as shop:
        shop.add_product("A", "Anvil", "12.99", 100)
        shop.add_product("B", "Bell", "34.00", 100)
        shop.add_discount("SPRING10", percent=10)
        shop.add_discount("FIVEOFF", amount=5)
        shop.add_discount("SHIPFREE", free_shipping=True)
        yield shop


def bodies(name):
    for step in recording(name)["steps"]:
        body = json.loads(step["webhook"]["body"]) if "webhook" in step else step.get("response", {}).get("body")
        yield from (each for each in (body if isinstance(body, list) else [body]) if isinstance(each, dict))


def recorded_orders(name):
    """Each state of an order, with the refunds that were recorded for it."""
    refunds = {each["id"]: each for each in bodies(name) if "refunded_by" in each}
    for order in (each for each in bodies(name) if "coupon_lines" in each):
        yield order, [refunds[each["id"]] for each in order["refunds"] if each["id"] in refunds]


def take(books, order, refunds=()):
    """As the order's present state, whatever the hub has had before."""
    event = books.connector.reader.orders.event(order | {"date_modified_gmt": "2026-12-29T00:00:00"}, list(refunds))
    event.current = True
    books.take([event])


def recorded(name):
    return [*recorded_orders(name)][-1]


@pytest.mark.long
def test_every_recorded_order_adds_up(node):
    books, seen = Books(node, WOO), set()
    for path in sorted(sample("woocommerce/recorded/orders-fees.json").parent.glob("orders-*.json")):
        for order, refunds in recorded_orders(path.stem):
            take(books, order, refunds)
            books.assert_adds_up(order["id"])
            seen.add(order["id"])
            for summary in (each for each in order["refunds"] if each["id"] in [known["id"] for known in refunds]):
                assert node.get(f"refund:shop-{summary['id']}")["tax"] == -Decimal(summary["total_tax"])
    assert len(seen) >= 20
    assert {title for (title,) in records(node, "fee", "title") + records(node, "discount", "title")}.isdisjoint(
        ["Rounding", "Other"]
    )


def test_coupons_fees_and_refunds_of_a_real_shop(node):
    books = Books(node, WOO)
    take(books, *recorded("orders-refund-with-restock"))
    assert records(node, "discount", "code", "amount") == [("spring10", Decimal("7.30")), ("fiveoff", Decimal(5))]
    assert records(node, "refund_line", "quantity", "total", "tax") == [amounts("1", "10.44", "0.93")]
    take(books, *recorded("orders-refund-of-shipping"))
    assert set(records(node, "fee", "amount", "tax")) == {amounts("3.00", "0.27"), amounts("1.50", "0")}
    assert records(node, "refund", "amount", "shipping", "tax")[1:] == [
        amounts("5.33", "4.90", "0.43"),
        amounts("3.27", "0", "0.27"),
    ]


def test_a_cent_of_rounding_and_a_lowered_price_are_rows_of_their_own(node):
    books, (order, _) = Books(node, WOO), recorded("orders-prices-include-tax")
    order["line_items"][0]["total"], order["total"] = "70.17", "94.33"
    take(books, order)
    books.assert_adds_up(order["id"])
    assert records(node, "fee", "title", "amount") == [("Rounding", Decimal("0.01"))]
    assert records(node, "discount", "code", "amount") == [(None, 5), ("spring10", Decimal("9.65"))]


def test_an_order_that_does_not_add_up_is_stored_and_reported_until_it_does(node):
    books, (order, _) = Books(node, WOO), recorded("orders-coupons")
    take(books, order | {"total": "61.38"})
    assert (records(node, "order", "total"), len(records(node, "line"))) == ([amounts("61.38")], 2)
    (report,) = books.letters()
    assert (report["kind"], report["key"]) == ("report", "shop-17")
    assert "is 61.38, and its parts make 71.38 (lines 60.67, fees 0.00, shipping 4.90, tax 5.81)" in report["reason"]
    assert "Correct the order there" in report["reason"]
    take(books, order)
    books.assert_adds_up(17)


def test_a_dropped_report_returns_only_with_other_amounts(node):
    books, (order, _) = Books(node, WOO), recorded("orders-coupons")
    take(books, order | {"total": "61.38"})
    letters.drop(books.pipeline.state, [books.letters()[0]["id"]])
    take(books, order | {"total": "61.38", "status": "completed"})
    assert books.letters() == []
    take(books, order | {"total": "51.38"})
    assert len(books.letters()) == 1
    take(books, order | {"status": "trash"})
    assert books.letters() == []


ONLY_PRICES = ["line.total", "line.subtotal", "line.discount", "order.discount"]


@pytest.mark.parametrize(
    ("name", "options", "advice"),
    [
        ("orders-fees", {"without": ["fee", "order.fee_total"]}, 'its fees, with each = "order.fees"'),
        ("orders-fees", {"without": ["fee"]}, None),
        ("orders-fees", {"without": ["fee", "order.fee_total", "order.tax"]}, None),
        ("orders-coupons", {"without": [*ONLY_PRICES, "discount"]}, 'its discounts, with each = "order.discounts"'),
        ("orders-prices-include-tax", {"without": ONLY_PRICES}, None),
        ("orders-coupons", {"more": "where = \"sku == 'MUG'\""}, "let no `where` leave out a line"),
    ],
)
def test_the_sum_is_of_what_the_file_maps(node, name, options, advice):
    books = Books(node, WOO, **options)
    take(books, *recorded(name))
    assert [advice in each["reason"] for each in books.letters()] == [True] * bool(advice)


@pytest.mark.parametrize(
    ("left_out", "unlisted"),
    [
        (("all_amounts", "fields"), ""),
        ("all_amounts", "number created_at payment currency note title reason restocked"),
    ],
)
def test_a_released_file_gets_no_new_fields(left_out, unlisted):
    """A `discount` that its entity lists is the ERP's own, and may be a percentage."""
    text = hub_file(WOO, without=["discount", "fee"])
    text = "\n".join(line for line in text.splitlines() if not line.startswith(left_out))
    maps = {flow.entity: set(flow.map) for flow in crdtsync.hub.parse(f'[hub]\nlisten = "127.0.0.1:0"\n{text}').flows}
    released = {
        "order": {"number", "created_at", "status", "payment", "currency", "total", "shipping", "tax", "note"},
        "line": {"order_id", "sku", "title", "quantity", "price", "total", "tax"},
        "refund": {"order_id", "amount", "reason", "created_at"},
        "refund_line": {"refund_id", "line_id", "quantity", "restocked"},
    }
    assert maps == {entity: fields - set(unlisted.split()) for entity, fields in released.items()}


@pytest.mark.long
def test_the_status_shows_a_report_until_the_file_reads_the_fees(hub, shop):
    order = shop.sell({"B": 1}, fee="2.50")
    settings = {key: value for key, value in shop.settings.items() if key != "webhook_secret"}
    running = hub(hub_file(settings, without=["fee", "order.fee_total"]))
    store = running.pipeline.state
    eventually(lambda: status(store)["dead_letters"], 1)
    (warning,) = status(store)["warnings"]
    assert f"order:shop-{order} does not add up. Its total in shop is 36.50" in warning
    assert 'each = "order.fees"' in warning
    (report,) = (row for _, row in store.rows.items("~hub/dead/"))
    assert "nothing to replay" in letters.replay(store, [report["id"]])[0]["reason"]
    running.stop()
    hub(hub_file(settings))
    eventually(lambda: (status(store)["dead_letters"], status(store)["warnings"]), (0, []))


def published(name):
    return json.loads(sample(f"shopify/webhook_{name}.json").read_text())["body"]


def test_the_order_and_the_refund_that_shopify_publishes(node):
    """Its discount of 20.00 is allocated to no line."""
    books = Books(node, {"type": "shopify", "shop": "shop", "webhook_secret": "secret"})
    order = published("orders_create") | {"cancelled_at": None, "refunds": [published("refunds_create")]}
    request = signed("orders/updated", order, "secret", **{"x-shopify-shop-domain": "shop.myshopify.com"})
    books.take(books.connector.receive(request).events)
    books.assert_adds_up(order["id"])
    assert records(node, "fee", "title", "amount") == [("Discount", -20)]
    assert records(node, "refund_line", "quantity", "total", "tax") == [(1, 199, 0)] * 2


def test_a_tip_that_is_no_line_is_a_fee():
    order = published("orders_create") | {"total_price": "411.00", "total_tip_received": "3.00", "total_discounts": "0"}
    assert [(each["title"], each["amount"]) for each in order_object(order)["fees"]] == [("Tip", 3)]


@pytest.mark.parametrize("taxes_included", [False, True])
def test_shopify_orders_add_up_by_webhook_and_by_poll(node, shop, taxes_included):
    books, requests = Books(node, shop.settings), captured(shop)
    taxed = {"shipping": "4.90", "tax_rate": "0.19", "taxes_included": taxes_included}
    orders = [
        shop.sell({"A": 3, "B": 1}, codes=["SPRING10", "FIVEOFF"], **taxed),
        shop.sell({"A": 1}, codes=["SHIPFREE"], **taxed),
        shop.sell({"B": 2}, tip=3, duty="6.10", fee="2.50", **taxed),
    ]
    shop.add_discount("Autumn", percent=15, automatic=True)
    orders.append(edited := shop.sell({"A": 3}, **taxed))
    shop.edit_order(edited, {"A": -1, "B": 1})
    sent = {event.ref: event for event in received(books.connector, requests)}
    polled = [event for page in books.connector.scan(books.config.flows[0], None) for event in page.events]
    assert [repr(sent[event.ref].data["order"]) for event in polled] == [repr(event.data["order"]) for event in polled]
    books.take(polled)
    for order in orders:
        books.assert_adds_up(order)
    shipping = Decimal("4.12" if taxes_included else "4.90")
    assert records(node, "order", "shipping") == [(shipping,), (0,), (shipping,), (shipping,)]
    assert records(node, "discount", "code", "title") == [
        *((code, code) for code in ("SPRING10", "FIVEOFF", "SHIPFREE")),
        (None, "Autumn"),
    ]
    assert records(node, "discount", "amount", "shipping")[2] == (0, Decimal("4.12") if taxes_included else shipping)
    assert records(node, "fee", "title", "amount", "tax") == [
        ("Duties", *amounts("6.10", "1.16")),
        ("Additional fees", *amounts("2.50", "0")),
    ]
    assert records(node, "refund", "amount") == [(0,)]
    assert records(node, "refund_line", "total") == [amounts("9.28" if taxes_included else "11.04")]


@pytest.mark.parametrize("taxes_included", [False, True])
def test_a_shopify_refund_has_its_lines_shipping_and_tax(node, shop, taxes_included):
    books, requests = Books(node, shop.settings), captured(shop)
    order = shop.sell({"A": 2}, codes=["SPRING10"], shipping="4.90", tax_rate="0.19", taxes_included=taxes_included)
    shop.refund(order, {"A": 2}, shipping=True)
    books.take(books.connector.complete_webhooks(received(books.connector, requests[-1:])))
    books.assert_adds_up(order)
    assert records(node, "refund", "amount", "shipping", "tax") == records(node, "order", "total", "shipping", "tax")
    assert records(node, "refund_line", "total", "tax") == records(node, "line", "total", "tax")


def test_a_refund_of_a_line_from_two_locations_is_one_record(node, shop):
    books, order = Books(node, shop.settings), shop.sell({"A": 3})
    shop.move(order, {"A": 1}, shop.add_location("Annex", {"A": 5}))
    shop.refund(order, {"A": 3})
    books.scan()
    books.assert_adds_up(order)
    assert records(node, "refund_line", "quantity", "total") == [(3, Decimal("38.97"))]
