"""The types that `--type` can give to the columns of a table: what each stores, and how it reads a cell."""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, NamedTuple

from crdtsync.files.dump.formats import from_cell
from crdtsync.files.notation import Notation

TRUE = {"true", "t", "yes", "y", "1", "1.0", "x", "wahr", "vrai", "verdadero", "vero", "waar"}
FALSE = {"false", "f", "no", "n", "0", "0.0", "falsch", "faux", "falso", "onwaar"}


class ColumnType(NamedTuple):
    """`read` raises ValueError with words that follow "the value is", or InvalidValue."""

    stored: str  # the data type of the field
    read: Callable[[Any, Notation], Any]


def text_of(cell: Any) -> str:
    """A cell of any format as text.  pandas turns a column of integers with a gap into floats."""
    if type(cell) is str:
        return cell
    if isinstance(cell, list | tuple | dict | set | frozenset | bytes):
        raise ValueError("not text")
    if isinstance(cell, date | time):
        return cell.isoformat()
    if isinstance(cell, bool | float):
        return str(cell).lower().removesuffix(".0")
    return str(cell)


def _decimal(cell: Any, notation: Notation) -> Decimal:
    if isinstance(cell, str):
        return Decimal(notation.number(cell))
    if type(cell) not in (int, float, Decimal) or not (number := Decimal(str(cell))).is_finite():
        raise ValueError("not a number")
    return number


def _integer(cell: Any, notation: Notation) -> int:
    number = _decimal(cell, notation)
    if number != number.to_integral_value() or number.adjusted() > 1000:
        raise ValueError("not a whole number")
    return int(number)


def _count(cell: Any, notation: Notation) -> int:
    if (number := _integer(cell, notation)) < 0:
        raise ValueError("negative")
    return number


def _float(cell: Any, notation: Notation) -> float:
    if not math.isfinite(number := float(_decimal(cell, notation))):
        raise ValueError("too large for a float")
    return number


def _boolean(cell: Any, notation: Notation) -> bool:
    if (word := text_of(cell).lower()) not in TRUE and word not in FALSE:
        raise ValueError("not true or false")
    return word in TRUE


def _datetime(cell: Any, notation: Notation) -> datetime:
    return cell if isinstance(cell, datetime) else notation.moment(text_of(cell))


def _date(cell: Any, notation: Notation) -> date:
    if (moment := _datetime(cell, notation)).time() != time():
        raise ValueError("a date with a time of day. Use the type datetime")
    return moment.date()


def _json(cell: Any, notation: Notation) -> Any:
    return from_cell(str(cell)) if isinstance(cell, str) else cell


def _list(cell: Any, notation: Notation) -> list[Any]:
    """A JSON array, or text with commas between the items."""
    value = from_cell(cell) if isinstance(cell, str) and cell.startswith("[") else cell
    if isinstance(value, list | tuple | set | frozenset):
        return list(value)
    return [item.strip() for item in text_of(value).split(",") if item.strip()]


COLUMN_TYPES = {
    "text": ColumnType("lwwregister", lambda cell, notation: text_of(cell)),
    "integer": ColumnType("lwwregister", _integer),
    "float": ColumnType("lwwregister", _float),
    "decimal": ColumnType("lwwregister", _decimal),
    "boolean": ColumnType("lwwregister", _boolean),
    "date": ColumnType("lwwregister", _date),
    "datetime": ColumnType("lwwregister", _datetime),
    "list": ColumnType("lwwregister", _list),
    "json": ColumnType("lwwregister", _json),
    "pncounter": ColumnType("pncounter", _integer),
    "gcounter": ColumnType("gcounter", _count),
    "flag": ColumnType("flag", _boolean),
    "orset": ColumnType("orset", _list),
    "gset": ColumnType("gset", _list),
}
ALIASES = {"string": "text", "int": "integer", "bool": "boolean", "counter": "pncounter", "set": "orset"}
COUNTERS = ("pncounter", "gcounter")
NUMERIC = ("integer", "float", "decimal", *COUNTERS)
DATES = ("date", "datetime")
