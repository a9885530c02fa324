"""Writes shipments.  WooCommerce's own fulfillments are switched off by default, so this uses what every shop has.

A shipment is an entry in its order's metadata, and a note for people.  The note is written first and the entry last,
together with the status `completed` if that is due.  So an entry proves that all of it was done.
"""

from __future__ import annotations

from collections import Counter
from decimal import Decimal
from typing import Any

from crdtsync.hub.connectors.woocommerce.events import Item, meta_of
from crdtsync.hub.connectors.woocommerce.order_object import DRAFTS, SHIPMENT, refunded_units, shipments_of
from crdtsync.hub.connectors.woocommerce.order_writes import OrderWriter, Rejected, as_id, digest
from crdtsync.hub.connectors.woocommerce.product_values import number
from crdtsync.hub.connectors.woocommerce.texts import as_text, from_html, stored_sku

TRACKING = ("carrier", "tracking_number", "tracking_url")
CLOSED = ("cancelled", "refunded", "failed", *DRAFTS)
UNCAPTURED = ("pending", "authorized")  # a PayPal payment in such a state is captured when its order is completed

Units = Counter[int]  # by the id of the order's line
Asked = tuple[int | None, str, int]  # the id of a line or else a SKU, and a quantity


class ShipmentWriter(OrderWriter):
    def apply(self, order: Item, data: Item, mark: str) -> None:
        key, others = SHIPMENT + mark, shipments_of(order)
        earlier = others.pop(key, None)
        asked, tracking = _asked(data.get("lines")), {name: as_text(data.get(name)).strip() for name in TRACKING}
        # Digests are compared, because the shop may store a text in another form.
        shipment: Item = {**tracking, "lines_digest": digest(asked), "tracking_digest": digest(tracking)}
        shipped = sum((_units_of(each) for each in others.values()), Units())
        if earlier is None:
            self._create(order, key, shipment, asked, shipped)
            return
        if earlier["lines_digest"] != shipment["lines_digest"] and not self._is_same(order, asked, shipped, earlier):
            raise Rejected(
                f"This shipment is in order {order['id']} already, with other lines. Change them back, and record what "
                "was missing as another shipment."
            )
        if earlier["tracking_digest"] != shipment["tracking_digest"]:
            self.require_live(order)
            shipment = earlier | shipment | {"revision": int(earlier["revision"]) + 1}
            self._announce(order, key, shipment, "New tracking details for")
            self.update(order, key, shipment)

    def _create(self, order: Item, key: str, shipment: Item, asked: list[Asked] | None, shipped: Units) -> None:
        self.require_live(order)
        if order["status"] in CLOSED:
            raise Rejected(
                f"Order {order['id']} is {order['status']} in the shop. If it has shipped all the same, reopen it "
                "there and replay this letter."
            )
        due = self._due(order, shipped)
        units = due if asked is None else _allocated(order, asked, shipped)
        if not units:
            raise Rejected(f"Order {order['id']} has nothing left to ship. Drop this letter if it is a second entry.")
        lines = [{"id": line, "quantity": quantity} for line, quantity in units.items()]
        shipment = shipment | {"lines": lines, "is_last": self._are_virtual(order, due - units), "revision": 0}
        self._announce(order, key, shipment, "Shipped:")
        self.update(order, key, shipment, "completed" if shipment["is_last"] and self._may_complete(order) else "")

    def _due(self, order: Item, shipped: Units) -> Units:
        """What is neither shipped nor refunded."""
        refunds = self.api.refunds(order["id"]) if order.get("refunds") else []
        return _ordered(order) - shipped - refunded_units(*refunds)

    def _are_virtual(self, order: Item, rest: Units) -> bool:
        """Whether no parcel has to follow for these units.  A line that has taken stock is taken for goods, unread."""
        lines = [line for line in order["line_items"] if line["id"] in rest]
        if any("_reduced_stock" in meta_of(line) or not line.get("product_id") for line in lines):
            return False
        products = (self.api.one(f"products/{line.get('variation_id') or line['product_id']:d}") for line in lines)
        return all(product and product.get("virtual") for product in products)

    def _is_same(self, order: Item, asked: list[Asked] | None, shipped: Units, earlier: Item) -> bool:
        """Whether the lines are only named in another way than before."""
        try:
            units = self._due(order, shipped) if asked is None else _allocated(order, asked, shipped)
        except Rejected:
            return False
        return units == _units_of(earlier)

    def _may_complete(self, order: Item) -> bool:
        """That status marks an order as paid, and makes many gateways capture its payment."""
        options = self.flow.options
        if options.capture:
            return bool(options.complete) and order["status"] in ("processing", "on-hold")
        if as_text(meta_of(order).get("_paypal_status")).lower() in UNCAPTURED:
            return False
        return bool(options.complete) and order["status"] == "processing" and self.is_passive(order)

    def _announce(self, order: Item, key: str, shipment: Item, heading: str) -> None:
        names = {line["id"]: from_html(line["name"]) for line in order["line_items"]}
        goods = ", ".join(
            f"{units} x {names.get(line, 'a removed item')}" for line, units in _units_of(shipment).items()
        )
        labels = {"carrier": "Carrier: ", "tracking_number": "Tracking number: ", "tracking_url": ""}
        text = "\n".join(
            [f"{heading} {goods}", *(labels[name] + shipment[name] for name in TRACKING if shipment[name])]
        )
        mark = digest(key, shipment["revision"], text)
        self.add_note(order, "shipment", mark, text + "\n", to_customer=self.flow.options.notify_customer)


def _ordered(order: Item) -> Units:
    return Units({line["id"]: line["quantity"] for line in order["line_items"]})


def _units_of(shipment: Item) -> Units:
    return Units({int(line["id"]): int(line["quantity"]) for line in shipment["lines"]})


def _asked(lines: Any) -> list[Asked] | None:
    """None stands for all that is due.  Lines with an id come first, so that a SKU does not take their units."""
    if lines is None:
        return None
    if not isinstance(lines, list) or not lines or not all(isinstance(line, dict) for line in lines):
        raise Rejected("`lines` must be a list with at least one line, or null for all that is unshipped.")
    asked = []
    for line in lines:
        line_id, sku = as_id(line.get("line_id")), as_text(line.get("sku"))
        quantity = number(line.get("quantity")) or Decimal(0)
        if not 0 < quantity < 1e9 or quantity % 1 or (line_id is None and not sku):
            raise Rejected(f"A line needs `line_id` or `sku`, and a whole `quantity` above 0. This has {line!r:.200}.")
        asked.append((line_id, sku if line_id is None else "", int(quantity)))
    return sorted(asked, key=lambda line: (line[0] is None, line[0] or 0, line[1:]))


def _allocated(order: Item, asked: list[Asked], shipped: Units) -> Units:
    """The units of each of the order's lines.  Several of them can have one SKU."""
    left, units = _ordered(order) - shipped, Units()
    for line_id, sku, quantity in asked:
        name = f"the SKU {sku!r}" if line_id is None else f"the id {line_id}"
        lines = [line["id"] for line in order["line_items"] if line["id"] == line_id or _has_sku(line, sku)]
        if not lines:
            raise Rejected(f"Order {order['id']} has no line with {name}. Correct the shipment or the order.")
        if quantity > (available := sum(left[line] - units[line] for line in lines)):
            raise Rejected(
                f"The shipment has {quantity} of the line with {name}, but order {order['id']} has {available} left to "
                "ship. Correct the shipment or the order."
            )
        missing = quantity
        for line in lines:
            taken = min(missing, left[line] - units[line])
            units[line], missing = units[line] + taken, missing - taken
    return +units


def _has_sku(line: Item, sku: str) -> bool:
    return bool(sku) and as_text(line.get("sku")).casefold() == stored_sku(sku).casefold()
