"""Finds the units of a shipment in an order's fulfillment orders."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.records import is_id, number, text, whole

Lines = dict[str, int]  # units by "line ID" or "SKU NAME", which are also the words for them in messages
READY = ("OPEN", "IN_PROGRESS")
WAITING = ("ON_HOLD", "SCHEDULED")


@dataclass
class Parcel:
    """What one location ships, which is one fulfillment."""

    units: Counter[str] = field(default_factory=Counter)  # by the id of the order's line
    picks: dict[str, Counter[str]] = field(default_factory=dict)  # by fulfillment order, and by its line

    def input(self) -> list[Node]:
        return [
            {
                "fulfillmentOrderId": part,
                "fulfillmentOrderLineItems": [{"id": id, "quantity": units} for id, units in lines.items()],
            }
            for part, lines in self.picks.items()
        ]


def names_of(line_item: Node) -> tuple[str, str]:
    return f"line {number(line_item['id'])}", f"SKU {line_item['sku']}"


def wanted_lines(given: Any) -> Lines | None:
    """The `lines` of a write.  None stands for all that is unshipped.  Raises ValueError."""
    if given is None:
        return None
    if not (isinstance(given, list | tuple) and given and all(isinstance(line, Mapping) for line in given)):
        raise ValueError("`lines` must be a list of at least one line. Leave it out to ship all that is unshipped.")
    lines = Counter[str]()
    for index, line in enumerate(given, 1):
        id, sku = text(line.get("line_id")), text(line.get("sku"))
        if not (is_id(id) if id else sku):
            raise ValueError(f"Line {index} of the shipment needs a `sku`, or the `line_id` that it has in Shopify.")
        try:
            units = whole(line.get("quantity"))
        except (ValueError, ArithmeticError):
            units = 0
        if units < 1:
            raise ValueError(f"Line {index} of the shipment needs a whole `quantity` of 1 or more.")
        lines[f"line {number(id)}" if id else f"SKU {sku}"] += units
    return dict(lines)


def pick(parts: list[Node], lines: Lines | None, preferred: str) -> list[Parcel]:
    """Takes the units from the location `preferred` first.  Raises ValueError if the order does not have them."""
    waiting = any(part["status"] in WAITING for part in parts)
    ready = sorted((part for part in parts if part["status"] in READY), key=lambda part: _location(part) != preferred)
    rows = [(part, row) for part in ready for row in part["lineItems"]]
    left = {row["id"]: row["remainingQuantity"] for _, row in rows}
    if lines is None:
        if waiting or not any(left.values()):
            raise ValueError(_shortage("all of the order" if waiting else "anything", waiting))
        lines = Counter[str]()
        for _, row in rows:
            lines[names_of(row["lineItem"])[0]] += row["remainingQuantity"]
    parcels: dict[str, Parcel] = {}
    for name, wanted in sorted(lines.items(), key=lambda line: line[0].startswith("SKU")):  # a SKU takes what is left
        missing = wanted
        for part, row in rows:
            if name in names_of(row["lineItem"]) and (units := min(missing, left[row["id"]])):
                parcel = parcels.setdefault(_location(part), Parcel())
                parcel.units[number(row["lineItem"]["id"])] += units
                parcel.picks.setdefault(part["id"], Counter())[row["id"]] += units
                left[row["id"]] -= units
                missing -= units
        if missing:
            raise ValueError(_shortage(f"{wanted} of {name}, only {wanted - missing}", waiting))
    return list(parcels.values())


def _location(part: Node) -> str:
    location = part["assignedLocation"]["location"]
    return number(location["id"]) if location else part["id"]


def _shortage(what: str, waiting: bool) -> str:
    if waiting:
        return f"Shopify cannot ship {what}. Part of the order is on hold or scheduled: release it, and replay this."
    return (
        f"Shopify cannot ship {what}. Check whether the units were shipped or refunded there, or are assigned to a "
        "fulfillment service, which needs the scope write_third_party_fulfillment_orders."
    )
