"""Values that follow from a shop's order, and that an ERP's tables often want.  Each function is a `transform`."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.config.adapting import with_holder
from crdtsync.hub.connectors.order_amounts import total_of

Values = dict[str, Any]


def of_order(fields: Values, data: Values) -> Values:
    order = data["order"]
    shipping_tax = order["tax"] - total_of(order["lines"], "tax") - total_of(order["fees"], "tax")
    return fields | {
        "reference": f"{fields['shop']}-{order['number']}",
        "email": (order.get("customer") or {}).get("email"),
        "net_total": order["total"] - order["tax"],
        "gross_shipping": order["shipping"] + shipping_tax,
    }


def of_line(fields: Values, line: Values) -> Values:
    """The shops give only the tax after discounts, so the amounts before them take the same share."""
    total, tax = line["total"], line["tax"]
    subtotal = line["subtotal"] + ((tax * line["subtotal"] / total).quantize(tax) if total else 0)
    position = [each["id"] for each in line["parent"]["order"]["lines"]].index(line["id"]) + 1
    values = {"position": position, "gross_total": total + tax, "gross_subtotal": subtotal}
    values |= {"gross_price": round(subtotal / line["quantity"], 6)} if line["quantity"] else {}
    return fields | values | ({"product": line.get("first_sku", fields["sku"])} if "sku" in fields else {})


def of_line_by_product(fields: Values, line: Values) -> Values:
    """Like `of_line`, where `product` tells an order's rows apart, so that it must differ if a SKU was used again."""
    values = of_line(fields, line)
    if values.get("product") and (earlier := line.get("earlier_holders")):
        values["product"] = with_holder(values["product"], earlier + 1)
    return values


def of_customer(fields: Values, _data: Values) -> Values:
    """A buyer need not give a name, but a table's only column for it is seldom meant to stay empty."""
    name = " ".join(filter(None, (fields.get("first_name"), fields.get("last_name"))))
    return fields | {"name": name or fields.get("email")}
