"""The type of a column or an expression: the kinds of values that it may hold.

Records have no schema, so the type of a column follows from the values that its records hold now. SQLite knows only
integers, floats, text and blobs. The type says what those stand for, and so how to calculate with them and read them.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntFlag, auto
from typing import NamedTuple

SCALE_MAX = 30  # places to which a decimal is padded
FIXED_SCALE_MAX = 6
FIXED_END = 10**9  # with FIXED_SCALE_MAX places, the 15 digits that a float holds exactly


class Kind(IntFlag):
    """The numbers are stored with a saved index; see `database.FORMAT`."""

    NULL = 0
    BOOL = auto()
    INT = auto()
    FLOAT = auto()
    DECIMAL = auto()
    DURATION = auto()
    TEXT = auto()
    DATE = auto()
    TIME = auto()
    LOCAL_DATETIME = auto()
    DATETIME = auto()  # with an offset; held in UTC
    UUID = auto()
    JSON = auto()
    BYTES = auto()
    # Not kinds, but facts about the values:
    UNBOUNDED = auto()  # a decimal may have more than FIXED_SCALE_MAX places, or reach FIXED_END
    WIDE = auto()  # a decimal is known to be wide; see `decimals`
    TAGS = auto()  # JSON holds values in the form {"$date": ...}
    TAGGED_DECIMALS = auto()  # some of those are decimals
    KEEPS_INTS = auto()  # whole numbers among the decimals are read as int
    MASKED = auto()  # a value may be personal data, of which a query sees only `values.MASK`


NUMBERS = Kind.BOOL | Kind.INT | Kind.FLOAT | Kind.DECIMAL | Kind.DURATION
DATETIMES = Kind.LOCAL_DATETIME | Kind.DATETIME
TEXTS = Kind.TEXT | Kind.DATE | Kind.TIME | DATETIMES | Kind.UUID | Kind.JSON
NESTED = Kind.TAGS | Kind.TAGGED_DECIMALS


class Type(NamedTuple):
    kinds: Kind
    scale: int = 0  # places with which decimals are read, at least

    @property
    def is_decimal(self) -> bool:
        """Whether its floats stand for decimals."""
        return Kind.DECIMAL in self.kinds

    @property
    def is_whole(self) -> bool:
        """Whether it holds nothing but integers."""
        return self.kinds | Kind.INT | Kind.BOOL == Kind.INT | Kind.BOOL


NULL, BOOL, INT, FLOAT, TEXT, JSON, BYTES = map(
    Type, (Kind.NULL, Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.TEXT, Kind.JSON, Kind.BYTES)
)
NUMBER = Type(Kind.INT | Kind.FLOAT)


def union(types: Iterable[Type]) -> Type:
    """Return the type of values that may be of any of these types."""
    kinds, scale = Kind.NULL, 0
    for each in types:
        kinds, scale = kinds | each.kinds, max(scale, each.scale)
    return Type(kinds, scale)


def calculated(operands: Iterable[Type], scale: int) -> Type:
    """Return the type of the result of a calculation with decimals."""
    keeps_ints = all(Kind.KEEPS_INTS in each.kinds for each in operands if each.is_decimal)
    return Type(Kind.DECIMAL | Kind.UNBOUNDED | (Kind.KEEPS_INTS if keeps_ints else 0), min(scale, SCALE_MAX))


def extracted(container: Type) -> Type:
    """Return the type of a value that is taken out of JSON."""
    kinds = Kind.INT | Kind.FLOAT | Kind.TEXT | (container.kinds & NESTED)
    if Kind.TAGGED_DECIMALS in container.kinds:
        kinds |= Kind.DECIMAL | Kind.UNBOUNDED | Kind.KEEPS_INTS
    return Type(kinds, container.scale)
