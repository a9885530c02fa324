"""Handles of the sorted set and the decimal counter, which Redis clients write too."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from crdtsync.datatypes import decimalcounter, sortedset
from crdtsync.handles.base import Handle


class DecimalCounter(Handle):
    """A counter that takes fractions, and adds them exactly."""

    __slots__ = ()
    CODE = decimalcounter.CODE

    def add(self, amount: Decimal | float) -> None:
        """Add an amount, which may be negative. A float counts as it is printed. Raises InvalidValue."""
        self._write(decimalcounter.ADD, self._place, self._encode(amount))

    @property
    def value(self) -> Decimal:
        """The sum; 0 for an empty counter."""
        return Decimal(self._backend.value(self._place))


class SortedSet(Handle):
    """A set whose members have a score each. An addition wins over a concurrent removal."""

    __slots__ = ()
    CODE = sortedset.CODE

    def add(self, member: str | bytes, score: float) -> None:
        """Add a member, or replace its score. Of concurrent scores the later wins. Raises InvalidValue."""
        self._write(sortedset.ADD, self._place, self._arguments(member, score))

    def increment(self, member: str | bytes, step: float = 1) -> None:
        """Add to a member's score, which starts at 0. Concurrent increments add up. Raises InvalidValue."""
        self._write(sortedset.INCREMENT, self._place, self._arguments(member, step))

    def discard(self, member: str | bytes) -> None:
        """Remove a member if it is there."""
        self._write(sortedset.DISCARD, self._place, self._encode(member))

    @property
    def value(self) -> list[list[Any]]:
        """Every [member, score], the lowest score first. A member is a str if it is UTF-8."""
        return list(self._backend.value(self._place))
