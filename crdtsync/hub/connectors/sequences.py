"""What a database with sequences does for `ids = "ranges"`.  `crdtsync.hub.schema.ids.ranges` has the logic.

All numbers here count forward: those of a falling sequence are negated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.spec import Flow


class Place(NamedTuple):
    table: str  # its `TableDefinition.name`.  That of a partition is the whole table's
    column: str


class Limit(NamedTuple):
    highest: int
    cause: str  # for messages, such as "the type of orders.id"


@dataclass(frozen=True, slots=True)
class Sequence:
    name: str  # in SQL
    namespace: str  # the prefix of a `TableDefinition.name` in its schema: "sales.", or empty for the default schema
    sign: int  # -1 if it falls
    start: int
    step: int
    lowest: int
    highest: int
    fills: tuple[Place, ...] = ()  # the columns that it numbers, also through an expression
    plain: tuple[Place, ...] = ()  # those of them that hold its numbers as they are
    limits: tuple[Limit, ...] = ()  # of the expressions, and of the rules of its columns
    may_set: bool = True
    is_cached: bool = False  # sessions take several numbers at once


class Position(NamedTuple):
    last: int | None  # the next number follows it.  None if the role may not read it
    epoch: str  # changes when a sequence may have gone back without being told to: a restore, a crash, a failover


class Busy(Exception):
    """A migration has locked a sequence or its table."""


class Sequences(Protocol):
    """Each method may raise Unavailable and Busy.  The hub's own sequences, and those that cycle, are left out."""

    def positions(self, *, is_thorough: bool) -> dict[str, Position]:
        """By name.  It is cheap.  Unless `is_thorough`, it may miss a new one."""

    def described(self) -> list[Sequence]: ...

    def references(self) -> list[tuple[Place, Place]]:
        """(parent, child) for the foreign keys that the catalogue leaves out, as those of partitions."""

    def highest_row(self, sequence: Sequence, places: Collection[Place], after: int, until: int) -> int:
        """The highest number between the two that one of these plain columns holds, or else `after`."""

    def move(self, sequence: Sequence, last: int, until: int | None) -> None:
        """Have it go on after `last`, unless it stands between that and `until` by now.  None stands for no end."""


def highest_row_sql(sequence: Sequence, table: str, column: str, after: int, until: int) -> str:
    """The query of `Sequences.highest_row` for one column.  The names are in SQL."""
    low, high = sorted((sequence.sign * after, sequence.sign * until))
    furthest = f"max({column})" if sequence.sign > 0 else f"0 - min({column})"
    return f"SELECT {furthest} FROM {table} WHERE {column} BETWEEN {low} AND {high}"


class WritesBesideSequences:
    """A connector whose writes advance sequences, and take numbers from them.  The hub sets these attributes."""

    # Returns the ids that the system itself generates in a column of a flow's table, or None if it has no range.
    own_ids: Callable[[Flow, str], range | None] = staticmethod(lambda flow, column: None)
    # Gives the record with a key the value that the system has generated for a column.  Returns False if it cannot.
    set_column: Callable[[Flow, str, str, Any], bool] = staticmethod(lambda flow, key, column, value: False)


@runtime_checkable
class HasSequences(Protocol):
    """The `Catalogue` of such a database."""

    def sequences(self) -> Sequences:
        """It does not connect."""
