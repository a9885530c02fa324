"""What a database does for `ids = "interleaved"`.  `crdtsync.hub.rules.ids.interleaving` has the logic."""

from __future__ import annotations

from math import gcd
from typing import NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.connectors.sequences import Sequence


class Series(NamedTuple):
    """The ids that one database generates: the offset, and every step from there."""

    step: int
    offset: int

    @property
    def leaves_room(self) -> bool:
        """Whether other databases can count beside it.  MySQL ignores an offset that is above the step."""
        return self.step > 1 and self.offset <= self.step

    def has(self, number: int) -> bool:
        return (number - self.offset) % self.step == 0

    def at_or_after(self, number: int) -> int:
        return number + (self.offset - number) % self.step

    def meets(self, other: Series) -> bool:
        """Whether some number is in both."""
        return (self.offset - other.offset) % gcd(self.step, other.step) == 0

    def __str__(self) -> str:
        return f"{self.offset}, {self.offset + self.step}, {self.offset + 2 * self.step} and so on"


@runtime_checkable
class ServerSeries(Protocol):
    """The `Sequences` of a database whose server has one series for all its tables.  The hub never changes that.

    Each method may raise Unavailable.
    """

    def series(self) -> Series:
        """The one that a new session gets."""

    def process(self) -> str:
        """It is equal for the databases of one server."""

    def how_to_set(self, series: Series) -> str:
        """Sentences for an administrator, which may end with SQL."""


@runtime_checkable
class SteppedSequences(Protocol):
    """The `Sequences` of a database in which the hub gives each sequence its series."""

    def set_step(self, sequence: Sequence, step: int) -> None:
        """Call it outside a transaction, for one that it `may_alter`.  Raises Unavailable and Busy."""
