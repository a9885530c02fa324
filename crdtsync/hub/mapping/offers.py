"""What one flow's system may sell of a stock: which locations, less which margin."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.spec import Field, Flow, Sells, location_field


class Offer:
    """An offer is made from one field with a level: a ledger, a ledger's location, or the total of its locations."""

    def __init__(self, name: str, spec: Field, sells: Sells) -> None:
        locations = sells.locations or spec.locations if spec.locations else ()
        self.ledgers = [location_field(name, each) for each in locations] or [name]  # in the order of their use
        self.margin, self.least = sells.margin, spec.min

    def level(self, stock: int) -> int:
        """For the sum of the ledgers.  The margin never makes a level negative."""
        level = max(stock - self.margin, min(stock, 0))
        return level if self.least is None else max(level, self.least)

    def level_in(self, values: Mapping[str, Any]) -> int | None:
        """For a record's values.  None unless they have all the ledgers."""
        levels = [level for name in self.ledgers if type(level := values.get(name)) is int]
        return self.level(sum(levels)) if len(levels) == len(self.ledgers) else None


def offers_of(flow: Flow, fields: Mapping[str, Field]) -> dict[str, Offer]:
    """For every field with a level.  The flow's `sells` applies to its ledger, and to each location of that."""
    sells, ruled = flow.sells or Sells(), ruled_fields(flow, fields)
    return {
        name: Offer(name, spec, sells if name in ruled else Sells())
        for name, spec in fields.items()
        if spec.merge == "ledger"
    }


def ruled_fields(flow: Flow, fields: Mapping[str, Field]) -> list[str]:
    """Those to which the flow's `sells` applies."""
    if flow.sells is None or (name := flow.sells.field) not in fields:
        return []
    return [name, *(location_field(name, each) for each in fields[name].locations)]


def spread(amount: int, levels: Mapping[str, int]) -> dict[str, int]:
    """Divide a change of their sum among ledgers.  Goods that appear go to the first."""
    if amount >= 0:
        return {next(iter(levels)): amount}
    return {name: -units for name, units in allocate(-amount, levels).items()}


def allocate(units: int, levels: Mapping[str, int]) -> dict[str, int]:
    """From which ledgers to take units: the first that has them all, or else from each in turn what it has.

    What none has is taken from the first.
    """
    if whole := next((name for name, level in levels.items() if level >= units), None):
        return {whole: units}
    taken = {}
    for name, level in levels.items():
        taken[name] = min(max(level, 0), units)
        units -= taken[name]
    taken[next(iter(levels))] += units
    return {name: part for name, part in taken.items() if part}
