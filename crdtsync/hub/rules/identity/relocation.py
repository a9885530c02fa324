"""Keeps what the hub has put into a database in the inventory when its system moves to another address."""

from __future__ import annotations

import msgspec

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.kit.hub_objects import SLOT
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.rules.identity.known import Known
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.inventory import former_places
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.inventory.former_places import FormerPlace
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.state import State


def note_relocation(config: HubConfig, store: State, system: str, before: Known, found: Identity) -> None:
    """Call it when a person has confirmed a move, before `found` is stored as the system.  It can be repeated."""
    usage = usages.load(store, system)
    if usage is None or before.address in ("", found.address) or not is_database(config, system):
        return
    inventory = StoredInventory(store, system)
    objects = inventory.objects()
    slots = [each for each in objects if each.kind == SLOT]
    # Slots belong to a server.  Within one, the system's own connection still reaches them, and no dump has any.
    changed = {name for name in {*before.ids, *found.ids} if before.ids.get(name) != found.ids.get(name)}
    is_other_server = not changed <= set(found.renewable_ids)
    left = objects if is_other_server or not changed else [each for each in objects if each not in slots]
    former_places.save(store, FormerPlace(system, before.address, usage, msgspec.to_builtins(before)), left)
    if is_other_server:
        inventory.forget(*slots)
    for place in former_places.load_all(store):
        if (place.system, place.address) == (system, found.address):  # it has moved back
            inventory.note(*place.inventory(store).objects())
            former_places.forget(store, place)
