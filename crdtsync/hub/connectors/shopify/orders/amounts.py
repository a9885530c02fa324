"""Reads the amounts of an order and of its refunds, in the shape of a webhook; see `connectors/order_amounts.py`.

They are in the shop's currency.  Lines, shipping and the total still have what an edit has removed, which is a refund.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

from crdtsync.hub.connectors.order_amounts import (
    ZERO,
    Bill,
    add_first_skus,
    add_sku_holders,
    discount,
    fee,
    scaled,
    tax_at_rate,
    total_of,
)
from crdtsync.hub.connectors.shop_catalogue import options_text
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.records import money, number, text

NO_OPTIONS = "Default Title"  # of the only variant of a product without options


def sum_of(amounts: Iterable[Any]) -> Decimal:
    return sum(filter(None, map(money, amounts)), ZERO)


def order_amounts(order: Node) -> Node:
    included, tax = bool(order.get("taxes_included")), sum_of([order.get("total_tax")])
    lines, shipping_lines = [_line(line, included) for line in order["line_items"]], _shipping_lines(order)
    add_first_skus(lines, {number(line["id"]): line.get("variant_id") for line in order["line_items"]})
    add_sku_holders(lines, {number(line["id"]): _sold(line) for line in order["line_items"]})
    other_tax = tax - total_of(lines, "tax")
    fees = _import_charges(order, other_tax - sum_of(map(_tax, shipping_lines)))
    shipping = sum_of(line["price"] for line in shipping_lines) - sum_of(map(_allocated, shipping_lines))
    if included and shipping:
        shipping -= other_tax - total_of(fees, "tax")
    total = sum_of([order.get("total_price")])
    bill = Bill(number(order["id"]), total, shipping, tax, lines, _discounts(order), fees, _taxes(order))
    bill.fees += _outside_lines(order, bill.unexplained)
    return bill.amounts()


def _sold(line: Node) -> tuple[Any, Any]:
    """Return a line's SKU and its variant.  Only the title is left of a variant that has been deleted."""
    return text(line.get("sku")), line.get("variant_id") or line.get("title")


def _shop_money(bag: Node | None) -> Decimal:
    return sum_of([bag and bag["shop_money"]["amount"]])


def _tax(line: Node) -> Decimal:
    return sum_of(each["price"] for each in line.get("tax_lines") or ())


def _allocated(line: Node) -> Decimal:
    return sum_of(each["amount"] for each in line.get("discount_allocations") or ())


def _allocations(line: Node, includes_tax: bool) -> list[tuple[int, Decimal]]:
    """The index of each of a line's discounts, and what it takes off without tax."""
    rate = sum(Decimal(str(each.get("rate") or 0)) for each in line.get("tax_lines") or () if includes_tax)
    found = []
    for each in line.get("discount_allocations") or ():
        amount = sum_of([each["amount"]])
        net = (amount / (1 + rate)).quantize(amount, ROUND_HALF_UP)
        found.append((each.get("discount_application_index", 0), net))
    return found


def _line(line: Node, includes_tax: bool) -> Node:
    """`price` is the list price of one unit, which has tax if the shop's prices do."""
    price, tax = sum_of([line.get("price")]), _tax(line)
    total = price * line["quantity"] - _allocated(line) - (tax if includes_tax else 0)
    taken_off = sum_of(amount for _, amount in _allocations(line, includes_tax))
    return {
        "id": number(line["id"]),
        "sku": text(line.get("sku")),
        "title": line.get("title"),
        "options": _options(line),
        "quantity": line["quantity"],
        "price": price,
        "subtotal": total + taken_off,
        "discount": taken_off,
        "total": total,
        "tax": tax,
    }


def _options(line: Node) -> str | None:
    """The variant's title at the time of the sale, which lacks the options' names, and the line's properties.

    A property whose name begins with an underscore is an app's own, and hidden from the buyer.
    """
    title = text(line.get("variant_title"))
    properties = [(each["name"], text(each.get("value"))) for each in line.get("properties") or ()]
    options = [("", None if title == NO_OPTIONS else title), *properties]
    return options_text((name, value) for name, value in options if value and not name.startswith("_"))


def _shipping_lines(order: Node) -> list[Node]:
    """A subscription can leave them out of its webhooks."""
    lines: list[Node] = order.get("shipping_lines", [{"price": _shop_money(order.get("total_shipping_price_set"))}])
    return lines


def _discounts(order: Node) -> list[Node]:
    """Those that have taken something off.  Shopify numbers an order's discounts, and gives them no ids."""
    applications, found = dict(enumerate(order.get("discount_applications") or ())), dict[int, Node]()
    for name, lines in (("amount", order["line_items"]), ("shipping", _shipping_lines(order))):
        for line in lines:
            for index, amount in _allocations(line, bool(order.get("taxes_included"))):
                if index not in found:
                    named = applications.get(index, {})
                    code = text(named.get("code"))
                    found[index] = discount(f"{number(order['id'])}-{index}", code, code or text(named.get("title")))
                found[index][name] += amount
    return [found[index] for index in sorted(found)]


def _taxes(order: Node) -> list[Node]:
    """From the lines and the shipping, since the order's own list is documented to cover only the lines."""
    return list(_taxes_of(order, [*order["line_items"], *_shipping_lines(order)]).values())


def _taxes_of(order: Node, lines: list[Node]) -> dict[str, Node]:
    """By id."""
    taxes: dict[str, Node] = {}
    for each in (each for line in lines for each in line.get("tax_lines") or ()):
        percent = None if each.get("rate") is None else round(Decimal(str(each["rate"])) * 100, 4)
        title = text(each.get("title"))
        id = f"{number(order['id'])}-{percent}-{title}"
        taxes.setdefault(id, tax_at_rate(id, title, percent, ZERO))["amount"] += sum_of([each["price"]])
    return taxes


def refunded_taxes(order: Node, refunds: list[Node]) -> dict[str, Decimal]:
    """By the id of a tax.  A refund has one sum for each line and for shipping, which their rates share as charged."""
    rows = [row for refund in refunds for row in refund["refund_line_items"]]
    paid = [
        ([line], sum_of(row.get("total_tax") for row in rows if number(row["line_item_id"]) == number(line["id"])))
        for line in order["line_items"]
    ]
    on_shipping = total_of(map(refund_amounts, refunds), "tax") - sum_of(row.get("total_tax") for row in rows)
    refunded: dict[str, Decimal] = {}
    for lines, tax in (*paid, (_shipping_lines(order), on_shipping)):
        charged = {id: each["amount"] for id, each in _taxes_of(order, lines).items() if each["amount"]}
        for id, share in scaled(charged, tax).items() if charged else ():
            refunded[id] = refunded.get(id, ZERO) + share
    return refunded


def _import_charges(order: Node, tax: Decimal) -> list[Node]:
    """`tax` is what neither the lines nor the shipping have.  It goes to the first of them."""
    duties = None if order.get("duties_included") else order.get("original_total_duties_set")
    charges = (
        ("duties", "Duties", duties),
        ("fees", "Additional fees", order.get("original_total_additional_fees_set")),
    )
    fees = [
        fee(f"{number(order['id'])}-{id}", title, _shop_money(bag)) for id, title, bag in charges if _shop_money(bag)
    ]
    if fees:
        fees[0]["tax"] = tax
    return fees


def _outside_lines(order: Node, unexplained: Decimal) -> list[Node]:
    """A tip is usually a line, and a discount divided among the lines.  One that is not explains the rest exactly."""
    allocated = sum_of(map(_allocated, [*order["line_items"], *_shipping_lines(order)]))
    candidates = {
        "Tip": sum_of([order.get("total_tip_received")]),
        "Discount": min(allocated - sum_of([order.get("total_discounts")]), ZERO),
    }
    title = next((title for title, amount in candidates.items() if amount and amount == unexplained), None)
    return [fee(f"{number(order['id'])}-{title.lower()}", title, unexplained)] if title else []


def has_refunded_shipping(order: Node) -> bool:
    """A webhook need not have the tax on that."""
    return any(refund.get("refund_shipping_lines") for refund in order.get("refunds") or ())


def refund_amounts(refund: Node) -> Node:
    """Before 2024-10, refunded shipping was a negative adjustment."""
    adjustments = [each for each in refund.get("order_adjustments") or () if each.get("kind") == "shipping_refund"]
    lines = refund.get("refund_shipping_lines") or ()
    shipping = sum_of(_shop_money(each.get("subtotal_amount_set")) for each in lines)
    shipping_tax = sum_of(_shop_money(each.get("tax_amount_set")) for each in lines)
    shipping = shipping or ZERO - sum_of(each.get("amount") for each in adjustments)
    shipping_tax = shipping_tax or ZERO - sum_of(each.get("tax_amount") for each in adjustments)
    return {
        "amount": sum_of(each["amount"] for each in refund.get("transactions", ()) if each["kind"] == "refund"),
        "tax": sum_of(row.get("total_tax") for row in refund["refund_line_items"]) + shipping_tax,
        "shipping": shipping,
    }


def refunded_line(rows: list[Node], includes_tax: bool) -> Node:
    """`rows` are those of one line in a refund, which has one for each location and kind of restock."""
    total, tax = sum_of(row.get("subtotal") for row in rows), sum_of(row.get("total_tax") for row in rows)
    quantity = sum(row["quantity"] for row in rows)
    return {"quantity": quantity, "total": total - tax if includes_tax else total, "tax": tax}
