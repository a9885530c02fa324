"""Reads from an order's notes when it has taken its stock, and when it has put that back.

The order itself shows neither once the stock is back, and each later edit changes its date.  The notes are in the
shop's language, but all of them show a change of a level in the same way.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from crdtsync.hub.connectors.woocommerce.api import Api, Refused
from crdtsync.hub.connectors.woocommerce.events import Item, meta_of, seconds
from crdtsync.hub.connectors.woocommerce.order_object import status_before_trash

LEVELS = re.compile(r"(-?\d+(?:\.\d+)?)&rarr;(-?\d+(?:\.\d+)?)")


class HeldStock(NamedTuple):
    """The times between which an order has held stock."""

    since: int
    until: int


def may_have_returned_stock(item: Item) -> bool:
    """Every checkout begins as a pending order, so such a one needs a sign that it has been further."""
    status = status_before_trash(item) if item["status"] == "trash" else item["status"]
    was_paid = item.get("date_paid_gmt") or item.get("transaction_id")
    is_unsold = status in ("cancelled", "failed") or (status == "pending" and bool(was_paid))
    return is_unsold and any("_reduced_stock" not in meta_of(line) for line in item["line_items"])


def held_stock(api: Api, order_id: int, modified: int) -> HeldStock | None:
    """Return None if the order has never taken stock.  `modified` is the time of its last change."""
    try:
        notes = api.call("GET", f"orders/{order_id:d}/notes", {"type": "internal"})
    except Refused as error:
        if error.status == 404:  # the order was deleted just now
            return None
        raise
    changes = [
        (min(seconds(note["date_created_gmt"]), modified), float(levels[2]) > float(levels[1]))
        for note in sorted(notes, key=lambda note: note["id"])
        if (levels := LEVELS.search(note["note"]))
    ]
    if not changes:
        return None
    (since, _), (until, is_return) = changes[0], changes[-1]
    return HeldStock(since, until if is_return else modified)  # the shop writes the note just after the change
