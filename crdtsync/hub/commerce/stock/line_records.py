"""Finds the record on which a line of a document is booked."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.commerce.stock.documents import Line
from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.departures import key_at, never_left
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.stored import is_shown
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.aliases import keys_with_alias
from crdtsync.hub.store.links.edit import Time


class LineRecords:
    """For one flow of movements."""

    def __init__(self, route: Route, routes: Sequence[Route], levels: Sequence[str]) -> None:
        """`routes` are those of its entity.  A system holds a record's stock if it has one of the fields `levels`."""
        same = [each for each in routes if each.flow.system == route.flow.system]
        self._products = [each for each in same if not each.flow.movements]  # how the system has the records
        self._readers = [each for each in self._products if each.flow.inbound]
        self._entity, self._levels = route.flow.entity, levels

    def load(self, work: Work, keys: list[str]) -> set[str]:
        """Read in bulk what `named` needs.  Returns the keys that mean their own records, which are not deleted."""
        records = work.entity(self._entity)
        records.load(keys)
        keys = never_left(work, self._entity, keys)
        for route in self._products:
            if Spellings(work, route).matter or Places(work, route).any:
                return set()
        return {
            key for key in keys if ((row := records.rows[key]) is None or is_shown(row)) and not is_parking_key(key)
        }

    def named(self, work: Work, name: str, when: Time) -> str:
        """The present key of the record that the system meant by a key at some time."""
        for route in self._products:
            name = Spellings(work, route).key_of(name)
            if records := Places(work, route).get(name).records:
                return records[-1]
        return key_at(work, self._entity, name, when)

    def holder(self, work: Work, line: Line) -> str | None:
        """The key of the first of the line's records that holds stock in the system."""
        for alias in line.aliases:
            for route in self._readers:
                keys = [key for key in keys_with_alias(work, route, alias) if self._holds_stock(work, route, key)]
                if len(keys) == 1:
                    return keys[0]
        return None

    def has_other_product(self, work: Work, line: Line, booked: str) -> bool:
        """Whether a line that was booked on one record is now about another, and not just under another key."""
        if self.holder(work, line) in (None, booked):
            return False
        own = (keys_with_alias(work, route, alias) for route in self._readers for alias in line.aliases)
        if any(booked in keys for keys in own):
            return False
        return any(self._holds_stock(work, route, booked) for route in self._readers)

    def _holds_stock(self, work: Work, route: Route, key: str) -> bool:
        link = work.link(work.record(self._entity, key), route.link_prefix)
        return link.exists and any(link.known.get(name) is not None for name in self._levels)


def is_deleted(record: Record) -> bool:
    if is_parking_key(record.key):
        return record.merged.moved is None
    return bool(record.merged.version) and not record.merged.exists
