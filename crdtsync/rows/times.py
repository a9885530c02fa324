"""Conversion of the instants and durations that operations take to integer microseconds."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from numbers import Real
from typing import Any

from crdtsync.errors import InvalidValue

Instant = datetime | float  # an aware datetime, or seconds since 1970
Duration = timedelta | float  # or seconds
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)
SECONDS_MAX = 200_000_000_000  # 6,300 years: an instant stays within the years of a datetime
SECONDS_MIN = -60_000_000_000


def instant_us(at: Any, what: str = "at") -> int:
    """Convert an aware datetime, or seconds since 1970, to microseconds since 1970. Raises InvalidValue."""
    hint = "Give a datetime with a time zone, such as datetime.now(UTC), or seconds since 1970."
    if isinstance(at, datetime) and at.utcoffset() is None:
        raise InvalidValue(f"{what} is a datetime without a time zone.", hint=hint)
    return _microseconds(at - EPOCH if isinstance(at, datetime) else at, what, hint)


def duration_us(seconds: Any, what: str = "ttl") -> int:
    """Convert a non-negative timedelta or number of seconds to microseconds. Raises InvalidValue."""
    if type(seconds) in (int, float) and 0 <= seconds < SECONDS_MAX:  # the usual case, which needs none of the checks
        return round(seconds * 1_000_000)  # type: ignore[no-any-return]
    hint = "Give a number of seconds or a timedelta, zero or more."
    length = _microseconds(seconds, what, hint)
    if length < 0:
        raise InvalidValue(f"{what} is negative.", hint=hint)
    return length


def datetime_of(us: int) -> datetime:
    """Convert microseconds since 1970 to a datetime in UTC."""
    return EPOCH + us * MICROSECOND


def _microseconds(seconds: Any, what: str, hint: str) -> int:
    exact = seconds // MICROSECOND if isinstance(seconds, timedelta) else None
    if exact is not None:
        seconds = exact / 1_000_000
    elif isinstance(seconds, bool) or not isinstance(seconds, Real | Decimal):
        raise InvalidValue(f"{what} is of type {type(seconds).__name__}.", hint=hint)
    if seconds != seconds or not SECONDS_MIN < seconds < SECONDS_MAX:
        raise InvalidValue(f"{what} is out of range; is it in milliseconds?", hint=hint)
    return round(float(seconds) * 1_000_000) if exact is None else exact
