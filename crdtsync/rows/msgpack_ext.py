"""The MessagePack extensions of canonical values: their codes and their bytes.

code  type             data (integers are big-endian)
1     int              beyond 64 bits: two's complement, in the fewest bytes
2     tuple            a MessagePack array
3     naive datetime   int64 microseconds since 1970-01-01T00:00 by its own wall clock
4     aware datetime   the same, then int64 microseconds of offset from UTC
5     Decimal          ``-``? digits ``E`` exponent, or ``-``? ``Infinity``, in ASCII
6     UUID             16 bytes
7     date             int32 days since 1970-01-01
8     naive time       int64 microseconds since midnight
9     aware time       the same, then int64 microseconds of offset from UTC
10    timedelta        int64 seconds, rounded down, then uint32 microseconds below 1,000,000
11    set              a MessagePack array of distinct elements, ordered by their canonical bytes
12    frozenset        the same
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

BIG_INT, TUPLE, NAIVE, AWARE, DECIMAL, UNIQUE = 1, 2, 3, 4, 5, 6
DATE, NAIVE_TIME, AWARE_TIME, DURATION, SET, FROZEN_SET = 7, 8, 9, 10, 11, 12

Ext = msgspec.msgpack.Ext

_EPOCH = datetime(1970, 1, 1)
_EPOCH_UTC = _EPOCH.replace(tzinfo=UTC)
_EPOCH_DAY = _EPOCH.toordinal()
_MICROSECOND = timedelta(microseconds=1)


# ---- packing dates and times


def pack_datetime(value: datetime, offset: timedelta | None) -> Ext:
    """Encode a datetime whose `utcoffset()` is `offset`."""
    wall = (value.replace(tzinfo=None, fold=0) - _EPOCH) // _MICROSECOND
    if offset is None:
        return Ext(NAIVE, struct.pack(">q", wall))
    return Ext(AWARE, struct.pack(">qq", wall, offset // _MICROSECOND))


def pack_date(value: date) -> Ext:
    """Encode a date."""
    return Ext(DATE, struct.pack(">i", value.toordinal() - _EPOCH_DAY))


def pack_time(value: time, offset: timedelta | None) -> Ext:
    """Encode a time of day whose `utcoffset()` is `offset`."""
    wall = ((value.hour * 60 + value.minute) * 60 + value.second) * 1_000_000 + value.microsecond
    if offset is None:
        return Ext(NAIVE_TIME, struct.pack(">q", wall))
    return Ext(AWARE_TIME, struct.pack(">qq", wall, offset // _MICROSECOND))


def pack_timedelta(value: timedelta) -> Ext:
    """Encode a timedelta. Seconds are stored separately, because the range does not fit in 64 bits of microseconds."""
    return Ext(DURATION, struct.pack(">qI", value.days * 86_400 + value.seconds, value.microseconds))


# ---- unpacking


def _array(data: memoryview) -> list[Any]:
    items = unpack(data)
    if type(items) is not list:
        raise ValueError("a tuple or set that is not an array")
    return items


def _naive(data: memoryview) -> datetime:
    (wall,) = struct.unpack(">q", data)
    return _EPOCH + timedelta(microseconds=wall)


def _aware(data: memoryview) -> datetime:
    wall, offset = struct.unpack(">qq", data)
    epoch = _EPOCH.replace(tzinfo=timezone(timedelta(0, 0, offset))) if offset else _EPOCH_UTC
    return epoch + timedelta(0, 0, wall)


def _timedelta(data: memoryview) -> timedelta:
    seconds, microseconds = struct.unpack(">qI", data)
    return timedelta(seconds=seconds, microseconds=microseconds)


_UNPACK: dict[int, Callable[[memoryview], Any]] = {
    BIG_INT: lambda data: int.from_bytes(data, "big", signed=True),
    TUPLE: lambda data: tuple(_array(data)),
    NAIVE: _naive,
    AWARE: _aware,
    DECIMAL: lambda data: Decimal(bytes(data).decode("ascii")),
    UNIQUE: lambda data: UUID(bytes=bytes(data)),
    DATE: lambda data: _EPOCH.date().fromordinal(_EPOCH_DAY + struct.unpack(">i", data)[0]),
    NAIVE_TIME: lambda data: _naive(data).time(),
    AWARE_TIME: lambda data: _aware(data).timetz(),
    DURATION: _timedelta,
    SET: lambda data: set(_array(data)),
    FROZEN_SET: lambda data: frozenset(_array(data)),
}


def _unpack_extension(code: int, data: memoryview) -> Any:
    read = _UNPACK.get(code)
    if read is None:
        raise ValueError(f"unknown extension {code}")
    try:
        return read(data)
    except struct.error as error:
        raise ValueError(str(error)) from error


# Does not check for canonical form: `values.decode` does, by encoding the result again.
unpack = msgspec.msgpack.Decoder(ext_hook=_unpack_extension).decode
