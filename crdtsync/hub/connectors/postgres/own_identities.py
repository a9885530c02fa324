"""Records the replica identities that the hub sets in a database, so that it can take them back.

The hub sets one in order to read a table.  A copy of that table gets it too, unless it only serves counters.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.kit.hub_objects import REPLICA_IDENTITY_OF, HubObject, Inventory


class OwnIdentities:
    def __init__(self, db: Database, inventory: Callable[[], Inventory] = Inventory) -> None:
        self._db, self._inventory = db, inventory

    def _records(self) -> dict[str, dict[str, Any]]:
        """Return what the inventory says about each table, by the table's name."""
        objects = self._inventory().objects()
        return {each.name: each.former for each in objects if each.kind == REPLICA_IDENTITY_OF and each.former}

    def settings(self) -> dict[int, str]:
        """Return what the hub has set, by OID, as ALTER TABLE takes it.  A person may have changed it since."""
        return {each["oid"]: each["now"] for each in self._records().values()}

    def tables_with_old_rows(self) -> list[int]:
        """Return the OIDs of the tables that would have the default replica identity, but for their counters."""
        noted = self._records().values()
        return [each["oid"] for each in noted if each.get("is_for_counters") and each["was"] == "DEFAULT"]

    def note(
        self, resource: str, settings: Mapping[int, str], *, is_for_counters: bool = False, is_copied: bool = False
    ) -> None:
        """Record the coming settings, by OID.  If the hub has set one before, the setting from before that counts.

        One that `is_copied` from a model belongs to the table for as long as the hub writes it.
        """
        inventory, earlier = self._inventory(), self._records()
        present = self._db.catalog.about_each(list(settings), aspects.REPLICA_IDENTITY)
        for (oid, setting), ((name, was),) in zip(settings.items(), present, strict=True):
            if name in earlier and was in (earlier[name]["now"], "NOTHING"):  # the latter: its index is gone
                was = earlier[name]["was"]
            former = {"oid": oid, "was": was, "now": setting, "is_for_counters": is_for_counters}
            inventory.note(HubObject(REPLICA_IDENTITY_OF, name, resource, not is_copied, is_shared=True, former=former))
