"""The event of an order, from a webhook or from GraphQL in the same shape."""

from __future__ import annotations

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.orders.details import order_object
from crdtsync.hub.connectors.shopify.orders.stock import OrderStock, Taken
from crdtsync.hub.connectors.shopify.records import end_of_second, gid, moment, money, number, seconds, tags, text
from crdtsync.hub.connectors.shopify.usage import Usage


def order_event(order: Node, usage: Usage, location: str) -> Event:
    """Unless orders are records, the event has only what stock movements need, and so no personal data.

    With a `location`, and if the order tells where it is fulfilled, `units` are those taken there.
    """
    stock = OrderStock(order)
    data = {
        "id": number(order["id"]),
        "name": order.get("name"),
        "created_at": moment(order["created_at"]),
        "sold_at": end_of_second(order["created_at"]),
        "cancelled_at": moment(order["cancelled_at"]) if order.get("cancelled_at") else None,
        "test": order.get("test", False),
        "lines": [
            _line(line, stock, usage, location if "assignments" in order else "") for line in order["line_items"]
        ],
    }
    if usage.order_records:
        data.update(
            email=text(order.get("email")),
            customer_id=number(order["customer"]["id"]) if order.get("customer") else None,
            currency=order.get("currency"),
            total_price=money(order.get("total_price")),
            financial_status=text(order.get("financial_status")),
            note=text(order.get("note")),
            tags=tags(order.get("tags")),
            order=order_object(order),
        )
    # Refunds and cancellation cannot be undone, so they order the states of one second.
    refunded = sum(row["quantity"] for refund in order.get("refunds") or () for row in refund["refund_line_items"])
    revisions = bool(order.get("cancelled_at")) + refunded
    version, ref = seconds(order["updated_at"]) + revisions / (revisions + 1), gid("Order", order["id"])
    changed = seconds(order["updated_at"], *(row["updated_at"] for row in order.get("assignments", ())))
    return Event("orders", data, time=changed, version=version, ref=ref, aliases=[ref] if usage.order_records else ())


def _line(line: Node, stock: OrderStock, usage: Usage, location: str) -> Node:
    id = number(line["id"])
    taken = (stock.by_location(id).get(location, Taken()) if location else stock.in_all(id)).as_fields()
    found = {"id": id, "sku": text(line.get("sku")), "quantity": line["quantity"], "units": taken["units"]}
    if usage.order_records:
        found.update(title=line.get("title"), price=money(line.get("price")))
    if usage.movements:
        variants = [gid("ProductVariant", line["variant_id"])] if line.get("variant_id") else []
        found.update(returns=taken["returns"], variants=variants)
    return found
