"""The oracle for orders.  It compares the ERP's rows with the shops' orders, and with what people have entered."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from crdtsync.devtools.hub_sim.systems import Database
from crdtsync.devtools.hub_sim.systems.journal import Row
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.violation import Violation

OrderKey = tuple[str, int]  # the shop, and the order's number there
Lines = dict[str, int]  # quantities by SKU


@dataclass
class Shipment:
    order: OrderKey
    lines: Lines
    tracking_number: str


def order_key(order: Row, lines: list[Row]) -> OrderKey:
    """Two shops have the same numbers, but each SKU begins with the name of its shop."""
    if not lines:
        raise Violation(f"half an order: the ERP has {order} without lines")
    return lines[0]["sku"].partition("-")[0], int(order["number"])


class Books:
    def __init__(self, erp: Database, shops: Mapping[str, Shop]) -> None:
        self._erp, self._shops, self._sites = erp, shops, {name: shop.site for name, shop in shops.items()}
        self.placed: dict[OrderKey, Lines] = {}  # as they were at first
        self.changed: set[OrderKey] = set()  # by a shop's staff
        self._removed: dict[str, tuple[OrderKey, str]] = {}  # lines by their keys in the hub, with order and SKU
        self._removed_in_a_write: dict[OrderKey, str] = {}  # the SKUs of those that went during a write of shipments
        self.cancelled: set[OrderKey] = set()  # in the ERP
        self.shipments: dict[str, Shipment] = {}  # by carrier, of which each has its own
        self.notes: dict[OrderKey, list[str]] = defaultdict(list)

    def note_order(self, key: OrderKey, lines: Lines) -> None:
        self.placed[key] = lines

    def note_removal(self, key: OrderKey, sku: str) -> None:
        """Call it before the shop's staff remove a line."""
        order = self._sites[key[0]].shop.posts["order"][key[1]]
        (line,) = (each for each in order.lines if each.product.sku == sku)
        self._removed[f"{key[0]}-{line.id}"] = key, sku
        if self._shops[key[0]].open_shipments:
            self._removed_in_a_write[key] = sku

    def note_shipment(self, key: OrderKey, carrier: str, lines: Lines) -> None:
        self.shipments[carrier] = Shipment(key, lines, carrier)

    def differences(self, letters: list[dict[str, Any]]) -> list[str]:
        """Raises Violation for what no wait can cure."""
        kept = [self._removed[letter["key"]] for letter in letters if self._is_about_shipped_line(letter)]
        letters = [letter for letter in letters if not self._is_about_shipped_line(letter)]
        return [*self._of_orders(kept), *self._of_customers(), *self._of_shipments(letters), *self._of_notes()]

    def _is_about_shipped_line(self, letter: dict[str, Any]) -> bool:
        """The ERP refuses to delete a line that it has shipped meanwhile."""
        if letter["entity"] != "order_line" or letter["key"] not in self._removed:
            return False
        order, sku = self._removed[letter["key"]]
        return any(each.order == order and sku in each.lines for each in self.shipments.values())

    # -- from the shops to the ERP

    def _of_orders(self, kept_lines: list[tuple[OrderKey, str]]) -> Iterator[str]:
        in_erp = self._orders_in_erp()
        for key, sku in kept_lines:
            in_erp[key]["lines"] = [line for line in in_erp[key]["lines"] if line[0] != sku]
        for key in {**self.placed, **in_erp}:
            found, wanted = in_erp.get(key), self._order_in_shop(key)
            if found != wanted:
                yield f"order {key} is {found} in the ERP, and {wanted} in the shop"
            elif key in self.cancelled and wanted["status"] != "cancelled":
                yield f"order {key} was cancelled in the ERP, and is {wanted['status']}"

    def _orders_in_erp(self) -> dict[OrderKey, Row]:
        emails = {row["id"]: row["email"] for row in self._erp.rows("customers")}
        lines, refunds = _by_order(self._erp.rows("order_lines")), _by_order(self._erp.rows("refunds"))
        found: dict[OrderKey, Row] = {}
        for order in self._erp.rows("orders"):
            if (key := order_key(order, lines[order["id"]])) in found:
                raise Violation(f"doubled: the ERP has order {key} twice")
            found[key] = {
                "status": order["status"],
                "total": Decimal(str(order["total"])),
                "email": emails.get(order["customer_id"]),
                "lines": sorted((line["sku"], line["quantity"]) for line in lines[order["id"]]),
                "refunds": sorted(Decimal(str(refund["amount"])) for refund in refunds[order["id"]]),
            }
        return found

    def _order_in_shop(self, key: OrderKey) -> Row:
        site = self._sites[key[0]]
        order = site.shop.posts["order"][key[1]]
        lines = {line.product.sku: line.quantity for line in order.lines}
        return {
            "status": site.order_status(order.id),
            "total": order.total,
            "email": order.billing["email"],
            "lines": sorted(lines.items()),
            "refunds": sorted(refund.amount for refund in order.refunds),
        }

    def _of_customers(self) -> Iterator[str]:
        """The unique index keeps the ERP from having one twice."""
        in_erp = {row["email"]: (row["first_name"], row["last_name"]) for row in self._erp.rows("customers")}
        for name, site in self._sites.items():
            for account in site.customers():
                if (found := in_erp.get(account["email"])) != (account["first_name"], account["last_name"]):
                    yield f"the customer {account} of {name} is {found} in the ERP"

    def check_journal(self) -> None:
        """Each order has arrived once, and in one transaction with all its lines."""
        orders: dict[tuple[str, int], Row] = {}  # by transaction and id
        lines: dict[tuple[str, int], list[Row]] = defaultdict(list)
        for change in (each for each in self._erp.journal if each.by != "accident"):
            if change.after is None and change.table != "order_lines":
                raise Violation(f"destroyed: {change}")
            if change.before is None and change.after is not None and change.table == "orders":
                orders[change.transaction, change.after["id"]] = change.after
            elif change.before is None and change.after is not None and change.table == "order_lines":
                lines[change.transaction, change.after["order_id"]].append(change.after)
        for place, order in orders.items():
            key, found = order_key(order, lines[place]), {line["sku"]: line["quantity"] for line in lines[place]}
            if found not in (self.placed[key], dict(self._order_in_shop(key)["lines"])):
                raise Violation(f"half an order: {key} has arrived with {found}, and not with {self.placed[key]}")

    # -- from the ERP to the shops

    def _of_shipments(self, letters: list[dict[str, Any]]) -> Iterator[str]:
        """The shop refuses a shipment of an order that its staff have changed meanwhile.  That is a dead letter."""
        arrived: dict[str, Shipment] = {}
        for name, site in self._sites.items():
            for each in site.shipments():
                if each["carrier"] in arrived:
                    raise Violation(f"doubled: {name} has the shipment {each} twice")
                # "A line that staff remove between the hub's read of the order and its write stays in the shipment."
                removed = self._removed_in_a_write.get((name, each["order"]), "")
                lines = {sku or removed: units for sku, units in each["lines"].items()}
                arrived[each["carrier"]] = Shipment((name, each["order"]), lines, each["tracking_number"])
        refused = {letter["payload"].get("carrier"): letter for letter in letters if letter["entity"] == "shipment"}
        for carrier, shipment in self.shipments.items():
            found = arrived.get(carrier)
            if found is not None and (found.order, found.lines) != (shipment.order, shipment.lines):
                raise Violation(f"half a shipment: {shipment} has arrived as {found}")
            if found is None and shipment.order in self.changed and carrier in refused:
                letters = [letter for letter in letters if letter is not refused[carrier]]
            elif found != shipment:
                yield f"{shipment} is {found} in the shop"
        for letter in letters:
            yield f"there is a dead letter of {letter['flow']} for {letter['key']}: {letter['reason']}"

    def _of_notes(self) -> Iterator[str]:
        for key in self.placed:
            site = self._sites[key[0]]
            if repeated := [text for text, times in Counter(site.notes(key[1], everything=True)).items() if times > 1]:
                raise Violation(f"doubled: order {key} has the note {repeated[0]!r} twice")
            if (found := sorted(site.notes(key[1]))) != sorted(self.notes[key]):
                yield f"order {key} has the notes {found}, and should have {self.notes[key]}"


def _by_order(rows: list[Row]) -> dict[int, list[Row]]:
    found = defaultdict(list)
    for row in rows:
        found[row["order_id"]].append(row)
    return found
