"""What a partition knows of its tables' migrations.

Only the main hub reads the stream, so only it looks at the tables.  It gives a partition a system's namings when its
stream attaches, and its other findings with the first parcel after each look.  The partition keeps the namings in its
own bucket, since its node may hold no other, and starts again when they change.
"""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.hub.config import renames
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.rules.migrations.holds import load_holds, store_holds
from crdtsync.hub.rules.migrations.tracker import Findings, Tracker
from crdtsync.hub.spec import Flow, Naming


class PartitionTracker(Tracker):
    """It notes by itself only the renames that a table which is only written has repeated."""

    def look(self, catalogue: Catalogue, *, waits_for_swap: bool = True) -> Any:
        return None

    def take_namings(self, row: list[Any]) -> bool:
        """Store the main hub's namings of the system.  Returns whether the partition's flows have them already."""
        with self._lock:
            stored = renames.stored_namings(self._store, self._system)
            unread = [flow for flow in self._config.flows_of(self._system) if not self._is_read(flow)]
            noted = [flow for flow in unread if renames.naming_of(flow, stored)]
            given = (each for each in msgspec.convert(row, list[Naming]) if not _names_any(each, noted))
            namings = [*given, *(each for each in stored if _names_any(each, noted))]
            if namings != stored:
                renames.store_namings(self._store, self._system, namings)
            return namings == [each for each in self._config.namings if each.system == self._system]

    def take_findings(self, row: dict[str, Any]) -> None:
        findings = msgspec.convert(row, Findings)
        with self._lock:
            if findings.holds != load_holds(self._store, self._system):
                store_holds(self._store, self._system, findings.holds)
            self._columns, self._screened = findings.columns, findings.screened


def _names_any(naming: Naming, flows: list[Flow]) -> bool:
    return any(renames.naming_of(flow, [naming]) for flow in flows)
