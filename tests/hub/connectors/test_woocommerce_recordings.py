"""The connector is given the responses and webhooks with which a real shop has shown its faults."""

import json
import re
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import parse_qs, urlsplit

import pytest

from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Request, Unavailable, Write
from crdtsync.hub.connectors.httpclient import Response
from crdtsync.testing.webhooks import post
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.test_woocommerce import ORDERS, PRODUCTS, hub_file
from tests.hub.connectors.woocommerce_support import recording
from tests.hub.helpers import until

SECRET = "example-webhook-secret"
BEFORE = "2026-12-26T13:00:00"  # every recording
API = {"type": "woocommerce", "url": "https://shop.example", "key": "ck", "key_secret": "cs", "webhook_secret": SECRET}


class Recorded:
    """A connector that sends nothing.  `answer` sets the responses, by a pattern of the method, path and query."""

    def __init__(self, name, *flows):
        self.steps, self.answers, self.sent = recording(name)["steps"], {}, []
        self.woo = new_connector(config.parse(hub_file(API, *flows)), "woo")
        self.woo.api.http.request = self._request

    def _request(self, method, url, headers, body):
        address = urlsplit(url)
        line = f"{method} {address.path.removeprefix('/wp-json/wc/v3/')}?{address.query}"
        self.sent.append((line, body and json.loads(body)))
        answer = next((each for pattern, each in self.answers.items() if re.match(pattern, line)), [])
        if isinstance(answer, Response):
            return answer
        if "include" in (query := parse_qs(address.query)):
            answer = [item for item in answer if str(item["id"]) in query["include"][0].split(",")]
        return Response(200, {}, json.dumps(answer).encode())

    def body(self, place):
        step = self.steps[place]
        return step["response"]["body"] if "response" in step else json.loads(step["webhook"]["body"])

    def receive(self, place):
        hook = self.steps[place]["webhook"]
        headers = {name.lower(): value for name, value in hook["headers"].items()}
        events = self.woo.receive(Request("POST", "", headers, hook["body"].encode())).events
        return self.woo.complete_webhooks(events)

    def write(self, sku, data, **keys):
        return self.woo.write(self.woo.flows[0], [Write(sku, {"sku": sku}, data, data, **keys)])[0]

    def posted(self):
        return [body for line, body in self.sent if line.startswith("POST")]


def product(number, sku, stock):
    """The first state of a product, which the recordings of webhooks lack."""
    dates = {"date_modified_gmt": BEFORE, "manage_stock": True, "stock_quantity": stock}
    return {"id": number, "sku": sku, "name": sku, "type": "simple", "status": "publish", **dates}


@pytest.mark.parametrize(
    ("name", "products", "levels"),
    [
        ("stock-held-by-parent", [product(12, "woo-vneck-tee", 50) | {"type": "variable"}], {"woo-vneck-tee": 46}),
        (
            "order-in-trash",
            [product(41, "CANTRASH", 50), product(42, "QUICKTRASH", 50)],
            {"CANTRASH": 50, "QUICKTRASH": 45},
        ),
        ("sku-changed", [product(38, "RENAME", 50)], {"RENAMED": 45}),
        ("order-edit-same-date", [product(45, "APIEDIT", 50)], {"APIEDIT": 43}),
        ("unpaid-order-refunded", [product(53, "CUSTOM", 50)], {"CUSTOM": 50}),
        ("backorder", [product(39, "BACK", 1)], {"BACK": -3}),
    ],
)
def test_a_hub_books_the_recorded_webhooks(hub, name, products, levels):
    text = hub_file({"type": "woocommerce", "webhook_secret": SECRET}, PRODUCTS | {"direction": "in"}, ORDERS)
    running = hub(text.replace(", min = 0", ""))
    shift = datetime.now(UTC).replace(tzinfo=None) - datetime.fromisoformat(BEFORE)
    url = f"http://{running.address}/hooks/woo"

    def announce(item):
        assert post(url, *signer.signed("product.updated", json.dumps(item).encode())) == 200
        until(lambda: "stock" in running.node.map(f"product:{item['sku']}").value)

    def moved(date):
        """Only orders that follow the opening counts move stock."""
        return (datetime.fromisoformat(date[0]) + shift).isoformat(timespec="seconds")

    with WooCommerceStandIn() as signer:
        signer.webhook_secret = SECRET
        for item in products:
            announce(item)
        for hook in (step["webhook"] for step in recording(name)["steps"] if "webhook" in step):
            body = re.sub(r'(?<=_gmt":")[^"]+', moved, hook["body"])
            assert post(url, *signer.signed(hook["headers"]["X-WC-Webhook-Topic"], body.encode())) == 200
        announce(product(999, "LAST", 1))
    assert {sku: running.node.map(f"product:{sku}").value["stock"] for sku in levels} == levels


def test_an_order_that_took_no_stock():
    tape = Recorded("order-that-took-no-stock")
    for place in (0, 3):
        tape.answers = {r"GET orders\?": tape.body(place)}
        (event,) = tape.woo.fetch(tape.woo.flows[1], [[0, 53]])
        assert [line["units"] for line in event.data["stock_lines"]] == [0]


def test_the_line_of_a_variation_without_a_sku_is_not_its_products():
    tape = Recorded("variation-without-sku")
    parents = recording("contract-2-reading")["steps"][1]["response"]["body"]
    tape.answers = {"GET products/13/variations": [tape.body(1)], r"GET products\?": parents}
    tape.woo.fetch(tape.woo.flows[0], [[13, 29]])
    (line,) = tape.receive(0)[0].data["stock_lines"]
    assert (line["sku"], line["holders"]) == (None, ["products:29"])


def test_a_deletion_that_was_undone():
    tape = Recorded("trash-then-undo")
    tape.answers = {r"GET products\?": tape.body(11)}
    assert [(event.deleted, event.data["sku"]) for place in (8, 9, 10) for event in tape.receive(place)] == [
        (False, "UNDO2")
    ] * 3


@pytest.mark.parametrize(
    ("name", "place"), [("description-echo", 2), ("description-lost-edit", 4), ("description-shortcode", 1)]
)
def test_a_rendered_description_is_never_taken(name, place):
    tape = Recorded(name, PRODUCTS | {"where": "description"})
    rendered = tape.body(place)
    tape.answers = {r"GET products\?.*context=edit": [rendered | {"description": "Raw."}], "GET": [rendered]}
    assert [event.data["description"] for event in tape.receive(place)] == ["Raw."]


def test_a_sku_in_another_case_is_not_written():
    tape = Recorded("sku-stored-differently")
    tape.answers = {"GET": tape.body(0)}
    result = tape.write("WOO-CAP", {"name": "Cap (ERP spelling)"})
    assert (result.status, "'woo-cap'" in result.reason, tape.posted()) == ("rejected", True, [])


def test_a_variable_product_keeps_its_values():
    data = {"name": "Hoodie (ERP)", "description": None, "weight": None}
    for direction, status, posted in (
        ("both", "rejected", []),
        ("out", "ok", [{"update": [{"id": 13, "name": data["name"]}]}]),
    ):
        tape = Recorded("variable-product-overwritten", PRODUCTS | {"direction": direction})
        tape.answers = {"GET": tape.body(0), "POST": tape.body(1)}
        assert (tape.write("woo-hoodie", data).status, tape.posted()) == (status, posted)


def test_a_sku_in_the_trash():
    tape = Recorded("sku-in-trash")
    answers = iter([tape.body(2), {"update": [tape.body(1)]}])
    tape.answers = {"GET .*status=trash": [tape.body(1) | {"status": "trash"}]}
    call = tape.woo.api.call
    tape.woo.api.call = lambda *request, **options: (call(*request, **options), next(answers))[1]
    assert tape.write("READD", {"name": "Back again", "regular_price": 11, "stock_quantity": 7}).status == "ok"
    restored = {"name": "Back again", "regular_price": "11", "stock_quantity": 7, "manage_stock": True}
    assert tape.posted()[1] == {"update": [{"id": 39, "sku": "READD", "status": "publish", **restored}]}


@pytest.mark.parametrize(
    ("name", "place", "data", "words"),
    [
        ("sale-price-dropped", 1, {"sale_price": Decimal(30)}, "sale price 30"),
        ("sale-price-dropped", 4, {"regular_price": 15, "sale_price": 18}, "sale price 18"),
        ("writes-ignored-or-altered", 2, {"name": "Green hoodie"}, "ignored the name"),
        ("writes-ignored-or-altered", 3, {"regular_price": 40}, "grouped product"),
    ],
)
def test_a_value_that_comes_back_empty_or_unchanged(name, place, data, words):
    tape = Recorded(name, PRODUCTS | {"direction": "out"})
    (item,) = tape.body(place)["update"]
    tape.answers = {"POST": tape.body(place), "GET": recording("contract-2-reading")["steps"][1]["response"]["body"]}
    result = tape.write(item["sku"], data, ref=[item["parent_id"], item["id"]])
    assert (result.status, words in result.reason) == ("rejected", True)


def test_a_bare_ampersand_stays():
    tape = Recorded("name-with-ampersand")
    tape.answers = {"GET": tape.body(0)}
    assert tape.woo.fetch(tape.woo.flows[0], [[0, 24]])[0].data["name"] == "Cut&copy paper, R&D&notes"


def test_a_duplicate_sku_names_both_products():
    tape = Recorded("duplicate-sku")
    tape.answers = {"GET": tape.body(0)}
    tape.woo.fetch(tape.woo.flows[0], [[0, 43], [0, 44]])
    tape.answers = {"GET": [tape.body(0)[0], tape.body(2)]}
    (letter,) = tape.receive(2)
    assert "Products 43 and 44" in letter.error
    assert "Products 43 and 44" in tape.write("DUP", {"name": "Dup"}).reason
    tape.answers = {"GET": tape.body(0)}  # staff correct it, and the letter is replayed
    assert [(event.error, event.data["sku"]) for event in tape.woo.complete_webhooks([letter])] == [("", "DUP-X")]


def test_plain_permalinks():
    tape = Recorded("plain-permalinks")
    response = tape.steps[0]["response"]
    tape.answers = {"GET": Response(response["status"], {"location": response["headers"]["Location"]}, b"")}
    with pytest.raises(Unavailable, match="Settings > Permalinks"):
        tape.woo.check()
