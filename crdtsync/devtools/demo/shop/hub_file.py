"""The demo's hub file."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from crdtsync.devtools.demo.shop.scale import Scale
from crdtsync.devtools.demo.shop.web_shop import DOMAIN

SHOPS = ("shopify", "woo")
REVIEW_ABOVE = 50  # a larger change of a price waits for a person

HUB_FILE = """\
[hub]
listen = "{listen}"

{systems}
[entities.product.fields]
title = "manual"
price = {{ merge = "rank", order = ["erp", "shopify", "woo"], type = "decimal", review_above = {review}, priority = 1 }}
stock = {{ merge = "ledger", min = 0 }}

[entities.customer]
ids = "local"
resource = "customers"
match = "email"
fields = {{ email = {{}}, first_name = {{}}, last_name = {{}} }}

[entities.order]
ids = "local"
resource = "orders"
foreign_keys = {{ customer_id = "customer" }}

[entities.order_line]
ids = "local"
resource = "order_lines"
foreign_keys = {{ order_id = "order", sku = "product" }}
fields = {{ order_id = {{}}, sku = {{}}, quantity = {{}}, price.type = "decimal" }}

[entities.shipment]
ids = "local"
resource = "shipments"
foreign_keys = {{ order_id = "order" }}

[entities.shipment_line]
ids = "local"
resource = "shipment_lines"
foreign_keys = {{ shipment_id = "shipment", line_id = "order_line" }}

# Products and their stock

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
map = {{ title = "name", price = "list_price", stock = "stock" }}
{schedule}
[[flows]]
system = {shops}
entity = "product"
direction = "both"
resource = "products"

[[flows]]
system = {shops}
entity = "product"
direction = "in"
resource = "orders"
movements = "stock"

# Orders, from the shops to the ERP

{orders}
[[flows]]
system = {shops}
entity = "customer"
direction = "in"
each = "order.customer"

[[flows]]
system = {shops}
entity = "order_line"
direction = "in"
each = "order.lines"

[[flows]]
system = "erp"
entity = ["customer", "order", "order_line"]
direction = "out"

# Shipments, from the ERP to the shops

[[flows]]
system = "erp"
entity = ["shipment", "shipment_line"]
direction = "in"

[[flows]]
system = {shops}
entity = "shipment"
direction = "out"
resource = "shipments"
lines = "shipment_line"
"""
ORDER_FLOW = """\
[[flows]]
system = "{shop}"
entity = "order"
direction = "in"
resource = "orders"
map = {{ shop = "'{shop}'", reference = "order.id", customer_id = "order.customer.id", status = "order.status" }}
{condition}"""
CONDITION = """where = "ends_with(order.customer.email || '', '{ending}')"\n"""
SCHEDULE = """tier = "batch"\nevery = {seconds}\n"""


def hub_file(listen: str, systems: Mapping[str, Mapping[str, Any]], scale: Scale) -> str:
    """`systems` has the keys of each system's table."""
    condition = CONDITION.format(ending=scale.household_ending + DOMAIN) if scale.household_ending else ""
    return HUB_FILE.format(
        listen=listen,
        systems="\n".join(_system(name, settings) for name, settings in systems.items()),
        review=REVIEW_ABOVE,
        schedule=SCHEDULE.format(seconds=scale.erp_write_seconds) if scale.erp_write_seconds else "",
        shops=json.dumps(SHOPS),
        orders="\n".join(ORDER_FLOW.format(shop=shop, condition=condition) for shop in SHOPS),
    )


def _system(name: str, settings: Mapping[str, Any]) -> str:
    return f"[systems.{name}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
