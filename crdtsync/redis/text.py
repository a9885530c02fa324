"""The text forms of the store's values, which are what a Redis client reads and writes.

Bytes from a client are stored as a str if they are UTF-8, so that SQL and the console show text, and otherwise as
bytes.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from crdtsync.errors import CrdtsyncError
from crdtsync.rows import iso8601, jsonform, values

INTEGERS = range(-(2**63), 2**63)
PLAIN_EXPONENT_MAX = 100  # a Decimal with a larger one is written with its exponent

untyped = values.text_or_bytes  # gives what is stored for a client's bytes where no type applies

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_NUMBER = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,4})?|-?(inf|Infinity)")
_BOOLEANS = {"true": True, "false": False, "1": True, "0": False}


def integer_of(data: bytes) -> int | None:
    """Return the 64-bit integer that the bytes spell as Redis does, or None."""
    if _INTEGER.fullmatch(data) and (number := int(data)) in INTEGERS:
        return number
    return None


def text_of(value: Any) -> bytes | None:
    """Return the text form of a value. None has none."""
    kind = type(value)
    if kind is str:
        return str.encode(value)
    if kind is bytes or value is None:
        return value  # type: ignore[no-any-return]
    return _WRITERS.get(kind, jsonform.dumps)(value).encode()


def parse(data: bytes, kind: type) -> Any:
    """Return the value of a type that has this text form. Raises ValueError."""
    if kind is bytes:
        return data
    try:
        return _READERS.get(kind, _container)(data.decode())
    except (KeyError, ArithmeticError, CrdtsyncError) as error:
        raise ValueError from error


def expected(kind: type) -> str:
    """Describe the text form of a type, for an error."""
    return _EXAMPLES.get(kind, "a JSON array or object")


def _decimal_text(number: Decimal) -> str:
    exponent = number.as_tuple().exponent
    return format(number, "f") if isinstance(exponent, int) and abs(exponent) <= PLAIN_EXPONENT_MAX else str(number)


def _number(text: str) -> str:
    """Python's own parsers also take spaces, underscores, NaN and the digits of other scripts."""
    if not _NUMBER.fullmatch(text):
        raise ValueError
    return text


def _float(text: str) -> float:
    number = float(_number(text))
    if math.isinf(number) and text[-1].isdigit():
        raise ValueError
    return number


def _datetime(text: str) -> datetime:
    day, separator, moment = text[:10], text[10:11], text[11:]
    if separator not in ("T", " "):
        raise ValueError
    return datetime.combine(iso8601.parse_date(day), iso8601.parse_time(moment))


def _container(text: str) -> Any:
    value = jsonform.loads(text)
    if not isinstance(value, list | tuple | set | frozenset | dict):
        raise ValueError
    return value


_WRITERS: dict[type, Callable[[Any], str]] = {
    Decimal: _decimal_text,
    float: repr,
    datetime: datetime.isoformat,
    date: date.isoformat,
    time: time.isoformat,
    timedelta: iso8601.format_duration,
    UUID: str,
}
_READERS: dict[type, Callable[[str], Any]] = {
    str: str,
    bool: _BOOLEANS.__getitem__,
    int: lambda text: int(_number(text)),
    float: _float,
    Decimal: lambda text: Decimal(_number(text)),
    datetime: _datetime,
    date: iso8601.parse_date,
    time: iso8601.parse_time,
    timedelta: iso8601.parse_duration,
    UUID: UUID,
}
_EXAMPLES = {
    str: "text in UTF-8",
    bool: "true or false",
    int: "an integer",
    float: "a number such as 1.5",
    Decimal: "a decimal such as 9.50",
    datetime: "a date and time such as 2026-01-31T23:59:59+02:00",
    date: "a date such as 2026-01-31",
    time: "a time such as 23:59:59",
    timedelta: "a duration such as P1DT30S",
    UUID: "a UUID",
}
