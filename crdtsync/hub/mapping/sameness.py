"""Compares a value with the form in which a system returns it, such as text for a number or a date."""

from __future__ import annotations

import math
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.expressions import MISSING
from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.kit.stand_ins import stands_in, without_nul
from crdtsync.hub.mapping.values import TYPES

DAY = 86_400
DOUBLE_PRECISION = 1e-15  # MySQL does not always find the nearest one
SQLITE_PRECISION = 1e-14  # it keeps 15 digits of a long decimal
END_OF_DAY = "24:00:00"  # a time in PostgreSQL, and a duration in MySQL


def same(one: Any, other: Any) -> bool:
    """Text is read as the type of the other value.  Two texts have to be equal, and an absent value equals None.

    `one` is what a system has, which may also be its stand-in for `other`.
    """
    one, other = (None if value is MISSING else parsed(value) for value in (one, other))
    if one == other or stands_in(one, other):
        return True
    if one is None or other is None:
        return False
    if isinstance(one, str) or isinstance(other, timedelta):
        one, other = other, one
    if isinstance(one, timedelta) and isinstance(other, time):
        return bool(datetime.combine(date.min, other.replace(tzinfo=None)) - datetime.min == one)
    if isinstance(one, timedelta) and other == END_OF_DAY:
        return one.total_seconds() == DAY
    if isinstance(one, bytes) and isinstance(other, str | int | float) and one == str(other).encode(errors="replace"):
        return True  # of a SQLite column with mixed values
    if isinstance(one, timedelta) and isinstance(other, int | float | Decimal):
        return bool(one.total_seconds() == float(other))
    try:
        if isinstance(one, list | dict):
            return _same_items(one, jsontext.loads(other) if isinstance(other, str) else other)
        if isinstance(one, bool):
            return bool(one == TYPES["boolean"](other))
        if isinstance(one, int | float | Decimal):
            return bool(TYPES["decimal"](one) == TYPES["decimal"](other))
        if isinstance(one, date):
            return bool(TYPES["datetime"](one) == TYPES["datetime"](other))
    except ValueError:
        return False
    return other in (str(one), jsontext.loads(jsontext.dumps(one)))


def is_stored_form(found: Any, written: Any) -> bool:
    """Whether a column's type can have made one value of the other, by padding or rounding."""
    if isinstance(written, float | Decimal) and not math.isfinite(written):
        return found is None  # JSON has no such number
    if isinstance(found, str) and isinstance(written, str):
        return found.rstrip(" ") == written.rstrip(" ")
    try:
        if isinstance(found, datetime):
            return bool(abs(TYPES["datetime"](found) - TYPES["datetime"](written)) <= _precision_of(found))
        if isinstance(found, date):
            return bool(found == TYPES["datetime"](written).date())
        if isinstance(found, int | float | Decimal) and not isinstance(found, bool) and written is not None:
            rounded, exact = TYPES["decimal"](found), TYPES["decimal"](written)
            if isinstance(found, float) and math.isclose(found, exact, rel_tol=1e-7):  # as close as a `real` gets
                return True
            return bool(abs(rounded - exact) <= Decimal("0.5").scaleb(rounded.as_tuple().exponent))
    except (ValueError, TypeError, ArithmeticError):
        return False
    return False


def is_sqlite_form(found: Any, written: Any) -> bool:
    """Return `is_stored_form` for SQLite, which pads no text, and rounds a number only to make a double of it."""
    if isinstance(found, str) or not is_stored_form(found, written):
        return False
    return isinstance(found, date) or math.isclose(found, TYPES["decimal"](written), rel_tol=SQLITE_PRECISION)


def _precision_of(moment: datetime) -> timedelta:
    """Return the coarsest unit, of a second at most, to which a time can have been rounded."""
    units = (10**digits for digits in range(6, -1, -1))
    return timedelta(microseconds=next(unit for unit in units if moment.microsecond % unit == 0))


def is_stamp(found: Any, written: Any, changed_at: float, now: float) -> bool:
    """Whether a target may have put the time of the write in place of a time, as a trigger on `updated_at` does."""
    seconds = seconds_of(found)
    if seconds is None or (written is not None and seconds_of(written) is None):
        return False
    return changed_at - DAY <= seconds <= now + DAY  # it may be a date, or a local time


def seconds_of(value: Any) -> float | None:
    """Return the Unix time of a date or a time, or of text that is one, and otherwise None."""
    if not isinstance(value, date) and not (isinstance(value, str) and value[4:5] == "-"):
        return None
    try:
        return float(TYPES["datetime"](value).timestamp())
    except (ValueError, OverflowError):
        return None


def _same_items(one: list[Any] | dict[str, Any], other: Any) -> bool:
    if isinstance(one, list):
        return isinstance(other, list) and len(one) == len(other) and all(map(_same_item, one, other))
    if isinstance(other, dict) and one.keys() != other.keys():
        one, other = without_nul(one), without_nul(other)
    return isinstance(other, dict) and all(_same_item(one.get(name), other.get(name)) for name in {*one, *other})


def _same_item(found: Any, written: Any) -> bool:
    """MySQL's JSON has a double in place of a number that neither a double nor 64 bits can hold."""
    is_long = type(written) is Decimal or (type(written) is int and not -(2**63) <= written < 2**64)
    if is_long and type(found) is float and math.isclose(found, Decimal(written), rel_tol=DOUBLE_PRECISION):
        return True
    return same(found, written)
