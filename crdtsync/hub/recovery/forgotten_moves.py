"""Recognises a row that the hub has moved to its record's new key, if it has lost both its note and the echo of that.

The hub has read the rename again in another system's log.  To repeat the move would meet the row's own copy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.recovery.proofs import is_old_record, key_fields


def may_hide_moves(gap: OpenGap, route: Route) -> bool:
    """Return whether a move may have left no echo.  With local ids it never does, as only the pair changes."""
    return gap.at_takeover and route.exact and route.two_way and (gap.lost_at > 0 or route.flow.has_local_ids)


class ForgottenMoves:
    """Looks at the rows of one table whose records another system has renamed, in one unit of work."""

    def __init__(self, work: Work, route: Route) -> None:
        self._work, self._route, self._places = work, route, Places(work, route)

    def is_awaited(self, key: str) -> bool:
        """Return whether the record with this key is thought to have its row under another one."""
        location = self._places.get(key).location
        return bool(location) and self._places.get(location).move is None

    def has_left(self, key: str) -> bool:
        """Return whether the row of the record that had this key is known to have followed it to another."""
        record = self._work.record(self._route.flow.entity, key)
        passed = set[str]()
        while (moved := record.merged.moved) is not None and record.merged.is_vacated and record.key not in passed:
            passed.add(record.key)
            record = self._work.record(self._route.flow.entity, moved.key)
        link = self._work.link(record, self._route.link_prefix)
        return record.key != key and link.exists and not self._places.get(record.key).location

    def take_row(self, key: str, row: Mapping[str, Any], former: Mapping[str, Any] | None = None) -> None:
        """Note that a record's row has followed it, unless the `row` under its key is more likely another.

        `former` is the row under the key that it had, if one is known to be there.  It commits the unit of work.
        """
        has_had = self._equal_fields(key, row)
        others = [self._equal_fields(other, row) for other in self._places.get(key).records]
        others += [] if former is None else [self._equal_fields(key, former)]
        is_likeliest = all(sum(each.values()) < sum(has_had.values()) for each in others)
        is_paired = self._route.flow.has_local_ids  # only the hub gives a row the key that another system has chosen
        if is_paired or (is_likeliest and self._may_be_its_row(key, has_had)):
            self._work.flush()
            self._follow(key)
            self._work.flush(atomic=True)

    def _may_be_its_row(self, key: str, has_had: Mapping[str, bool]) -> bool:
        """The row may have been edited since the move, so one value is enough, unless a deleted row had this key."""
        if is_old_record(self._route.mapper.fields.entity, has_had):
            return True
        return any(has_had.values()) and not self._places.get(key).doomed

    def _follow(self, key: str) -> None:
        """The rows that were under its key have made room, as when two keys are exchanged."""
        place = self._places.get(key)
        if place.doomed:
            self._places.finish_move(key, "")
        self._places.relocate(key, key)
        for other in place.records:
            if other != key and self.is_awaited(other):
                self._follow(other)

    def _equal_fields(self, key: str, row: Mapping[str, Any]) -> dict[str, bool]:
        """Return by field, except for the key, whether a row has the value that the record's row is known to have."""
        link = self._work.link(self._work.record(self._route.flow.entity, key), self._route.link_prefix)
        values = self._route.mapper.fields.comparable(key, dict(row), link.known)
        return {name: equal(link.present(name), values[name]) for name in values.keys() - key_fields(self._route)}
