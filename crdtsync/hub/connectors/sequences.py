"""What a database with sequences does for `ids = "ranges"`.  `crdtsync.hub.rules.ids.ranges` has the logic.

All numbers here count forward: those of a falling sequence are negated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.errors import Unavailable
from crdtsync.hub.kit.hub_objects import SEQUENCE, HubObject
from crdtsync.hub.spec import Flow

USABLE_SHARE = 0.95  # of a sequence's numbers.  An id beyond that was set by hand, and would leave too few
BUSY = "A migration has locked a sequence or its table."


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
    may_alter: bool = False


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


def lagging_sequences(sequences: Sequences, catalogue: Catalogue, tables: Mapping[str, str]) -> Iterator[HubObject]:
    """Those that would reach ids which another database has made.  Without the hub they have to go on above them.

    `tables` has the resources that the hub has written, by `Place.table`.  Raises Unavailable.
    """
    try:
        positions = sequences.positions(is_thorough=True) if tables else {}
        for sequence in sequences.described() if positions else ():
            ends = {place: _highest_in(catalogue, place) for place in sequence.plain if place.table in tables}
            places = [place for place, end in ends.items() if end]
            last = positions[sequence.name].last if sequence.name in positions else None
            if not places or last is None:
                continue
            highest = min(sequence.highest, *filter(None, ends.values()), *(each.highest for each in sequence.limits))
            if (reached := sequences.highest_row(sequence, places, last, int(highest * USABLE_SHARE))) > last:
                advice = f"The hub may not set it. Have its owner move it past {sequence.sign * reached}."
                stays = "" if sequence.may_set else advice
                # One that several tables share has to keep its range for as long as the hub has any of them.
                table, *others = {tables[each.table] for each in (*places, *sequence.fills) if each.table in tables}
                yield HubObject(SEQUENCE, sequence.name, "" if others else table, former=reached, stays=stays)
    except Busy:
        raise Unavailable(BUSY) from None


def _highest_in(catalogue: Catalogue, place: Place) -> int:
    """0 for a column that holds no numbers."""
    table = catalogue.table(place.table)
    column = table.column(place.column) if table else None
    if column is None or column.kind not in ("integer", "decimal"):
        return 0
    return int(2 ** (8 * (column.size if column.kind == "integer" and column.size else 8) - 1))


def move_past_rows(sequences: Sequences, found: HubObject) -> None:
    """Move a sequence from `lagging_sequences` by whole steps, so that it stays in its series.  Raises Unavailable."""
    try:
        positions = sequences.positions(is_thorough=True)
        for sequence in (each for each in sequences.described() if each.name == found.name):
            if (last := positions[sequence.name].last or 0) < found.former:
                sequences.move(sequence, found.former + (last - found.former) % sequence.step, None)
    except Busy:
        raise Unavailable(BUSY) from None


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
