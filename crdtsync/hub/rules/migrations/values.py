"""Converts a value to its column's new type, and recognises a default.  Nothing here calls a system."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import ROUND_HALF_UP, Decimal
from typing import Any
from uuid import UUID

from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.kit.json_null import JsonText, loads_with_null, parsed
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.mapping.values import TYPES
from crdtsync.hub.rules.migrations import documents
from crdtsync.hub.spec import Alteration

BOOLEANS = {"TRUE": True, "FALSE": False}


def converted(value: Any, old: Column, new: Column) -> Any:
    """Return a value of one column as the other would have it.  Raises ValueError if that loses anything."""
    if value is None or (old.kind == new.kind == "json"):
        return value
    try:
        if old.kind == "json":
            value = jsontext.dumps(parsed(value))
        return CONVERSIONS.get(new.kind, _as_it_is)(value, new)
    except (ArithmeticError, TypeError, RecursionError) as error:
        raise ValueError(error) from None


def survives(value: Any, old: Column, new: Column) -> bool:
    try:
        converted(value, old, new)
    except ValueError:
        return False
    return True


def nearest(value: Any, old: Column, new: Column) -> Any:
    """Return a value that the new column can take: this one, the rounded number, or NULL.  Failing those, this one."""
    if survives(value, old, new):
        return value
    if new.kind in ("integer", "decimal"):
        with suppress(ArithmeticError, TypeError, ValueError):
            rounded = Decimal(str(value)).quantize(Decimal(1).scaleb(-(new.scale or 0)), ROUND_HALF_UP)
            return converted(rounded, Column("", "decimal"), new)
    return None if new.nullable else value


def as_altered(value: Any, alteration: Alteration) -> Any:
    """Return a value of the column's old type as it is read now.  One that has no such form stays as it is.

    It cannot be repeated, since the string of a JSON column may itself be the text of a document.
    """
    if value is None or alteration.kind is None or alteration.old_kind is None:
        return value
    old, new = Column("", alteration.old_kind), Column("", alteration.kind, has_zone=alteration.has_zone)
    try:
        if old.kind == "json":
            return converted(documents.as_text(value, alteration.json_type), Column("", "text"), new)
        result = converted(value, old, new)
        if new.kind == "json" and isinstance(value, str | bytes):
            return documents.as_read(_text(value, old), alteration.json_type)
    except (ValueError, ArithmeticError, TypeError, RecursionError):
        return value
    return result


def logged_as_altered(value: Any, alteration: Alteration) -> Any:
    """`as_altered` for an event of either type.  The logs of MySQL and SQLite are read with the present types."""
    is_parsed = alteration.kind == "json" and alteration.json_type.startswith(("mysql", "sqlite"))
    if type(value) is str and (is_parsed or alteration.old_kind == "json"):
        return value
    if is_parsed and alteration.json_type.startswith("sqlite") and type(value) is JsonText and value.is_json:
        return documents.as_read(value.text, alteration.json_type)  # the column has turned the text 1.50 into 1.5
    return as_altered(value, alteration)


def constant_in(default: str) -> Any:
    """Return the value that a default spells.  A number or an expression remains text."""
    if default.startswith(("X'", "x'")):
        return bytes.fromhex(default[2:-1])
    if default.startswith("'"):
        return default[1:-1].replace("''", "'")
    return BOOLEANS.get(default, default)


def is_constant_default(column: Column, value: Any) -> bool:
    default = column.default if value is None else column.default or column.literal  # NULL can stand in for 'NaN'
    constant = constant_in(default)
    if isinstance(constant, bytes):
        return bool(value == constant)
    if default.startswith("'"):
        return same(value, constant) or (isinstance(value, str) and value == constant.ljust(column.size or 0))
    return bool(default) and same(value, constant)


def _require(condition: bool) -> None:
    if not condition:
        raise ValueError("The value would change.")


def _as_it_is(value: Any, _: Column) -> Any:
    """The database refuses what does not fit such a type."""
    return value


def _number(value: Any) -> Decimal:
    """The zeros of a text such as 007 would be lost."""
    number = Decimal(int(value) if isinstance(value, bool) else str(value))
    _require(not isinstance(value, str) or f"{number:f}" == value)
    return number


def _integer(value: Any, column: Column) -> int:
    number, bits = _number(value), 8 * (column.size or 8)
    lowest = 0 if column.unsigned else -(2 ** (bits - 1))
    _require(lowest <= number < lowest + 2**bits and number == int(number))
    return int(number)


def _decimal(value: Any, column: Column) -> Decimal:
    number, scale = _number(value), column.scale or 0
    if column.size is not None and number.is_finite():
        numerator, denominator = number.as_integer_ratio()
        _require(numerator * 10 ** max(scale, 0) % (denominator * 10 ** max(-scale, 0)) == 0)
        _require(not number or number.adjusted() < column.size - scale)
    return number


def _float(value: Any, column: Column) -> float:
    number = _number(value)
    if number.is_finite() and column.size == 4:
        (single,) = struct.unpack("f", struct.pack("f", float(number)))
        _require(number in (Decimal(f"{single:.7g}"), Decimal(repr(single))))
    elif number.is_finite():
        _require(number == Decimal(repr(float(number))))
    return float(number)


def _boolean(value: Any, _: Column) -> bool:
    return bool(TYPES["boolean"](value))


def _text(value: Any, column: Column) -> str:
    text = value.decode() if isinstance(value, bytes) else str(value).lower() if isinstance(value, bool) else str(value)
    _require((column.size is None or len(text) <= column.size) and (not column.labels or text in column.labels))
    return text


def _bytes(value: Any, column: Column) -> bytes:
    data = value if isinstance(value, bytes) else str(value).encode()
    _require(column.size is None or len(data) <= column.size)
    return data


def _json(value: Any, _: Column) -> Any:
    if isinstance(value, str | bytes):
        json.loads(value, parse_constant=lambda _: _require(False))
        return loads_with_null(value if isinstance(value, str) else value.decode())
    _require(isinstance(value, int | float | Decimal | list | dict))
    return value


def _moment(value: Any) -> datetime:
    moment = datetime.fromisoformat(value) if isinstance(value, str) else value
    _require(isinstance(moment, date))
    return moment if isinstance(moment, datetime) else datetime.combine(moment, time())


def _date(value: Any, _: Column) -> date:
    _require((moment := _moment(value)).time() == time())
    return moment.date()


def _datetime(value: Any, column: Column) -> datetime:
    """The hub's sessions are in UTC."""
    moment = _moment(value)
    _require(_has_fraction_of(moment, column))
    return (moment.astimezone(UTC) if moment.tzinfo else moment).replace(tzinfo=UTC if column.has_zone else None)


def _time(value: Any, column: Column) -> Any:
    moment = time.fromisoformat(value) if isinstance(value, str) else value
    _require(not isinstance(moment, date | int | float | Decimal) and _has_fraction_of(moment, column))
    return moment


def _has_fraction_of(moment: Any, column: Column) -> bool:
    """MySQL's times are durations."""
    microseconds: int = getattr(moment, "microsecond", getattr(moment, "microseconds", 0))
    return column.scale is None or not microseconds % 10 ** max(6 - column.scale, 0)


CONVERSIONS: dict[str, Callable[[Any, Column], Any]] = {
    "integer": _integer,
    "decimal": _decimal,
    "float": _float,
    "boolean": _boolean,
    "text": _text,
    "bytes": _bytes,
    "json": _json,
    "uuid": lambda value, _: UUID(str(value)),
    "date": _date,
    "datetime": _datetime,
    "time": _time,
}
