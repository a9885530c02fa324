"""The stand-in answers as WooCommerce 11.0.1 did: in a run that was recorded in six parts, and in the order cycle."""

import base64
import hmac
import itertools
import json
from contextlib import closing
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from urllib.parse import parse_qsl, urlencode, urlsplit
from zoneinfo import ZoneInfo

import pytest

from crdtsync.testing.woocommerce import WooCommerceStandIn
from crdtsync.testing.woocommerce.shop import Product
from tests.hub.connectors.woocommerce_order_replay import OrderReplay
from tests.hub.connectors.woocommerce_support import Receiver, client, recording

PARTS = ("1-webhooks", "2-reading", "3-writing", "4-errors", "5-orders", "6-customers")
# What the connector reads, at any depth.  The stand-in must have each of these that the shop has, with the same value.
READ = {
    *("id", "type", "status", "name", "sku", "parent_id", "regular_price", "sale_price", "weight", "description"),
    *("short_description", "manage_stock", "stock_quantity", "backorders", "attributes", "option"),
    *("date_created_gmt", "date_modified_gmt", "date_paid_gmt", "date_completed_gmt"),
    *("number", "currency", "total", "subtotal", "total_tax", "shipping_total", "customer_id", "customer_note"),
    *("payment_method", "transaction_id", "line_items", "product_id", "variation_id", "quantity", "meta_data"),
    *("refunds", "reason", "billing", "shipping", "email", "first_name", "last_name", "company", "address_1"),
    *("address_2", "city", "state", "postcode", "country", "phone", "role", "topic"),
    *("create", "update", "error", "code", "data", "resource_id"),
}
META_READ = ("_reduced_stock", "_restock_refunded_items")
HEADERS_READ = ("x-wp-total", "x-wp-totalpages")
STAFF = {
    "Staff restore the product": lambda shop: shop.restore("MUG"),
    "A shopper checks out 5 TEA and 2 woo-hoodie-red, cash on delivery": lambda shop: shop.sell(
        {"TEA": 5, "woo-hoodie-red": 2}, payment="cod"
    ),
    "Staff refund 2 TEA and restock them": lambda shop: shop.refund(40, {"TEA": 2}),
    "Staff refund 1 TEA without restocking": lambda shop: shop.refund(40, {"TEA": 1}, restock=False),
}


def seconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


class Moment:
    """A request took the shop up to a second, so its dates may differ from its Date header by that much."""

    def __init__(self, text):
        self.text = text

    def __eq__(self, other):
        return isinstance(other, Moment) and abs(seconds(self.text) - seconds(other.text)) <= 1

    __hash__ = None

    def __repr__(self):
        return self.text


def read_part(value, name=""):
    if name == "meta_data":
        return {each["key"]: each["value"] for each in value if each["key"] in META_READ}
    if name == "attributes":
        return [each["option"] for each in value if "option" in each]
    if name == "refunds":
        return [(each["id"], each["reason"], each["total"]) for each in value]
    if isinstance(value, list):
        return [read_part(each) for each in value]
    if isinstance(value, dict):
        return {key: read_part(each, key) for key, each in value.items() if key in READ}
    return Moment(value) if name.endswith("_gmt") and value else value


def without_dates_of_hooks(value):
    """The connector reads only a webhook's id, topic, status and address."""
    if isinstance(value, list):
        return [without_dates_of_hooks(each) for each in value]
    return {key: each for key, each in value.items() if not key.endswith("_gmt")} if "topic" in value else value


def add_sample_products(shop, reading):
    """WooCommerce's sample products, as the recording first shows them, but with their descriptions as stored."""
    parents = reading[1]["response"]["body"]
    for item in (*parents, *reading[4]["response"]["body"]):
        product = Product(id=item["id"], parent=shop.posts["product"].get(item["parent_id"]))
        product.created, product.modified = seconds(item["date_created_gmt"]), seconds(item["date_modified_gmt"])
        fields = {name: item[name] for name in ("type", "name", "sku", "regular_price", "sale_price")}
        for name in {"description", "short_description"} & item.keys():
            fields[name] = item[name].removeprefix("<p>").removesuffix("</p>\n")
        shop.store(product, **fields, weight="" if product.parent else item["weight"])
        shop.posts["product"].put(product)
        if product.parent:
            product.parent.variations[product.id] = product
    shop.ids = itertools.count(max(shop.posts["product"]) + 1)


class Replay:
    def __init__(self, shop, receiver, api):
        self.shop, self.receiver, self.api = shop, receiver, api

    def step(self, step):
        self.receiver.requests.clear()
        self.set_clock(step)
        with self.shop.webhooks_held():
            if "request" in step:
                self.compare_response(self.send(step), step["response"])
            else:
                STAFF[step["what"]](self.shop)
        self.shop.webhooks.wait()
        if not step.get("webhooks_left_out"):
            self.compare_webhooks(step.get("webhooks", []))

    def set_clock(self, step):
        if "response" in step:
            now = int(parsedate_to_datetime(step["response"]["headers"]["Date"]).timestamp())
        else:
            now = seconds(json.loads(step["webhooks"][0]["body"])["date_modified_gmt"])
        self.shop.shop.now = lambda: now

    def send(self, step):
        """Requests are signed for the stand-in, and webhooks go to the test's receiver."""
        request, address = step["request"], urlsplit(step["request"]["path"])
        url, query, body = self.shop.url + address.path, dict(parse_qsl(address.query)), request.get("body")
        headers = {}
        if step["what"] == "Wrong secret over HTTPS":  # the stand-in has only HTTP
            query = client(self.shop.settings | {"key_secret": "cs_wrong"})._signed(request["method"], url, query)
        elif step["what"] == "Basic authentication over plain HTTP":
            credentials = "{key}:{key_secret}".format(**self.shop.settings)
            headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        elif step["what"] != "No key":
            query = self.api._signed(request["method"], url, query)
        if body and "delivery_url" in body:
            body = body | {"delivery_url": self.receiver.url}
        content = None if body is None else json.dumps(body).encode()
        return self.api.http.request(request["method"], f"{url}?{urlencode(query)}", headers=headers, body=content)

    def compare_response(self, ours, theirs):
        headers = {name.lower(): value for name, value in theirs["headers"].items()}
        assert ours.status == theirs["status"]
        assert [ours.headers.get(name) for name in HEADERS_READ] == [headers.get(name) for name in HEADERS_READ]
        assert read_part(json.loads(ours.body)) == read_part(without_dates_of_hooks(theirs["body"]))

    def compare_webhooks(self, theirs):
        """The order of an order's webhooks and of a product's is compared, but not that between the two."""
        ours = [self.delivery(each.headers, each.body.decode()) for each in self.receiver.requests]
        recorded = [self.delivery({k.lower(): v for k, v in each["headers"].items()}, each["body"]) for each in theirs]
        ours, recorded = (sorted(both, key=lambda each: each[0] or "") for both in (ours, recorded))
        assert [each[:2] for each in ours] == [each[:2] for each in recorded]
        for one, other in zip(ours, recorded, strict=True):
            assert one[2] == other[2]

    def delivery(self, headers, body):
        if "x-wc-webhook-topic" not in headers:
            return None, headers["content-type"], body
        signature = base64.b64encode(hmac.digest(self.shop.webhook_secret.encode(), body.encode(), "sha256"))
        assert headers["x-wc-webhook-signature"] == signature.decode()
        return headers["x-wc-webhook-resource"], headers["x-wc-webhook-topic"], read_part(json.loads(body))


@pytest.mark.long
def test_the_stand_in_repeats_the_recorded_run():
    parts = {name: recording(f"contract-{name}")["steps"] for name in PARTS}
    creation, listing = parts["1-webhooks"]
    with WooCommerceStandIn(topics=()) as shop, Receiver() as receiver:
        api = client(shop.settings)
        add_sample_products(shop.shop, parts["2-reading"])
        admin = parts["6-customers"][1]["response"]["body"][0]
        shop.accounts.owner.email, shop.accounts.owner.created = admin["email"], seconds(admin["date_created_gmt"])
        replay = Replay(shop, receiver, api)
        with closing(api.http):
            replay.step(creation)
            for hook in listing["response"]["body"][1:]:  # the recording shows only the first being created
                body = creation["request"]["body"] | {"topic": hook["topic"], "delivery_url": receiver.url}
                api.call("POST", "webhooks", body=body)
            shop.webhooks.wait()
            for name, steps in (parts | {"1-webhooks": [listing]}).items():
                for step in steps:
                    try:
                        replay.step(step)
                    except AssertionError as error:
                        error.add_note(f"contract-{name}: {step['what']}")
                        raise


@pytest.mark.long
def test_the_stand_in_repeats_the_recorded_order_cycle():
    with WooCommerceStandIn() as shop, closing((api := client(shop.settings)).http):
        OrderReplay(shop, api).run()


def test_the_stand_in_shifts_the_times_that_its_zone_skips():
    steps = [step for step in recording("clock-change")["steps"] if "request" in step]
    with WooCommerceStandIn() as shop, closing((api := client(shop.settings)).http):
        shop.shop.time_zone = ZoneInfo("Europe/Berlin")
        shop.shop.now = lambda: seconds("2026-03-29T02:30:00")
        shop.add_product("TEA", "Tea", "1", 1)
        shop.sell({"TEA": 1})
        for step in steps:
            address = urlsplit(step["request"]["path"])
            found = api.call("GET", address.path.rpartition("/")[2], dict(parse_qsl(address.query)))
            assert len(found) == len(step["response"]["body"]), address.query
