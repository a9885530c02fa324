"""What the Shopify tests share."""

import base64
import hmac
import json
import os
from pathlib import Path

import pytest

from crdtsync.hub import config
from crdtsync.hub.config import checks as config_checks
from crdtsync.hub.connector import Request, Write
from crdtsync.testing.shopify import ShopifyStandIn
from tests.hub.contract import SECONDS
from tests.system.integration.waiting import until

SCHEMA = "shopify/admin_schema_2026-10.json.gz"
PRODUCTS = 'entity = "product"\ndirection = "both"'
MOVEMENTS = 'entity = "product"\ndirection = "in"\nmovements = "stock"'
ORDERS = 'entity = "order"\ndirection = "in"\nresource = "orders"'
CUSTOMERS = 'entity = "customer"\ndirection = "in"\nresource = "customers"'
ENTITIES = """
[entities.product.fields]
title = "lww"
price = { merge = "lww", type = "decimal" }
tags = "lww"
stock = { merge = "ledger", min = 0 }
[entities.order]
[entities.customer]
"""
ERP = """
[systems.erp]
type = "tests.hub.fakes:Log"
[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
"""
QUICK = '\nbackoff = "20ms"\nbackoff_max = "100ms"\nbreaker_pause = "100ms"'


def stand_in(**options):
    """Where the samples are at hand, every query of every test is also validated with the real schema."""
    samples = os.environ.get("HUB_TEST_SAMPLES")
    return ShopifyStandIn(schema=Path(samples, SCHEMA) if samples else None, **options)


@pytest.fixture
def shop():
    with stand_in() as shop:
        yield shop


def hub_file(settings, *flows):
    keys = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items() if value is not None)
    tables = "".join(f'[[flows]]\nsystem = "shopify"\n{flow}\n' for flow in flows or [PRODUCTS])
    return f'[hub]\nlisten = "127.0.0.1:0"\n{ENTITIES}[systems.shopify]\n{keys}{tables}'


@pytest.fixture
def connect(shop):
    """`connect(*flows, **settings)` makes a connector for the shop.  A setting that is None is left out."""
    made = []

    def connect(*flows, **settings):
        parsed = config.parse(hub_file(shop.settings | settings, *flows))
        made.append(config_checks.new_connector(parsed, "shopify"))
        return made[-1]

    yield connect
    for connector in made:
        connector.close()


def signed(topic, body, secret=ShopifyStandIn.webhook_secret, **headers):
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    signature = base64.b64encode(hmac.digest(secret.encode(), body, "sha256")).decode()
    fixed = {"x-shopify-topic": topic, "x-shopify-webhook-id": "delivery", "x-shopify-hmac-sha256": signature}
    return Request("POST", "", fixed | headers, body)


def captured(shop):
    """A list that collects the shop's webhooks as requests, instead of their being sent."""
    requests = []

    def send(build, **_):
        headers, body = build()
        requests.append(Request("POST", "", {name.lower(): value for name, value in headers.items()}, body))

    shop.webhook_url, shop.webhooks.send = "http://127.0.0.1/hooks/shopify", send
    return requests


def events(pages):
    return [event for page in pages for event in page.events]


def scanned(connector):
    return {event.data["sku"]: event for event in events(connector.scan(connector.flows[0], None))}


def change(sku, known=None, ref=None, **values):
    return Write(sku, {"sku": sku}, values, values, known=known or {}, ref=ref, id=f"{sku}{values}")


def write(connector, *writes):
    return connector.write(connector.flows[0], writes)


def received(connector, requests):
    return [event for request in requests for event in connector.receive(request).events]


def start(connector):
    return list(connector.poll(None))[-1].position


def units(event):
    return {line["sku"]: line["units"] for line in event.data["lines"]}


def interfere(monkeypatch, shop, word, action, *, after=False):
    """Run an action once, just before or after the first request whose query has the word."""
    execute, actions = shop.api.execute, [action]

    def wrapper(query, variables):
        due = actions.pop() if word in query and actions else lambda: None
        if not after:
            due()
        answer = execute(query, variables)
        if after:
            due()
        return answer

    monkeypatch.setattr(shop.api, "execute", wrapper)


def attach(shop, running):
    shop.webhook_url = f"http://{running.address}/hooks/shopify"
    until(lambda: running.pipeline.state.rows.get("~hub/positions/shopify/poll") is not None, SECONDS)
    return running


def agree(shop, erp, field, expected):
    def found():
        return {sku: (shop.products()[sku][field], erp.get(sku, field, "products")) for sku in expected}

    try:
        until(lambda: found() == {sku: (value, value) for sku, value in expected.items()}, SECONDS)
    except AssertionError:
        pytest.fail(f"{field} in the shop and the ERP is {found()}, not {expected}")
