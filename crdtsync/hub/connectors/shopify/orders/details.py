"""The object `order` of an event, which has the same names for every kind of shop."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from decimal import Decimal
from typing import Any

from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.records import moment, money, number, text

PAYMENTS = {"partially_paid": "pending", "voided": "failed", "expired": "failed", None: "pending"}  # others are equal
ADDRESS = {
    "name": "name",
    "company": "company",
    "line1": "address1",
    "line2": "address2",
    "postcode": "zip",
    "city": "city",
    "region": "province_code",
    "country": "country_code",
    "phone": "phone",
}
CANCELLING = timedelta(minutes=1)  # the longest that Shopify's job is taken to need


def order_object(order: Node) -> Node:
    """`order` has the shape of a webhook.  Amounts are in the shop's currency; `shipping` is without tax."""
    included, payment = bool(order.get("taxes_included")), text(order.get("financial_status"))
    lines = [_line(line, included) for line in order["line_items"]]
    tax = _sum([order.get("total_tax")])
    shipping = _sum([(order.get("total_shipping_price_set") or {}).get("shop_money", {}).get("amount")])
    if included and shipping:
        shipping -= tax - _sum(line["tax"] for line in lines)
    shipped = order.get("fulfillment_status") == "fulfilled"
    found = {
        "id": number(order["id"]),
        "number": text(order.get("name")),
        "created_at": moment(order["created_at"]),
        "status": "cancelled" if order.get("cancelled_at") else "shipped" if shipped else "open",
        "payment": PAYMENTS.get(payment, payment),
        "currency": order.get("currency"),
        "total": money(order.get("total_price")),
        "shipping": shipping,
        "tax": tax,
        "note": text(order.get("note")),
        "shipping_address": _address(order.get("shipping_address")),
        "billing_address": _address(order.get("billing_address")),
        "customer": _customer(order),
        "lines": lines,
    }
    if tells_refunds(order):
        refunds = (_refund(refund, order) for refund in order["refunds"])
        found["refunds"] = [refund for refund in refunds if not _only_cancels(refund, order)]
    return found


def tells_refunds(order: Node) -> bool:
    """A webhook has the amounts of refunds in the buyer's currency, and may come before their payment has gone out."""
    payments = [each for refund in order.get("refunds") or () for each in refund.get("transactions", ())]
    foreign = order.get("presentment_currency", order.get("currency")) != order.get("currency")
    return "refunds" in order and not any(foreign or each["status"] != "success" for each in payments)


def _sum(amounts: Iterable[Any]) -> Decimal:
    return sum(filter(None, map(money, amounts)), Decimal("0.00"))


def _address(address: Node | None) -> Node | None:
    return {name: text(address.get(key)) for name, key in ADDRESS.items()} if address else None


def _customer(order: Node) -> Node | None:
    who = order.get("customer") or {}
    customer = {
        "id": number(who["id"]) if who.get("id") else None,
        "email": text((who or order).get("email")),
        "first_name": text(who.get("first_name")),
        "last_name": text(who.get("last_name")),
        "phone": text((who or order).get("phone")),
    }
    return customer if any(customer.values()) else None


def _line(line: Node, includes_tax: bool) -> Node:
    """`total` is after discounts and without tax."""
    price, tax = _sum([line.get("price")]), _sum(each["price"] for each in line.get("tax_lines", ()))
    total = price * line["quantity"] - _sum(each["amount"] for each in line.get("discount_allocations", ()))
    return {
        "id": number(line["id"]),
        "sku": text(line.get("sku")),
        "title": line.get("title"),
        "quantity": line["quantity"],
        "price": price,
        "total": total - tax if includes_tax else total,
        "tax": tax,
    }


def _refund(refund: Node, order: Node) -> Node:
    of_return = number(refund["return"]["id"]) if refund.get("return") else ""
    disposed = {
        number(row["line_item_id"])
        for row in order.get("dispositions", ())
        if row["restocked"] and number(row["return_id"]) == of_return
    }
    lines = [
        {
            "line_id": number(row["line_item_id"]),
            "quantity": row["quantity"],
            "restocked": row["restock_type"] != "no_restock" or number(row["line_item_id"]) in disposed,
        }
        for row in refund["refund_line_items"]
    ]
    return {
        "id": number(refund["id"]),
        "amount": _sum(each["amount"] for each in refund.get("transactions", ()) if each["kind"] == "refund"),
        "reason": text(refund.get("note")),
        "created_at": moment(refund.get("created_at") or order["updated_at"]),
        "lines": lines,
    }


def _only_cancels(refund: Node, order: Node) -> bool:
    """Shopify records a cancellation as a refund even if no money went back."""
    cancelled = order.get("cancelled_at")
    return bool(cancelled and not refund["amount"] and refund["created_at"] >= moment(cancelled) - CANCELLING)
