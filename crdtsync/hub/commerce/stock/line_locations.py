"""Finds the locations on which a line of a document is booked.  A ledger without any has the one location ""."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.offers import allocate
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Flow, Movements, location_field


class LineLocations:
    """For one flow of movements."""

    def __init__(self, flow: Flow, spec: Movements, flows: Sequence[Flow]) -> None:
        """`flows` are those of its entity."""
        self._field, self.all = spec.field, flow.fields[spec.field].locations
        products = [f for f in flows if f.system == flow.system and not f.movements]
        mirrored = {
            path[-1]: location
            for location in self.all
            for each in products
            if (expression := each.map.get(self.ledger(location))) and (path := expressions.plain_path(expression))
        }
        self._names = {location: location for location in self.all} | mirrored | spec.locations
        self.are_mirrored = any(each.outbound and not each.counts for each in products) and bool(mirrored)
        sellers = [f for f in products if f.outbound and not f.counts and spec.field in (f.map or f.fields)]
        # A shop that gets one level for several locations has its own name for the place where it keeps that.
        self._has_own_names = bool(sellers) and not (mirrored or spec.locations)
        chosen = next((f.sells.locations for f in products if f.sells and f.sells.field == spec.field), None)
        self._usual = chosen or list(mirrored.values()) or self.all or [""]

    @property
    def first(self) -> str:
        """It has what was booked before the ledger had locations."""
        return self.all[0] if self.all else ""

    def ledger(self, location: str) -> str:
        return location_field(self._field, location or self.first) if self.all else self._field

    def ledgers(self, location: str) -> set[str]:
        """Until a record's next merge, its first location may lack the ledger from before there were any."""
        ledger = self.ledger(location)
        return {ledger, self._field} if location in ("", self.first) else {ledger}

    def known(self, name: str) -> str | None:
        """Like `named`, but None also for a location that is unknown or ignored."""
        if self.all:
            return self._names.get(name) or None
        return None if self.is_ignored(name) else ""

    def is_ignored(self, name: str) -> bool:
        """A shop that mirrors some locations may have others, whose stock is not the hub's."""
        return self._names.get(name, "" if self.are_mirrored and name else None) == ""

    def named(self, name: str) -> str | None:
        """The location that the system means, or None if it leaves the choice to the hub.  Raises Invalid."""
        if not self.all:
            return ""
        if name in self._names:
            return self._names[name]
        if name and not self._has_own_names:
            raise Invalid(
                f"{name!r:.80} is none of the locations of `{self._field}`: {', '.join(self.all)}. In `movements`, "
                f'map it with locations = {{ "{name:.80}" = "{self.first}" }}, or to "" to leave it out.'
            )
        return None

    def spread(self, record: Record, amount: int, booked: Mapping[str, int]) -> dict[str, int]:
        """By location, the parts of a line's amount.  What it has `booked` stays where it is, as far as it can."""
        parts, change = dict(booked), amount - sum(booked.values())
        for location in reversed(parts):
            if parts[location] * change < 0:
                undone = min(change, -parts[location], key=abs)
                parts[location], change = parts[location] + undone, change - undone
        if change < 0:
            for location, units in allocate(-change, {each: self._level(record, each) for each in self._usual}).items():
                parts[location] = parts.get(location, 0) - units
        elif change or not parts:
            parts[self._usual[0]] = parts.get(self._usual[0], 0) + change
        return parts

    def _level(self, record: Record, location: str) -> int:
        """With the movements of this unit of work."""
        name = self.ledger(location)
        level: int = record.merged.values.get(name) or 0
        return level + sum(each.amount for each in record.cause.movements if each.field == name)
