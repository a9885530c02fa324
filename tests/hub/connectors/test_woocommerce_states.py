"""A shop is in maintenance, prints notices, imports a file, or takes two values for one.

The first tests hold the stand-in to the `third-*` recordings of WooCommerce 11.0.1.
"""

import itertools
import json
from contextlib import closing

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.woocommerce.bodies import json_in
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.test_woocommerce import connect, webhook  # noqa: F401
from tests.hub.connectors.test_woocommerce_catalogue import FRONT, shop, world  # noqa: F401
from tests.hub.connectors.test_woocommerce_catalogue_contract import differences
from tests.hub.connectors.test_woocommerce_contract import Replay, seconds
from tests.hub.connectors.test_woocommerce_staff_contract import add, shown
from tests.hub.connectors.woocommerce_support import Receiver, client, recording
from tests.system.integration.waiting import until

# ruff: noqa: F811

NOTICE = "<br />\n<b>Warning</b>:  Undefined array key [0] in <b>plugin.php</b> on line <b>3</b><br />\n"


def replay(shop, step):
    """Send a recorded request, compare the response, and return it."""
    with closing((api := client(shop.settings)).http):
        ours, theirs = Replay(shop, None, api).send({"what": "", **step}), step["response"]
    body = json_in(theirs["body"].encode()) if isinstance(theirs["body"], str) else theirs["body"]
    assert (ours.status, list(differences(shown(json_in(ours.body)), shown(body)))) == (theirs["status"], [])
    return ours


def test_the_stand_in_repeats_the_maintenance(shop):
    shop.in_maintenance = True
    for step in recording("third-maintenance")["steps"]:
        assert replay(shop, step).headers["retry-after"] == step["response"]["headers"]["Retry-After"]


def test_the_stand_in_repeats_the_notices_before_products(shop):
    steps = recording("third-php-notice")["steps"]
    bodies = [json_in(step["response"]["body"].encode()) for step in steps]
    assert None not in bodies
    for item in bodies[0]["update"]:
        add(shop.shop, item, {})
    shop.shop.ids = itertools.count(100)
    for step in (each for each in steps if "/products/" in each["request"]["path"]):
        shop.php_notice = step["response"]["body"].partition("{")[0]
        assert replay(shop, step).body.startswith(shop.php_notice.encode())


def test_the_stand_in_repeats_the_placeholder(shop):
    step = recording("third-csv-import-placeholder")["steps"][1]
    shop.shop.ids, shop.shop.now = itertools.count(91), lambda: seconds("2027-01-01T11:37:18")
    shop.add_import_placeholder("SHADE-OLD")
    replay(shop, step)


def test_the_stand_in_repeats_the_accented_options():
    with WooCommerceStandIn() as shop:
        shop.shop.terms.add_attribute("Color")
        shop.shop.ids = iter((86, 87, 89))
        shop.add_product("WINE", "Wine glass", "", None, type="variable", status="draft")
        for step in recording("third-accented-options")["steps"]:
            replay(shop, step)


def test_the_stand_in_repeats_the_webhook_of_a_removed_product(shop):
    recorded = recording("third-webhook-of-removed-product")["steps"][0]["webhook"]
    shop.add_product("PEN", "Pen", 3, None)
    with Receiver() as receiver:
        shop.webhook_url = receiver.url
        with shop.webhooks_held():
            shop.edit("PEN", price=4)
            shop.delete("PEN", permanently=True)
        until(lambda: receiver.requests, 30)
    assert json.loads(receiver.requests[-1].body) == json.loads(recorded["body"])


# -- the connector


def test_a_shop_in_maintenance_is_asked_again_soon(shop, connect):
    shop.in_maintenance = True
    with pytest.raises(Unavailable, match="maintenance") as failure:
        connect().api.now("products")
    assert 0 < failure.value.retry_after <= 30


def test_a_notice_hides_neither_an_answer_nor_an_error(shop, connect, monkeypatch):
    shop.php_notice, api, handle = NOTICE, connect().api, shop.handle
    assert api.call("POST", "products", body={"name": "Mug", "sku": "MUG"})["sku"] == "MUG"

    def without_its_status(request):
        response = handle(request)
        response.status = 200
        return response

    monkeypatch.setattr(shop, "handle", without_its_status)
    assert api.one("products/999") is None


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ('\nDeprecated: f() in a.php on line 2\n[{"id": 1}]<!-- cached -->', [{"id": 1}]),
        (f"\ufeff[]{NOTICE}", []),
        (NOTICE + '[{"id": 1, "description": "<p>[]</p>', None),
        ('<html><script>{"id": 1}</script>', None),
        ('[]\n[{"id": 1}]', None),
    ],
)
def test_only_one_whole_document_is_taken_from_a_noisy_body(body, expected):
    assert json_in(body.encode()) == expected


def test_a_webhook_about_what_is_gone_only_asks_for_a_poll(shop, connect):
    body = {"code": "woocommerce_rest_product_invalid_id", "data": {"status": 404}}
    receipt = connect().receive(webhook(shop, "product.updated", body))
    assert (list(receipt.events), receipt.poll) == ([], True)


@pytest.mark.long
def test_an_importers_placeholder_is_no_product(world, shop):
    world.add_usual_tables("both").start()
    for sku in ("FILLED", "LEFT"):
        shop.add_import_placeholder(sku)
    world.wait()
    assert world.rows("products", "title") == {}
    world.run("INSERT INTO products (sku, title) VALUES ('LEFT', 'Ours')")
    assert "import" in world.letters()["LEFT"]
    shop.edit("FILLED", title="Shade", status="publish")
    shop.delete("LEFT", permanently=True)
    world.wait(30)
    assert world.rows("products", "title") == {"FILLED": ("Shade",), "LEFT": ("Ours",)}
    world.assert_at_rest()


@pytest.mark.long
def test_values_that_the_shop_takes_for_one_are_dead_letters(world, shop):
    shop.shop.terms.add_attribute("Color")
    world.add_usual_tables("both").start()
    world.run("INSERT INTO parent_products (sku, title) VALUES ('W', 'Wine')")
    world.run(
        "INSERT INTO products (sku, parent, options) VALUES ('W1', 'W', 'Color: Rose'), ('W2', 'W', 'Color: Rosé')"
    )
    world.run("INSERT INTO products (sku, title, attributes) VALUES ('MUG', 'Mug', 'Color: Rosé')")
    assert {key for key, reason in world.letters().items() if "accents" in reason} == {"W2", "MUG"}
    assert shop.catalogue()["W"]["variations"] == {"W1": {"Color": "Rose"}}
    assert world.rows("products", "attributes")["MUG"] == ("Color: Rosé",)
    world.run("UPDATE products SET options = replace(options, 'é', 'é wine'), attributes = attributes || ' wine'")
    assert shop.catalogue()["W"]["variations"]["W2"] == {"Color": "Rosé wine"}
    world.assert_at_rest()


@pytest.mark.long
def test_a_variation_keeps_an_image_of_its_own_that_its_parent_has_too(world, shop):
    shop.add_product("TEE", "Tee", "", None, type="variable", images=[{"src": FRONT}])
    (image,) = shop.item("TEE")["images"]
    shop.add_variation("TEE", "OWN", {"Size": "S"}, "9", None, image={"id": image["id"]})
    shop.add_variation("TEE", "NONE", {"Size": "M"}, "9", None)
    world.add_usual_tables("both").start()
    assert world.rows("products", "images") == {"OWN": (image["src"],), "NONE": (None,)}
    world.assert_at_rest()
