"""The oracle for stock: a level is the last count plus all later movements."""

from __future__ import annotations

import math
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
    counted_at: float = -math.inf
    movements: list[Movement] = field(default_factory=list)  # since the count

    def take_count(self, count: int, time: float) -> None:
        self.count, self.counted_at, self.movements = count, time, []

    def movements_in_second_of_count(self) -> list[Movement]:
        return [each for each in self.movements if math.floor(each.time) <= self.counted_at]

    def allowed(self) -> set[int]:
        """Mostly there is just one."""
        levels = {self.count}
        for movement in self.movements:
            moved = {level + movement.amount for level in levels}
            levels = levels | moved if movement.is_excused(self.counted_at) else moved
        return levels

    def __str__(self) -> str:
        movements = ", ".join(f"{each.kind} {each.amount:+}" for each in self.movements)
        return f"{sorted(self.allowed())} (counted {self.count}, then {movements or 'nothing'})"
