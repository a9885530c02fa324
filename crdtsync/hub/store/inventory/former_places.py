"""The databases that a system has moved away from.  Each keeps an inventory of its own until it is removed.

The system's inventory stays as it is, since a dump or a clone brings most objects along.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.inventory.usage import Usage
from crdtsync.hub.store.state import State

FORMER_PLACES = state.ROOT + "inventory/former-places/"  # + `FormerPlace.id`: that, as a dict


class FormerPlace(Struct, frozen=True):
    system: str
    address: str
    usage: Usage  # at the time of the move.  `is_removed` concerns this place
    known: dict[str, Any]  # the `Known` of `rules/identity/` by which the database is recognised

    @property
    def id(self) -> str:
        return f"{self.system}@{state.short_digest(self.address)}"

    @property
    def label(self) -> str:
        return f"the former {self.system} at {self.address}"

    def inventory(self, store: State) -> StoredInventory:
        return StoredInventory(store, self.id)


def load_all(store: State) -> list[FormerPlace]:
    return [msgspec.convert(row, FormerPlace) for _, row in store.rows.items(FORMER_PLACES)]


def save(store: State, place: FormerPlace, objects: Iterable[HubObject] = ()) -> None:
    """`objects` are added to those that it has."""
    place.inventory(store).note(*objects)
    store.rows.put(FORMER_PLACES + place.id, msgspec.to_builtins(place))


def forget(store: State, place: FormerPlace) -> None:
    store.rows.delete(FORMER_PLACES + place.id)
    inventory = place.inventory(store)
    inventory.forget(*inventory.objects())
