"""Finds the variations that staff have removed.  The shop only gives their product a new date.

So the ids of each product's variations are noted, and compared whenever a poll lists that product.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.connectors.woocommerce.events import Item, as_current, deletion, modified


class RemovedVariations:
    """`read` takes references.  A deletion that a crash loses is left to verification."""

    def __init__(self, notes: Notes, read: Callable[[Sequence[Any]], list[Event]]) -> None:
        self._notes, self._read = notes, read

    def note(self, product: Item, variations: Sequence[Event]) -> None:
        self._store(product, self._noted(product) | _ids(variations))

    def deletions(self, product: Item, variations: Sequence[Event]) -> list[Event]:
        """Return those of the noted variations that are gone, and forget them.  `variations` were just listed."""
        noted = self._noted(product)
        missing = sorted(noted - _ids(variations))
        if product.get("status") == "trash":  # they can come back with it, so they get its version
            gone = [as_current(deletion("products", each, modified(product), parent=product["id"])) for each in missing]
        else:  # a list in pages can skip an item while another is deleted
            gone = [event for event in self._read([[product["id"], each] for each in missing]) if event.deleted]
            for event in gone:  # each is dated by the hub's clock, which may be behind the shop's
                event.time = event.version = max(event.version or 0, modified(product))
        self._store(product, noted - _ids(gone))
        return gone

    def _noted(self, product: Item) -> set[int]:
        return set(self._notes.get(_note_name(product)) or ())

    def _store(self, product: Item, ids: set[int]) -> None:
        if ids != self._noted(product):
            self._notes.put(_note_name(product), sorted(ids) or None)


def _ids(events: Sequence[Event]) -> set[int]:
    return {event.ref[1] for event in events if event.ref}


def _note_name(product: Item) -> str:
    return f"variations of {product.get('id')}"
