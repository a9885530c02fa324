"""An order's record of the hub's shipments, which it keeps in a metafield.

A fulfillment can carry no mark of its own, and creating one has no idempotency key.  So the hub first *claims* a
shipment in the journal, with a compare-and-set, then creates its fulfillments, and then enters their ids.  Whoever
finds an open claim looks among the fulfillments that have appeared since for the ones that it announces.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.metafields import Name
from crdtsync.hub.connectors.shopify.orders.tasks import NAMESPACE
from crdtsync.hub.connectors.shopify.records import number

NAME = Name(NAMESPACE, "shipments")

Units = dict[str, int]  # by the id of the order's line


class Claim(msgspec.Struct):
    token: str  # tells this attempt from an equal one of another hub
    at: int  # by the shop's clock; 0 once Shopify has answered
    earlier: list[str]  # the fulfillments that the order had
    parts: list[Units]  # one for each fulfillment that is still to appear


class Entry(msgspec.Struct, omit_defaults=True):
    """One shipment.  Later releases read it from shops, so a new field needs a default."""

    lines: dict[str, int] | None  # as the record has them
    tracking: dict[str, str]  # as it was last written
    fulfillments: list[str] = []
    claim: Claim | None = None

    def enter(self, fulfillment: str, part: Units) -> None:
        assert self.claim
        self.fulfillments.append(fulfillment)
        self.claim.parts.remove(part)
        if not self.claim.parts:
            self.claim = None


def tracking_numbers(fulfillment: Node) -> list[str | None]:
    return [each["number"] for each in fulfillment["trackingInfo"]] or [None]


class Journal:
    def __init__(self, order: Node) -> None:
        """`order` has `journal` and `fulfillments`.  Raises msgspec.DecodeError."""
        self._order, self.stored = order, order["journal"]
        self.entries = self._decoded(self.stored)

    @property
    def is_saved(self) -> bool:
        return self.entries == self._decoded(self.stored)

    def input(self) -> Node:
        return NAME.input(self._order["id"], "json", msgspec.json.encode(self.entries).decode(), self.stored)

    def unentered(self) -> list[Node]:
        """The order's fulfillments that belong to none of the hub's shipments."""
        entered = {id for entry in self.entries.values() for id in entry.fulfillments}
        return [each for each in self._order["fulfillments"] if number(each["id"]) not in entered]

    def settle(self, units_of: Callable[[Node], Units]) -> None:
        """Enter the fulfillments that open claims have announced.

        Equal tracking numbers decide first.  Failing that the lines do, because staff may have corrected the number.
        """
        for exact in (True, False):
            for entry in self.entries.values():
                for each in self.unentered() if entry.claim else ():
                    if not entry.claim or number(each["id"]) in entry.claim.earlier:
                        continue
                    same = entry.tracking.get("number") in tracking_numbers(each)
                    if (same or not exact) and (units := units_of(each)) in entry.claim.parts:
                        entry.enter(number(each["id"]), units)

    @staticmethod
    def _decoded(stored: Node | None) -> dict[str, Entry]:
        return msgspec.json.decode(stored["value"], type=dict[str, Entry]) if stored else {}
