"""Compares the orders that were placed with the ERP's, and the ERP's shipments with those that reached the shops.

Nothing here uses crdtsync's store or hub.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple, TypeVar

Lines = tuple[tuple[str, int], ...]  # SKU and quantity, sorted


def lines_of(pairs: Iterable[tuple[str, int]]) -> Lines:
    return tuple(sorted(pairs))


class Order(NamedTuple):
    id: str  # in its shop
    customer: str | None  # the email address
    lines: Lines
    status: str = "shipped"  # as every order has to end


class Shipment(NamedTuple):
    order: str  # its id in the shop
    carrier: str | None
    tracking_number: str | None
    lines: Lines


class Fault(NamedTuple):
    order: str
    text: str


class OrderBook(NamedTuple):
    """The orders and shipments of one shop.  One that a system has twice is listed twice."""

    placed: Sequence[Order]  # by the replay
    in_erp: Sequence[Order]
    sent: Sequence[Shipment]  # according to the ERP
    in_shop: Sequence[Shipment]

    def order_faults(self) -> list[Fault]:
        """Empty if each order is in the ERP once, with its customer and all its lines, and the ERP has no others."""
        missing = [Fault(one.id, f"the ERP lacks {one}") for one in _surplus(self.placed, self.in_erp)]
        return missing + [Fault(one.id, f"the ERP has an extra {one}") for one in _surplus(self.in_erp, self.placed)]

    def shipment_faults(self) -> list[Fault]:
        """Empty if each shipment is in the shop once, and those of each order add up to what was ordered."""
        faults = [Fault(one.order, f"the shop lacks {one}") for one in _surplus(self.sent, self.in_shop)]
        faults += [Fault(one.order, f"the shop has an extra {one}") for one in _surplus(self.in_shop, self.sent)]
        shipped: dict[str, Counter[str]] = {}
        for shipment in self.in_shop:
            shipped.setdefault(shipment.order, Counter()).update(dict(shipment.lines))
        for order in self.placed:
            if (lines := lines_of(shipped.get(order.id, Counter()).items())) != order.lines:
                faults.append(Fault(order.id, f"order {order.id} has shipped {lines} of {order.lines}"))
        return faults

    @property
    def partial_shipments(self) -> int:
        """Those in the shop that have only a part of their order."""
        ordered = {order.id: order.lines for order in self.placed}
        return sum(shipment.lines != ordered.get(shipment.order) for shipment in self.in_shop)


Row = TypeVar("Row", Order, Shipment)


def _surplus(these: Iterable[Row], those: Iterable[Row]) -> list[Row]:
    """Each of `these` as often as `those` lack it."""
    return list((Counter(these) - Counter(those)).elements())


def count_orders(faults: Iterable[Fault]) -> int:
    return len({fault.order for fault in faults})
