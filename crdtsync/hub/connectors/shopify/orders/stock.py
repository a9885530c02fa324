"""What each line of an order has taken from stock, and where.

Units leave with the sale.  They come back only where Shopify says that it restocked them: with a refund, with the
disposition of a return, or with a cancellation.  A line's current quantity says nothing about that, because it falls as
soon as a return is opened.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.records import end_of_second, number


class Restock(NamedTuple):
    units: int
    at: datetime
    location: str | None  # None: where the units were taken
    unshipped: bool = False  # so they have also left their fulfillment order


@dataclass
class Taken:
    """Says what one line has taken from stock, in all or at one location."""

    sold: int = 0
    restocks: list[Restock] = field(default_factory=list)

    @property
    def units(self) -> int:
        return self.sold - sum(each.units for each in self.restocks)


def _location(row: Node) -> str | None:
    return number(row["location_id"]) if row.get("location_id") else None


class OrderStock:
    """`order` has the shape of a webhook."""

    def __init__(self, order: Node) -> None:
        self.is_routed = "assignments" in order  # it tells which locations fulfil it
        self._quantities = {number(line["id"]): line["quantity"] for line in order["line_items"]}
        self._restocks: dict[str, list[Restock]] = defaultdict(list)
        self._removed = Counter[str]()  # refunded or returned, with or without restocking
        self._assigned: dict[str, list[tuple[str, int]]] = defaultdict(list)
        for row in order.get("assignments", ()):
            self._assigned[number(row["line_item_id"])].append((_location(row) or "", row["quantity"]))
        self._add_refunds(order, self._add_dispositions(order))
        for line, quantity in self._quantities.items() if order.get("cancelled_at") else ():
            if (rest := quantity - self._removed[line]) > 0:  # no refund says what became of them
                self._restocks[line].append(Restock(rest, end_of_second(order["cancelled_at"]), None))
                self._removed[line] += rest

    def in_all(self, line: str) -> Taken:
        return Taken(self._quantities[line], self._restocks[line])

    def by_location(self, line: str) -> dict[str, Taken]:
        """Units that no location is known to fulfil are left out: Shopify has yet to route them, or hides them."""
        places: dict[str, Taken] = defaultdict(Taken)
        withdrawn = [(each.location, each.units) for each in self._restocks[line] if each.unshipped and each.location]
        left = self._quantities[line]
        for location, units in (*withdrawn, *self._assigned[line]):
            places[location].sold += min(left, units)
            left -= min(left, units)
        # Units that were removed without restocking are in no fulfillment order any more.
        known = [*places, *(rows[0][0] for rows in self._assigned.values() if rows)]
        usual = known[0] if known else ""
        places[usual].sold += max(0, min(left, self._removed[line] - sum(units for _, units in withdrawn)))
        for each in self._restocks[line]:
            places[each.location or usual].restocks.append(each)
        return {location: taken for location, taken in places.items() if location and (taken.sold or taken.restocks)}

    def _add_dispositions(self, order: Node) -> Counter[tuple[str, str]]:
        """Returns the units that have a disposition, by return and line."""
        disposed = Counter[tuple[str, str]]()
        for row in order.get("dispositions", ()):
            if row["restocked"]:
                line = number(row["line_item_id"])
                self._restocks[line].append(Restock(row["quantity"], end_of_second(row["created_at"]), _location(row)))
                self._removed[line] += row["quantity"]
                disposed[number(row["return_id"]), line] += row["quantity"]
        return disposed

    def _add_refunds(self, order: Node, disposed: Counter[tuple[str, str]]) -> None:
        """The refund of a return may name the units that its disposition has restocked.  They count once."""
        for refund in order.get("refunds") or ():
            at = end_of_second(refund.get("created_at") or order["updated_at"])
            of_return = number(refund["return"]["id"]) if refund.get("return") else ""
            for row in refund["refund_line_items"]:
                line = number(row["line_item_id"])
                counted = min(row["quantity"], disposed[of_return, line])
                disposed[of_return, line] -= counted
                self._removed[line] += (units := row["quantity"] - counted)
                if units and row["restock_type"] != "no_restock":
                    self._restocks[line].append(Restock(units, at, _location(row), row["restock_type"] == "cancel"))


def has_returns(order: Node) -> bool:
    """Whether a webhook shows signs of a return.  It does not tell whether the return was restocked."""
    refunds, refunded = order.get("refunds") or (), Counter[str]()
    for row in (row for refund in refunds for row in refund["refund_line_items"]):
        refunded[number(row["line_item_id"])] += row["quantity"]
    missing = any(
        line.get("current_quantity", line["quantity"]) < line["quantity"] - refunded[number(line["id"])]
        for line in order["line_items"]
    )
    return missing or bool(order.get("returns")) or any(refund.get("return") for refund in refunds)
