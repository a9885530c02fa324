"""Moves the inventory's entries along with a table that was renamed."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.state import State


def present_names(config: HubConfig, system: str) -> dict[str, str]:
    """By the earlier names of a system's tables, unless a flow has that name now."""
    used = {flow.resource for flow in config.flows_of(system)}
    own = (each for each in config.namings if each.system == system)
    names = {name: each.resource for each in own for name in (each.first_resource, *each.resources)}
    return {name: present for name, present in names.items() if name not in used}


def move_objects(store: State, system: str, names: Mapping[str, str]) -> None:
    inventory = StoredInventory(store, system)
    if moved := [each for each in inventory.objects() if each.table in names] if names else []:
        inventory.note(*(dataclasses.replace(each, table=names[each.table]) for each in moved))
        inventory.forget(*moved)
