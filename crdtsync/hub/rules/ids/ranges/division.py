"""How the numbers of one sequence are divided among the systems.  Nothing here calls a system or the store.

A range can begin only at one of a few round numbers, from the middle of the type on.  Those of a bigint come after
those of an integer, since applications often keep such an id in an integer column that no foreign key shows.  Once
systems have taken those numbers, a new range is the upper half of the most that any of them has left.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Mapping
from typing import NamedTuple

from msgspec import Struct

INTEGER_MAX = 2**31 - 1
THOUSANDTHS = (500, 700, 800, 850, *range(900, 1000, 5))  # of all numbers, rounded down, at which ranges can begin
WARN_AT = 0.75  # the share of a range that is used
MOVE_AT = 0.9
HALVED_BELOW = 0.25  # a range of which more is used keeps its size
SIZE_MIN = 10  # of such a half
CROWDING = (0.5, 0.7, 0.99)  # the share of its range that a system may have used once a new range has shortened it


class Claim(Struct, frozen=True):
    """A system's range of one sequence.  It is stored as a dict."""

    base: int  # its numbers are above this
    reached: int  # the last that the hub has seen it hand out
    ceiling: int  # the highest that its columns can hold
    epoch: str = ""  # see `Position.epoch`
    former: tuple[tuple[int, int], ...] = ()  # (base, reached) of the ranges that it has used up


class Span(NamedTuple):
    base: int
    end: int

    def at(self, share: float) -> int:
        return self.base + int((self.end - self.base) * share)


class Mark(NamedTuple):
    """Where a range begins, and how far it is used."""

    base: int
    reached: int
    is_live: bool  # a system still counts in it


class Division:
    def __init__(self, floor: int, claims: Mapping[str, Claim], systems: Collection[str]) -> None:
        """`claims` are by system.  Those of `systems` are live; the others are no longer in the hub file."""
        self._floor, self._live = floor, {name: claim for name, claim in claims.items() if name in systems}
        marks = [Mark(claim.base, claim.reached, name in systems) for name, claim in claims.items()]
        marks += [Mark(base, reached, is_live=False) for claim in claims.values() for base, reached in claim.former]
        self._marks = sorted(marks)
        self._starts = [mark.base for mark in self._marks]

    def owners(self, base: int) -> list[str]:
        return sorted(name for name, claim in self._live.items() if claim.base == base)

    def span(self, claim: Claim) -> Span:
        return Span(claim.base, self._end(claim.base, self.ceiling(claim)))

    def ceiling(self, claim: Claim) -> int:
        """The highest number that every database can hold."""
        return min([claim.ceiling, *(each.ceiling for each in self._live.values() if each.ceiling >= claim.reached)])

    def first_base(self, last: int, ceiling: int) -> int | None:
        """For a system without a range, whose sequence stands at `last`.  None if there is no room."""
        around = max((base for base in self._bases(ceiling) if base <= last), default=None)
        if around is not None and self._crowding(around) < 1 and last <= self._end(around, ceiling):
            return around
        return self.free_base(ceiling)

    def free_base(self, ceiling: int) -> int | None:
        return next(iter(self._free(ceiling)), None)

    def next_span(self, claim: Claim) -> Span | None:
        """The free range that leaves most room, both to the system that takes it and to the one before it."""

        def room(span: Span) -> int:
            below = self._below(span.base)
            return min(span.end - span.base, span.base - below.reached if below.is_live else ceiling - self._floor)

        ceiling = self.ceiling(claim)
        return max((Span(base, self._end(base, ceiling)) for base in self._free(ceiling)), key=room, default=None)

    def _free(self, ceiling: int) -> list[int]:
        crowding = {base: self._crowding(base) for base in self._bases(ceiling)}
        found = ([base for base, share in crowding.items() if share <= limit] for limit in CROWDING)
        return next(filter(None, found), None) or self._middle(ceiling)

    def _middle(self, ceiling: int) -> list[int]:
        """Return the base that halves the largest rest of a range, if any.  The source keeps all of its own."""
        ends = ((each, self._end(each.base, ceiling)) for each in self._live.values() if each.base != self._floor)
        rests = [Span(each.reached, end) for each, end in ends if each.reached < Span(each.base, end).at(HALVED_BELOW)]
        largest = max(rests, key=lambda rest: (rest.end - rest.base, rest.base), default=Span(0, 0))
        return [largest.at(0.5)] if largest.end - largest.base >= 2 * SIZE_MIN else []

    def _bases(self, ceiling: int) -> list[int]:
        found: list[int] = []
        for width in sorted({min(ceiling - self._floor, INTEGER_MAX), ceiling - self._floor}):
            unit = 10 ** (len(str(width)) - 1)
            bases = (self._floor + width // unit * unit * share // 1000 for share in THOUSANDTHS)
            found += sorted({base for base in bases if base > (found[-1] if found else self._floor)})
        return found

    def _below(self, base: int) -> Mark:
        place = bisect_right(self._starts, base)
        return self._marks[place - 1] if place else Mark(self._floor, self._floor, True)

    def _crowding(self, base: int) -> float:
        """The share of its range that the system before would have used, if a new range began here."""
        below = self._below(base)
        if below.reached >= base or below.base == base:
            return 1
        return (below.reached - below.base) / (base - below.base) if below.is_live else 0

    def _end(self, base: int, ceiling: int) -> int:
        place = bisect_right(self._starts, base)
        return min([ceiling, *self._starts[place : place + 1]])
