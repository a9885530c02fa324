"""The oracle for stock: a level is the last count plus all later movements."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple


class Movement(NamedTuple):
    kind: str  # receipt, till, sale or return
    time: float
    amount: int
    # Given the time of the last count, whether docs/limits.md allows the hub to get it wrong.
    is_excused: Callable[[float], bool] = lambda counted_at: False


@dataclass
class Level:
    """Of one product."""

    count: int
    counted_at: float = 0
    movements: list[Movement] = field(default_factory=list)  # since the count
    superseded: list[Movement] = field(default_factory=list)

    def take_count(self, count: int, time: float) -> None:
        self.superseded += self.movements
        self.count, self.counted_at, self.movements = count, time, []

    def tied_amount(self, movements: list[Movement]) -> int:
        """The sum of those that the shop has dated in the second of the count."""
        tied = (each for each in movements if each.time // 1 == self.counted_at // 1)
        return sum(each.amount for each in tied if each.kind in ("sale", "return"))

    @property
    def true_level(self) -> int:
        return self.count + sum(each.amount for each in self.movements)

    def allowed(self) -> set[int]:
        """Mostly there is just one.  The hub does not ask about movements in the count's second that add up to 0."""
        levels, tied = {self.count}, self.tied_amount(self.movements)
        if tied + self.tied_amount(self.superseded) == 0:
            levels.add(self.count - tied)
        for movement in self.movements:
            moved = {level + movement.amount for level in levels}
            levels = levels | moved if movement.is_excused(self.counted_at) else moved
        return levels

    def __str__(self) -> str:
        movements = ", ".join(f"{each.kind} {each.amount:+}" for each in self.movements)
        return f"{sorted(self.allowed())} (counted {self.count}, then {movements or 'nothing'})"
