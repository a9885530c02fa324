"""What a shop's stock level should be, and how it differs from that.

The *expected* level is what the hub last gave the shop or accepted from it, plus what the shop's own orders have booked
since.  The ledger's level minus the expected one is *due*: it comes from elsewhere, and is written at once, on top of
the level that the shop has.  The shop's level minus the expected one is *unexplained*.  It survives those writes, and
is judged only when it has lasted until all orders of its time must have been read.

The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

import math
from typing import Any, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

DIFFERENCES_MAX = 16
DOUBTS_MAX = 64
SECOND = 1.0  # shops date their changes in whole seconds

Outcome = Literal["correct", "adjust", "conflict"]


class Difference(Struct, array_like=True, gc=False):
    """A change of the level without its order, or an order without its change of the level."""

    amount: int  # by which the shop's level exceeds the expected one
    seen: float  # it waits from then
    at: float  # when it arose.  A later count supersedes it
    is_order: bool = False
    is_late: bool = False  # an order whose change of the level has been judged already


class Verdict(Struct, array_like=True, gc=False):
    """What last became of a difference."""

    outcome: Outcome
    amount: int
    seen: float
    at: float
    time: float


class Lasting(NamedTuple):
    """A difference that has outlasted the wait."""

    amount: int
    uncounted: int  # the part that no count has superseded
    seen: float
    at: float
    is_late: bool
    is_doubtful: bool  # the hub may have caused it


class Account(Struct, array_like=True):
    """Of one level of one record in one system."""

    expected: int
    basis: Any  # what the record and the link had when this was last true; see `records/accounts.py`
    # The first level includes the orders from before the first of these times, and none from after the second.
    opened_from: float
    opened_until: float
    changed_at: float = 0  # the shop's time of the level that was last seen
    differences: list[Difference] = []  # oldest first
    doubts: list[int] = []  # each amount by which `expected` may be off, as after a lost answer
    doubted_at: float = 0
    disputed: int = 0  # the difference that waits for a person
    conflict: str = ""  # its id
    verdict: Verdict | None = None

    @property
    def unexplained(self) -> int:
        return self.disputed + sum(each.amount for each in self.differences)

    @property
    def level(self) -> int:
        """The shop's."""
        return self.expected + self.unexplained

    @property
    def waits_since(self) -> float:
        """Infinite if there is nothing to judge."""
        if self.differences:
            return self.differences[0].seen
        return self.doubted_at if self.doubts else math.inf

    # -- what happens in the shop

    def observe(self, level: int, changed_at: float, now: float) -> bool:
        """Take the shop's level, with the shop's time of it.  Returns whether it is another one."""
        if not (amount := level - self.level):
            return False
        at = min(now, changed_at + SECOND) if changed_at > self.changed_at else now
        self.changed_at, last = changed_at, self.differences[-1:]
        if last and last[0].amount == -amount:
            self.differences.pop()
        else:
            self._add(Difference(amount, max(now, changed_at), at))
        return True

    def book(self, amount: int, since: float, at: float, now: float) -> bool:
        """Take a movement by one of the shop's own orders, which took effect between `since` and `at`.

        Returns False if the level had it from the start.
        """
        if at < self.opened_from:
            return False
        if at < self.opened_until:
            self.doubt(-amount, now)
        self.expected += amount
        for each in self.differences:
            if each.amount * amount > 0 and each.seen + SECOND > since:
                explained = _towards_zero(each.amount, amount)
                each.amount, amount = each.amount - explained, amount - explained
        self.differences = [each for each in self.differences if each.amount]
        if (verdict := self.verdict) and verdict.amount * amount > 0 and math.floor(at) <= verdict.seen:
            self.differences.insert(0, Difference(-amount, verdict.seen, verdict.at, is_order=True, is_late=True))
            amount = 0
        self._add(Difference(-amount, now, at, is_order=True))
        return True

    def _add(self, difference: Difference) -> None:
        differences = self.differences
        if difference.amount:
            differences.append(difference)
        if not self.unexplained:
            self.differences, self.disputed = [], 0
        elif len(differences) > DIFFERENCES_MAX:  # joining two only postpones the earlier
            place = min(range(DIFFERENCES_MAX), key=lambda n: differences[n + 1].seen - differences[n].seen)
            earlier, later = differences[place : place + 2]
            larger = max(earlier, later, key=lambda each: abs(each.amount))
            differences[place : place + 2] = [replace(larger, amount=earlier.amount + later.amount, seen=later.seen)]

    # -- the hub's writes

    def level_to_write(self, target: int, least: int | None, counted_at: float) -> int:
        """The shop's level with what is due.  `target` is what the ledger gives it, and `least` the field's `min`."""
        level = self.level
        if target == self.expected:
            return level
        # Only goods that the shop has gained since the last count can justify more than the ledger has.
        gained = sum(each.amount for each in self.differences if not each.is_order and each.at > counted_at)
        gained += self.disputed if self.verdict and self.verdict.at > counted_at else 0
        if level == target and not gained:
            return level
        wanted = min(level + target - self.expected, target + max(gained, 0))
        return wanted if least is None else max(wanted, min(level, least))

    def doubt(self, amount: int, now: float) -> None:
        """The shop may differ by this amount through the hub's own doing.  That is never booked as an adjustment."""
        sums = {*self.doubts, amount, *(each + amount for each in self.doubts)} - {0}
        self.doubts, self.doubted_at = sorted(sums, key=abs)[:DOUBTS_MAX], now

    # -- judging

    def take_lasting(self, until: float, counted_at: float) -> Lasting | None:
        """Accept the part of the difference that was seen by `until`, and has been there ever since.

        It becomes due, and so is corrected unless the caller books or disputes it.
        """
        count = next((n for n, each in enumerate(self.differences) if each.seen > until), len(self.differences))
        old, young = self.differences[:count], self.differences[count:]
        total = amount = running = sum(each.amount for each in old)
        for each in young:
            running += each.amount
            amount = _towards_zero(amount, running)
        is_doubtful = not {amount, total}.isdisjoint(self.doubts)
        if total != amount:
            young.insert(0, replace(old[-1], amount=total - amount, seen=young[0].seen))
        self.differences, self.expected = young, self.expected + amount
        if not young and self.doubted_at <= until:
            self.doubts = []
        if not amount:
            return None
        uncounted = _towards_zero(amount, sum(each.amount for each in old if each.at > counted_at))
        seen, at = max(each.seen for each in old), max(each.at for each in old)
        return Lasting(amount, uncounted, seen, at, all(each.is_late for each in old), is_doubtful)

    def dispute(self, amount: int) -> None:
        """Leave an amount that `take_lasting` has accepted in the shop, until a person decides."""
        self.expected, self.disputed = self.expected - amount, self.disputed + amount

    def end_dispute(self) -> int:
        """Accept the disputed amount, as `take_lasting` does.  Returns it."""
        amount, self.disputed, self.conflict = self.disputed, 0, ""
        self.expected += amount
        return amount


def _towards_zero(one: int, other: int) -> int:
    """The one that is nearer to 0, or 0 if their signs differ."""
    return min(one, other, key=abs) if one * other > 0 else 0
