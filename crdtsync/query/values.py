"""Converts the values of records to SQLite's cells, and cells back to values.

    bool                       0 or 1
    Decimal, int beyond 64 bits   see `decimals`
    timedelta                  seconds
    date, time, UUID           text
    datetime                   text as SQLite's own functions write it, in UTC if the value has an offset
    dict, list, tuple, set     JSON text; a value that JSON lacks is tagged as in `rows.jsonform`

Personal data that the hub has encrypted becomes MASK, so that neither the index nor a result ever holds it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any
from uuid import UUID

import msgspec

from crdtsync.errors import InvalidValue
from crdtsync.query import decimals, types
from crdtsync.query.decimals import INT_END, Cell
from crdtsync.query.types import Kind, Type
from crdtsync.rows import jsonform

SEALED, MASK = "pii:1:", "***"  # as in hub/pii.py
Reader = Callable[[Any], Any]

_NATIVE = {type(None): types.NULL, bool: types.BOOL, float: types.FLOAT, bytes: types.BYTES}
_DATE, _TIME, _UUID, _DURATION = Type(Kind.DATE), Type(Kind.TIME), Type(Kind.UUID), Type(Kind.DURATION)
_MASKED = Type(Kind.TEXT | Kind.MASKED)
_DATETIME, _LOCAL_DATETIME = Type(Kind.DATETIME), Type(Kind.LOCAL_DATETIME)


# ---- values to cells


def to_cell(value: Any) -> tuple[Cell, Type]:
    """Return the cell and the type of a value as the store returns it."""
    kind = type(value)
    if kind is str:
        return (MASK, _MASKED) if value.startswith(SEALED) else (value, types.TEXT)
    if kind in _NATIVE:
        return value, _NATIVE[kind]
    if kind is int and -INT_END <= value < INT_END:
        return value, types.INT
    return _CONVERTERS.get(kind, _json)(value)


def to_cells(column: Sequence[Any]) -> tuple[Sequence[Cell], Type | Sequence[Type]]:
    """Convert values of one Python class. Returns their cells, and one type for all or a type for each."""
    kind = type(column[0])
    if kind in _NATIVE:
        return column, _NATIVE[kind]
    if kind is int and min(column) >= -INT_END and max(column) < INT_END:
        return column, types.INT
    if kind is str and SEALED not in "".join(column):
        return column, types.TEXT
    cells, found = zip(*map(_CONVERTERS.get(kind, to_cell), column), strict=True)
    return cells, found


def _decimal(number: Decimal) -> tuple[Cell, Type]:
    text = str(number)
    if len(text) < 10 and "E" not in text and text[-1] != "y":  # the common case: short, plain, and not Infinity
        point = text.find(".")
        return float(text) + 0.0, _decimal_type(0 if point < 0 else len(text) - point - 1, True, False)
    cell, scale = decimals.to_cell(number), min(decimals.places(number), types.SCALE_MAX)
    return cell, _decimal_type(scale, -types.FIXED_END < number < types.FIXED_END, isinstance(cell, bytes))


@cache
def _decimal_type(scale: int, small: bool, wide: bool) -> Type:
    fixed = small and scale <= types.FIXED_SCALE_MAX
    return Type(Kind.DECIMAL | (0 if fixed else Kind.UNBOUNDED) | (Kind.WIDE if wide else 0), scale)


def _integer(number: int) -> tuple[Cell, Type]:
    return (number, types.INT) if -INT_END <= number < INT_END else _decimal(Decimal(number))


def _datetime(moment: datetime) -> tuple[Cell, Type]:
    offset, local = moment.utcoffset(), moment.replace(tzinfo=None)
    if offset is None:
        return local.isoformat(" "), _LOCAL_DATETIME
    try:
        return (local - offset).isoformat(" "), _DATETIME
    except OverflowError:  # within a day of the first or last year
        return (datetime.min if local.year == 1 else datetime.max).isoformat(" "), _DATETIME


def _json(value: Any) -> tuple[Cell, Type]:
    tagged = {types.JSON}
    text = json.dumps(_plain(value, tagged), ensure_ascii=False, separators=(",", ":"))
    return text, types.union(tagged)


def _plain(value: Any, tagged: set[Type]) -> Any:
    """Return a value as objects that `json.dumps` accepts. Adds to `tagged` what its JSON has to be read with."""
    kind = type(value)
    if kind is str:
        return MASK if value.startswith(SEALED) else value
    if kind is dict:
        plain = {key: _plain(item, tagged) for key, item in value.items()}
        return {"$dict": plain} if any(key.startswith("$") for key in plain) else plain
    if kind in (list, tuple, set, frozenset):
        return [_plain(item, tagged) for item in (value if kind in (list, tuple) else _in_order(value))]
    if kind is Decimal:
        tagged.add(Type(types.NESTED, min(decimals.places(value), types.SCALE_MAX)))
    form = jsonform.encode(value)
    if form is not value:
        tagged.add(Type(Kind.TAGS))
    return form


def _in_order(elements: set[Any] | frozenset[Any]) -> list[Any]:
    if {type(element) for element in elements} in ({str}, {int}):
        return sorted(elements)
    return jsonform.in_order(elements)


_CONVERTERS: dict[type, Callable[[Any], tuple[Cell, Type]]] = {
    int: _integer,
    Decimal: _decimal,
    datetime: _datetime,
    date: lambda day: (day.isoformat(), _DATE),
    time: lambda moment: (moment.isoformat(), _TIME),
    timedelta: lambda duration: (duration.total_seconds(), _DURATION),
    UUID: lambda identifier: (str(identifier), _UUID),
}


# ---- cells to values


@cache
def reader(of: Type) -> Reader | None:
    """Return the function that turns a cell of this type into its value, or None if the cell is the value.

    Where several kinds share a representation, such as dates and other text, the cell is returned as it is.
    """
    number, text = of.kinds & types.NUMBERS, of.kinds & types.TEXTS
    readers: dict[type, Reader] = {}
    if of.is_decimal:
        readers[float] = partial(_read_float, of.scale, f".{of.scale}f")
        readers[bytes] = partial(_read_decimal, of.scale)
        if Kind.KEEPS_INTS not in of.kinds:
            readers[int] = readers[bytes]
    elif number == Kind.BOOL:
        readers[int] = bool
    elif number == Kind.DURATION:
        readers[float] = _read_duration
    if text in _TEXT_READERS:
        readers[str] = _TEXT_READERS[text]
    if not readers:
        return None

    def read(cell: Cell) -> Any:
        convert = readers.get(type(cell))
        return cell if convert is None else convert(cell)

    return read


def _read_float(scale: int, form: str, cell: float) -> Decimal | Cell:
    if scale <= types.FIXED_SCALE_MAX and -1e9 < cell < 1e9 and float(text := format(cell, form)) == cell:
        return Decimal(text)
    return _read_decimal(scale, cell)


def _read_decimal(scale: int, cell: Cell) -> Decimal | Cell:
    number = decimals.from_cell(cell)
    return cell if number is None else decimals.with_places(number, scale)


def _read_duration(seconds: float) -> timedelta:
    return timedelta.max if seconds >= timedelta.max.total_seconds() else timedelta(seconds=seconds)


def read_json(text: str) -> Any:
    """Return the value of JSON text, with its tagged parts converted if the tags are valid."""
    try:
        plain = msgspec.json.decode(text)
    except ValueError:  # the slower decoder also takes lone surrogates, and numbers beyond a float's range
        plain = json.loads(text)
    if '"$' not in text:
        return plain
    try:
        return jsonform.decode(plain)
    except InvalidValue:
        return plain


_TEXT_READERS: dict[Kind, Reader] = {
    Kind.DATE: date.fromisoformat,
    Kind.TIME: time.fromisoformat,
    Kind.LOCAL_DATETIME: datetime.fromisoformat,
    Kind.DATETIME: lambda text: datetime.fromisoformat(text).replace(tzinfo=UTC),
    Kind.UUID: UUID,
    Kind.JSON: read_json,
}
