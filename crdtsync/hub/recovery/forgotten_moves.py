"""Recognises a row that the hub has moved to its record's new key, if it has lost both its note and the echo of that.

The hub has read the rename again in another system's log.  To repeat the move would meet the row's own copy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))


class ForgottenMoves:
    """Looks at the rows of one table whose records another system has renamed, in one unit of work."""

    def __init__(self, work: Work, route: Route) -> None:
        self._work, self._route, self._places = work, route, Places(work, route)

    def is_awaited(self, key: str) -> bool:
        """Return whether the record with this key is thought to have its row under another one."""
        location = self._places.get(key).location
        return bool(location) and self._places.get(location).move is None

    def take_row(self, key: str, row: Mapping[str, Any], former: Mapping[str, Any] | None = None) -> None:
        """Note that a record's row has followed it, unless the `row` under its key is more likely another.

        `former` is the row under the key that it had, if one is known to be there.  It commits the unit of work.
        """
        likeness = self._likeness(key, row)
        rivals = [self._likeness(other, row) for other in self._places.get(key).records]
        if likeness > max([-1 if former is None else self._likeness(key, former), *rivals]):
            self._work.flush()
            self._follow(key)
            self._work.flush(atomic=True)

    def _follow(self, key: str) -> None:
        """The records whose rows were under its key have followed as well, as when two keys are exchanged."""
        others = self._places.get(key).records
        self._places.relocate(key, key)
        for other in others:
            if other != key and self.is_awaited(other):
                self._follow(other)

    def _likeness(self, key: str, row: Mapping[str, Any]) -> int:
        link = self._work.link(self._work.record(self._route.flow.entity, key), self._route.link_prefix)
        values = self._route.mapper.fields.comparable(key, dict(row), link.known)
        return sum(equal(link.present(name), values[name]) for name in values.keys() - key_fields(self._route))
