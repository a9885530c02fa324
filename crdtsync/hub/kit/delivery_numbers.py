"""What the hub and a database exchange about numbered deliveries.  `stages/outbound/numbers.py` has the rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import NamedTuple, Protocol

FENCED = "The database has refused the number of a delivery, as after a takeover or a restore. The hub plans it again"

Reserve = Callable[[Mapping[int, int]], int]  # see `DeliveryNumbers.fence`


class DeliveryNumber(NamedTuple):
    """A transaction may commit only if the database has a number from `least` to below `value` for its writer."""

    hub: str  # as in `Mark`
    writer: int  # a thread of that hub
    least: int
    value: int


class Fenced(NamedTuple):
    """The database's numbers around a fence, by writer."""

    before: dict[int, int]
    after: dict[int, int]


@dataclass
class Sender:
    """Gives the commits of a connection their numbers.  The hub's own subclass takes new ones each time."""

    numbers: Sequence[DeliveryNumber] = ()

    def committing(self) -> AbstractContextManager[Sequence[DeliveryNumber]]:
        """Store the numbers and commit within it.  It has to end with an exception unless that has succeeded."""
        return nullcontext(self.numbers)

    def delegate(self) -> Sequence[DeliveryNumber]:
        """Call it before a write whose commit is out of the connection's hands, and may not store the numbers."""
        return self.numbers

    def note_stored(self, numbers: Sequence[DeliveryNumber]) -> None:
        """Call it with delegated numbers once it is certain that the database has committed them."""


class DeliveryNumbers(Protocol):
    """What `CanTransact.delivery_numbers` returns."""

    sender: Sender  # the hub sets it before it writes

    def read(self, hub: str) -> dict[int, int] | None:
        """Return a hub's numbers by writer, or None if the database cannot store any."""

    def fence(self, hub: str, writers: int, reserve: Reserve) -> Fenced | None:
        """Keep all earlier numbers of a hub from being committed.  Returns None if the database cannot store any.

        `reserve` takes the database's numbers before they change, and returns the one to replace all with.
        """
