"""The stored form of a system's inventory.  Each object has a row, so that tasks on several nodes can add to it."""

from __future__ import annotations

import msgspec

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.hub_objects import HubObject, Inventory
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

USAGE = state.ROOT + "inventory/systems/"  # + system: a `Usage`
OBJECTS = state.ROOT + "inventory/objects/"  # + system/ and the `_name_of` a `HubObject`: that, as a dict
OF_SYSTEM, OF_TABLE = "system/", "table/"


class StoredInventory(Inventory):
    def __init__(self, store: State, system: str) -> None:
        self._store, self._system, self._prefix = store, system, f"{OBJECTS}{system}/"
        self._noted: list[HubObject] = []  # by the last call, which a writer repeats for each batch

    def note(self, *objects: HubObject) -> None:
        if list(objects) == self._noted:
            return
        rows = {_name_of(each): codec.pack(msgspec.to_builtins(each)) for each in objects}
        stored = dict(zip(rows, self._store.rows.packed(self._prefix, rows), strict=True))
        if new := {self._prefix + name: row for name, row in rows.items() if row != stored[name]}:
            self._store.rows.put_packed(new)
            self._store.node.sync()
        self._noted = list(objects)

    def forget(self, *objects: HubObject) -> None:
        names, self._noted = [_name_of(each) for each in objects], []
        stored = zip(names, self._store.rows.packed(self._prefix, names), strict=True)
        self._store.rows.delete_all(self._prefix + name for name, row in stored if row is not None)

    def is_complete(self) -> bool:
        return bool(self._store.rows.get(USAGE + self._system, {}).get("is_recorded", True))

    def objects(self) -> list[HubObject]:
        return self._listed(self._prefix)

    def objects_without_table(self) -> list[HubObject]:
        """They are few, however many tables there are."""
        return self._listed(self._prefix + OF_SYSTEM)

    def _listed(self, prefix: str) -> list[HubObject]:
        found = (msgspec.convert(row, HubObject) for _, row in self._store.rows.items(prefix))
        return sorted(found, key=lambda each: (each.table, each.kind, each.name))


def _name_of(found: HubObject) -> str:
    return (OF_TABLE if found.table else OF_SYSTEM) + state.digest(*found.key)
