"""The oracle for stock: a level is the last count plus all later movements.

docs/limits.md has one exception, because of what WooCommerce does not tell.  An order that the hub first reads when it
is cancelled shows no movements, although a count may lie between them.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple


class Movement(NamedTuple):
    kind: str  # receipt, till, sale or return
    time: float
    amount: int
    order: int = 0  # its id in the shop


@dataclass
class Level:
    """Holds the last count and the movements of one product."""

    count: int
    counted_at: float = 0
    movements: list[Movement] = field(default_factory=list)  # also those before the count
    unread: set[int] = field(default_factory=set)  # the orders that the hub may not have read before their cancellation

    @property
    def true_level(self) -> int:
        return self.count + sum(each.amount for each in self._later(self.movements))

    def allowed(self) -> set[int]:
        """Mostly there is just one."""
        earlier = {each.order for each in self.movements if each.time // 1 <= self.counted_at}
        recent = {each.order for each in self.movements if each.time >= self.counted_at // 1}
        doubtful, levels = sorted(self.unread & earlier & recent), set()
        for hidden in (some for size in range(len(doubtful) + 1) for some in combinations(doubtful, size)):
            known = [each for each in self.movements if each.order not in hidden]
            levels.add(self.count + sum(each.amount for each in self._later(known)))
        return levels

    def _later(self, movements: list[Movement]) -> list[Movement]:
        return [each for each in movements if each.time > self.counted_at]

    def __str__(self) -> str:
        movements = ", ".join(f"{each.kind} {each.amount:+}" for each in self._later(self.movements))
        return f"{sorted(self.allowed())} (counted {self.count}, then {movements or 'nothing'})"
