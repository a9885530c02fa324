"""Turns an order into an event: what each line has taken from stock, and from whose."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.connectors.order_amounts import add_first_skus, add_sku_holders
from crdtsync.hub.connectors.woocommerce.cancellations import CANCELLATION
from crdtsync.hub.connectors.woocommerce.events import MALFORMED, Item, malformed, meta_of, seconds, translate
from crdtsync.hub.connectors.woocommerce.order_lines import SoldSkus
from crdtsync.hub.connectors.woocommerce.order_object import (
    DRAFTS,
    amount,
    order_object,
    refunded_units,
    restocked_units,
    status_before_trash,
)
from crdtsync.hub.connectors.woocommerce.progress import has_sent_goods
from crdtsync.hub.connectors.woocommerce.stock_notes import HeldStock, may_have_returned_stock
from crdtsync.hub.spec import Flow

UNSOLD = ("pending", "cancelled", "failed", *DRAFTS)  # an order with one of these statuses holds no stock
OF_PARENT, WITHOUT_SKU = "parent", "own, without a SKU"  # whose stock a variation sells, unless plainly its own


class OrderEvents:
    """An order's line does not show whose stock it has taken, so that is noted when its variation is read."""

    def __init__(self, flows: Sequence[Flow], notes: Notes) -> None:
        self._notes, self._sold = notes, SoldSkus(notes)
        self._has_object = any(flow.resource == "orders" and not flow.movements for flow in flows)
        self._has_movements = any(flow.resource == "orders" and flow.movements for flow in flows)
        self._follows_levels = any(flow.resource == "products" and _may_have_levels(flow) for flow in flows)

    def note_variation(self, data: Item) -> None:
        name, stock = f"stock of {data['id']}", None
        if data.get("manage_stock") == "parent":
            stock = OF_PARENT
        elif data.get("manage_stock") is True and not data.get("sku"):
            stock = WITHOUT_SKU
        if self._notes.get(name) != stock:
            self._notes.put(name, stock)

    def needs_refunds(self, item: Item) -> bool:
        """Whether the event would say more with the refunds' lines and times, which take a request of their own."""
        try:
            return bool(item.get("refunds")) and (self._has_object or any(map(restocked_units, item["line_items"])))
        except MALFORMED:
            return False

    def needs_stock_notes(self, item: Item) -> bool:
        """Whether the event would say more with `held_stock`, which takes a request too."""
        try:
            return self._has_movements and may_have_returned_stock(item)
        except MALFORMED:
            return False

    def event(self, item: Item, refunds: list[Item] | None = None, held: HeldStock | None = None) -> Event:
        """An order in the trash is a deletion that has all its data, since it keeps the stock that it has taken."""
        event = translate("orders", item)
        if event.error:
            return event
        try:
            lines = [self._line(item, line, refunds or [], held) for line in item["line_items"]]
            sold_at = held.since if held else seconds(item.get("date_created_gmt")) or event.version
            event.data = {**item, "stock_lines": [line for line in lines if line], "stock_time": sold_at}
            if self._has_object:
                event.data["order"] = order_object(item, refunds)
                event.data["former_statuses"] = _former_statuses(item)
        except MALFORMED as error:
            return malformed("orders", item, error)
        return event

    def with_sold_skus(self, event: Event) -> Event:
        """Give the lines in `order` the SKUs with which they were first read.  It needs the hub's stored notes."""
        order = None if event.error else event.data.get("order")
        if order is not None and order["status"] != "draft":
            self._sold.note(event.data)
            skus = {str(line): sku for line, sku in self._sold.of(event.data).items()}
            for line in order["lines"]:
                line["sku"] = skus.get(line["id"], line["sku"])
            add_first_skus(order["lines"], self._sold.products(event.data))
            add_sku_holders(order["lines"], self._sold.history(event.data))
        return event

    def _line(self, item: Item, line: Item, refunds: list[Item], held: HeldStock | None) -> Item | None:
        """None for a line that has neither a SKU nor stock, such as a gift wrap."""
        reduced = meta_of(line).get("_reduced_stock")  # the shop's own count, net of restocked refunds
        if not line.get("sku") and reduced is None:
            return None
        taken = _whole(amount(reduced))
        sold = taken if reduced is not None else _whole(_units_by_status(item, line))
        found = {name: line.get(name) for name in ("id", "sku", "product_id", "variation_id")}
        found |= {"units": taken if self._follows_levels else sold, "sold": sold}
        returns = _returns(line, refunds) if reduced is not None or held else []
        if held and reduced is None and (rest := _whole(amount(line["quantity"]) - restocked_units(line))) > 0:
            returns.append({"amount": rest, "at": held.until})
        return found | {"returns": returns} | self._holders(line)

    def _holders(self, line: Item) -> Item:
        """The aliases of the records that may hold the line's stock, the likeliest first."""
        product, variation = line.get("product_id"), line.get("variation_id")
        if not variation:  # a line loses the id of a variation that is deleted, and of a product
            return {"holders": [f"parents:{product}", f"products:{product}"] if product else []}
        own, parent = f"products:{variation}", f"parents:{product}"
        stock = self._notes.get(f"stock of {variation}")
        if stock == WITHOUT_SKU:  # the line has the SKU of its product, whose stock it has not touched
            return {"holders": [own], "sku": None}
        return {"holders": [parent, own] if stock == OF_PARENT else [own, parent]}


def _may_have_levels(flow: Flow) -> bool:
    return not flow.map or bool(flow.transform) or any("stock_quantity" in path for path in flow.map.values())


def _former_statuses(item: Item) -> list[str]:
    """See `commerce/orders/statuses.py`."""
    is_cancelled_by_hub = any(key.startswith(CANCELLATION) for key in meta_of(item))
    return ["cancelled"] * is_cancelled_by_hub + ["shipped"] * (item["status"] == "cancelled" and has_sent_goods(item))


def _units_by_status(item: Item, line: Item) -> Decimal:
    """What a line would hold if its product managed stock."""
    status = status_before_trash(item) if item["status"] == "trash" else item["status"]
    was_never_paid = status == "refunded" and not item.get("date_paid_gmt")
    return Decimal(0) if status in UNSOLD or was_never_paid else amount(line["quantity"]) - restocked_units(line)


def _returns(line: Item, refunds: list[Item]) -> list[Item]:
    """If only some refunds have restocked, the earliest are taken for those, so that no count is raised on a guess."""
    left, returns = restocked_units(line), []
    for refund in sorted(refunds, key=lambda refund: refund["id"]):
        if units := min(left, refunded_units(refund)[line["id"]]):
            returns.append({"amount": units, "at": seconds(refund["date_created_gmt"])})
            left -= units
    return returns


def _whole(units: Decimal) -> int | Decimal:
    return int(units) if units == int(units) else units
