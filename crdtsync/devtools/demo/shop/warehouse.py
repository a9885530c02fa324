"""The warehouse: it ships the orders that it finds in the ERP, and knows nothing of the shops or the hub."""

from __future__ import annotations

import time

from crdtsync.devtools.demo.shop.erp import Erp, Parcel

ROUND_SECONDS = 2
ONE_PARCEL_UNITS_MAX = 5  # a larger order leaves in two parcels, in two rounds
CARRIERS = ("DHL", "UPS", "USPS")


class Warehouse:
    def __init__(self, erp: Erp) -> None:
        self._erp = erp
        self._next_round = 0.0
        self.shipments = 0

    def work(self) -> None:
        """Make a round if one is due."""
        if time.monotonic() >= self._next_round:
            self.ship()

    def ship(self) -> None:
        """Send a parcel for each order that has unshipped lines."""
        parcels = []
        for order in self._erp.open_orders():
            self.shipments += 1
            units = sum(order.units.values())
            is_split = units > ONE_PARCEL_UNITS_MAX and not order.has_shipment
            contents = _first_units(order.units, units // 2) if is_split else order.units
            parcels.append(Parcel(order.id, CARRIERS[order.id % len(CARRIERS)], f"PK{self.shipments:08}", contents))
        self._erp.add_shipments(parcels)
        self._next_round = time.monotonic() + ROUND_SECONDS


def _first_units(units: dict[int, int], room: int) -> dict[int, int]:
    """The last line that is taken may be taken in part."""
    taken = {}
    for line, quantity in units.items():
        if room:
            taken[line] = min(quantity, room)
            room -= taken[line]
    return taken
