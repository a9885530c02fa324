"""Conversion of ordinary Python objects to the exact types that `values` stores.

An Enum becomes its value; a subclass of a storable type, or a numpy scalar, its base type; a Mapping, dataclass,
msgspec Struct or pydantic model a dict. A conversion that would lose precision is refused.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from crdtsync.rows.structs import fields_of

FINE_UNITS = ("ns", "ps", "fs", "as")  # numpy's units of time below a microsecond
# Exact dates are made through an instance, since freezegun replaces the names of their classes with subclasses.
_MOMENT = datetime.min


class Unstorable(Exception):
    """A value cannot be stored. While it propagates, each enclosing container appends its index or key to `steps`."""

    def __init__(self, what: str, why: str = "", hint: str | None = None) -> None:
        super().__init__(what)
        self.what, self.why, self.hint = what, why, hint
        self.steps: list[str | int] = []


def type_name(value: Any) -> str:
    """Return the name of a value's type, qualified by its module unless it is built in."""
    kind = type(value)
    return kind.__name__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def coerce(value: Any) -> Any:
    """Convert an object of a non-storable type to a storable one. Items of containers are not converted.

    Raises Unstorable.
    """
    if isinstance(value, Enum):
        return value.value
    for base, convert in _BASES:
        if isinstance(value, base):
            try:
                return convert(value)
            except (ValueError, TypeError, OverflowError) as error:
                raise _unstorable(value, str(error).rstrip("."), hint="") from error
    numpy = sys.modules.get("numpy")  # a numpy scalar implies that numpy is imported
    if isinstance(value, getattr(numpy, "generic", ())):
        return _numpy_scalar(value)
    if type(value).__module__.startswith("pydantic") and hasattr(value, "unicode_string"):  # HttpUrl and similar types
        return str(value)
    fields = fields_of(value)
    if fields is None:
        raise _unstorable(value)
    return dict(fields)


def _unstorable(value: Any, why: str = "", hint: str | None = None) -> Unstorable:
    return Unstorable(f"A value of type {type_name(value)} cannot be stored", why, hint)


def _exact(value: Any, base: Any) -> Any:
    """Return `base` if it equals `value`, which it was converted from. pandas subclasses can hold nanoseconds."""
    if value != base:
        raise _unstorable(value, f"a {type(base).__name__} cannot hold {value} exactly", "Round it to microseconds.")
    return base


def _datetime(value: datetime) -> Any:
    if value != value:
        raise _unstorable(value, "it does not equal itself", "Use None, or leave the value out.")
    return _exact(value, _MOMENT.combine(_date(value), _time(value)))


def _date(value: date) -> date:
    return _MOMENT.date().replace(value.year, value.month, value.day)


def _time(value: time | datetime) -> time:
    return time(value.hour, value.minute, value.second, value.microsecond, value.tzinfo, fold=value.fold)


def _mapping(value: Mapping[Any, Any]) -> dict[Any, Any]:
    pairs = list(value.items())
    plain = dict(pairs)
    if len(plain) < len(pairs):
        raise _unstorable(value, "it has several values for one key", "Store a dict of lists.")
    return plain


# The base type's own method is used where a subclass may override str() or int(). A datetime is also a date.
_BASES: tuple[tuple[Any, Callable[[Any], Any]], ...] = (
    (str, str.__str__),
    (int, int.__int__),
    (float, float.__float__),
    ((bytes, bytearray, memoryview), lambda value: memoryview(value).tobytes()),
    (tuple, tuple),
    (list, list),
    (Mapping, _mapping),
    (set, set),
    (frozenset, frozenset),
    (datetime, _datetime),
    (date, _date),
    (time, lambda value: _exact(value, _time(value))),
    (timedelta, lambda value: _exact(value, timedelta(value.days, value.seconds, value.microseconds))),
    (Decimal, Decimal),
    (UUID, lambda value: UUID(int=value.int)),
)


def _numpy_scalar(value: Any) -> Any:
    kind = value.dtype.kind
    if kind in "biu":
        return value.item()
    if kind in "mM":
        return _numpy_time(value)
    if kind != "f":
        raise _unstorable(value)
    number = float(value)
    if number != value and value == value:  # NaN is refused as a float
        raise _unstorable(value, f"a float cannot hold {value!s} exactly", "Round it with float().")
    return number


def _numpy_time(value: Any) -> Any:
    """Convert a datetime64 or timedelta64. `item()` returns an int for units and ranges that Python's types lack."""
    item = value.item()
    if item is None:
        raise _unstorable(value, "NaT does not equal itself", "Use None, or leave the value out.")
    if type(item) is int and value.dtype.name.removesuffix("]").endswith(FINE_UNITS):
        rounded = value.astype(f"{value.dtype.kind}8[us]")
        if rounded == value:
            item = rounded.item()
    if type(item) is int:
        raise _unstorable(
            value,
            f"Python's datetime and timedelta cannot hold {value} exactly",
            f'Round it with astype("{value.dtype.kind}8[us]"), or store a number.',
        )
    return item
