"""Converts between Value messages and Python values or canonical bytes.

Decoding is strict. A malformed message (no kind set, `none` set to false, an invalid timestamp or decimal, packed bytes
that are not canonical) raises InvalidValue with its position in the request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from crdtsync.errors import CrdtsyncError, InvalidValue, ValueTooLarge
from crdtsync.rows import iso8601, jsonform, values
from crdtsync.transport.pb import data_pb2 as pb

INT_DIGITS = 4300  # Python's own limit on parsing an integer, against quadratic time; longer ones are sent packed
DEPTH_MAX = 64  # for a nested packed value: the greatest depth that a cluster can allow
INT_BITS = 14_000  # integers up to this size have fewer than INT_DIGITS digits
_INTEGER = re.compile(r"0|-?[1-9][0-9]*")
_DECIMAL = re.compile(r"-?(([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?|Infinity)")
_TIMESTAMP = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,6})?(Z|[+-]\d\d:\d\d(:\d\d)?)?", re.ASCII
)  # fmt: skip


def at(where: str, error: CrdtsyncError, separator: str = ": ") -> CrdtsyncError:
    """Return a copy of the error, prefixed with its position in the request."""
    return type(error)(f"{where}{separator}{error.message}", hint=error.hint, changed=error.changed)


class _Bad(Exception):
    """Part of a message is malformed. Its path is built while unwinding, so that valid values cost nothing."""

    def __init__(self, message: str, hint: str | None = None, path: str = "") -> None:
        super().__init__(message)
        self.message, self.hint, self.path = message, hint, path

    def inside(self, step: str) -> _Bad:
        return _Bad(self.message, self.hint, step + self.path)


# ---- decoding


def read_value(message: pb.Value, where: str) -> Any:
    """Decode a message into a Python value. Raises InvalidValue."""
    try:
        return _read(message)
    except _Bad as bad:
        raise InvalidValue(f"{where}{bad.path}: {bad.message}", hint=bad.hint) from None


class Limits:
    """Converts messages to canonical bytes within a cluster's depth and size limits."""

    __slots__ = ("bytes_max", "depth_max")

    def __init__(self, depth_max: int, bytes_max: int) -> None:
        self.depth_max, self.bytes_max = depth_max, bytes_max

    def payload(self, message: pb.Value, where: str) -> bytes:
        """Return the canonical bytes of a value. Raises InvalidValue or ValueTooLarge."""
        return self._encoded(message, where, values.encode)

    def element(self, message: pb.Value, where: str) -> bytes:
        """Like `payload`, for a set element, which must also be hashable."""
        return self._encoded(message, where, values.encode_element)

    def _encoded(self, message: pb.Value, where: str, encode: Callable[[Any, int, int], bytes]) -> bytes:
        packed = message.packed  # empty only if another kind is set, since no value encodes to zero bytes
        try:
            if len(packed) > self.bytes_max:
                raise ValueTooLarge(f"A value takes {len(packed):,} bytes; the bound is {self.bytes_max:,}.")
            payload = encode(_load(packed) if packed else _read(message), self.depth_max, self.bytes_max)
        except _Bad as bad:
            raise InvalidValue(f"{where}{bad.path}: {bad.message}", hint=bad.hint) from None
        except CrdtsyncError as error:
            raise at(where, error) from None
        if packed and payload != packed:
            raise InvalidValue(f"{where}: Packed bytes are not in canonical form.")
        return payload


def _read(message: pb.Value) -> Any:
    kind = message.WhichOneof("kind")
    if kind is None:
        raise _Bad("No kind of value is set.", "The value None is none=true.")
    return _READ[kind](message)


def _load(packed: bytes) -> Any:
    try:
        return values.load(packed)
    except (ValueError, TypeError, ArithmeticError, RecursionError, MemoryError) as error:
        raise _Bad(f"Packed bytes are not a value: {error}.") from None


def _packed(message: pb.Value) -> Any:
    """Decode a packed value that is nested in another."""
    try:
        return values.decode(message.packed, DEPTH_MAX, len(message.packed))
    except ValueError as error:
        raise _Bad(f"Packed bytes are {error}.") from None


def _none(message: pb.Value) -> None:
    if not message.none:
        raise _Bad("none is false; it is always true.")


def _big_integer(message: pb.Value) -> int:
    text = message.big_integer
    if not _INTEGER.fullmatch(text) or len(text) > INT_DIGITS:
        raise _Bad(f"big_integer is not a decimal integer of at most {INT_DIGITS:,} digits.", "Send it packed.")
    return int(text)


def _timestamp(message: pb.Value) -> datetime:
    text = message.timestamp
    try:
        if _TIMESTAMP.fullmatch(text):
            return datetime.fromisoformat(text)
    except ValueError:
        pass
    raise _Bad(f"{text[:64]!r} is not a timestamp.", "Write it as 2026-01-31T23:59:59.5+02:00.")


def _date(message: pb.Value) -> date:
    try:
        return iso8601.parse_date(message.date)
    except ValueError:
        raise _Bad(f"{message.date[:64]!r} is not a date.", "Write it as 2026-01-31.") from None


def _time(message: pb.Value) -> time:
    try:
        return iso8601.parse_time(message.time)
    except ValueError:
        raise _Bad(f"{message.time[:64]!r} is not a time.", "Write it as 23:59:59.5 or 23:59:59+02:00.") from None


def _duration(message: pb.Value) -> timedelta:
    seconds, microseconds = message.duration.seconds, message.duration.microseconds
    if microseconds > 999_999:
        raise _Bad(f"A duration has {microseconds:,} microseconds; it may have 999,999.", "")
    try:
        return timedelta(seconds=seconds, microseconds=microseconds)
    except OverflowError:
        raise _Bad(f"A duration of {seconds:,} seconds is beyond 999,999,999 days.", "") from None


def _decimal(message: pb.Value) -> Decimal:
    text = message.decimal
    try:
        if _DECIMAL.fullmatch(text):
            return Decimal(text)
    except ArithmeticError:
        pass
    raise _Bad(f"{text[:64]!r} is not a decimal.", "Write it as -12.50, 1E+3 or Infinity.")


def _uuid(message: pb.Value) -> UUID:
    if len(message.uuid) != 16:
        raise _Bad(f"uuid has {len(message.uuid)} bytes; it must have 16.")
    return UUID(bytes=message.uuid)


def _items(items: Iterable[pb.Value]) -> list[Any]:
    done: list[Any] = []
    try:
        for item in items:
            done.append(_read(item))  # noqa: PERF401 - len(done) locates an error
    except _Bad as bad:
        raise bad.inside(f"[{len(done)}]") from None
    return done


def _set(elements: pb.Values) -> set[Any]:
    try:
        return values.set_of(_items(elements.values))
    except InvalidValue as error:
        raise _Bad(error.message, error.hint) from None


def _dict(message: pb.Value) -> dict[str, Any]:
    done: dict[str, Any] = {}
    name = ""
    try:
        for name, item in message.dict.fields.items():
            done[name] = _read(item)
    except _Bad as bad:
        raise bad.inside(f"[{name[:64]!r}]") from None
    return done


_READ: dict[str, Callable[[pb.Value], Any]] = {
    "none": _none,
    "boolean": lambda message: message.boolean,
    "integer": lambda message: message.integer,
    "big_integer": _big_integer,
    "real": lambda message: message.real,
    "text": lambda message: message.text,
    "binary": lambda message: message.binary,
    "list": lambda message: _items(message.list.values),
    "tuple": lambda message: tuple(_items(message.tuple.values)),
    "set": lambda message: _set(message.set),
    "frozen_set": lambda message: frozenset(_set(message.frozen_set)),
    "dict": _dict,
    "timestamp": _timestamp,
    "date": _date,
    "time": _time,
    "duration": _duration,
    "decimal": _decimal,
    "uuid": _uuid,
    "packed": _packed,
}


# ---- encoding


def make_value(value: Any) -> pb.Value:
    """Encode a storable Python value or a counter's sum."""
    return _MAKE[type(value)](value)


def from_payload(payload: bytes) -> pb.Value:
    """Encode canonical bytes as a message of their own kind."""
    return make_value(values.load(payload))


def _make_int(value: int) -> pb.Value:
    if -(2**63) <= value < 2**63:
        return pb.Value(integer=value)
    if value.bit_length() <= INT_BITS:
        return pb.Value(big_integer=str(value))
    return pb.Value(packed=values.encode(value, bytes_max=value.bit_length()))


def _make_datetime(value: datetime) -> pb.Value:
    offset = value.utcoffset()
    if offset is not None and offset.microseconds:  # isoformat() writes such an offset, but it cannot be parsed back
        return pb.Value(packed=values.encode(value))
    return pb.Value(timestamp=value.isoformat())


def _make_duration(value: timedelta) -> pb.Value:
    return pb.Value(duration=pb.Duration(seconds=value.days * 86_400 + value.seconds, microseconds=value.microseconds))


def _make_elements(value: Iterable[Any]) -> pb.Values:
    return pb.Values(values=map(make_value, jsonform.in_order(value)))


def _make_dict(value: dict[str, Any]) -> pb.Value:
    return pb.Value(dict=pb.Fields(fields={name: make_value(item) for name, item in value.items()}))


_MAKE: dict[type, Callable[[Any], pb.Value]] = {
    type(None): lambda value: pb.Value(none=True),
    bool: lambda value: pb.Value(boolean=value),
    int: _make_int,
    float: lambda value: pb.Value(real=value),
    str: lambda value: pb.Value(text=value),
    bytes: lambda value: pb.Value(binary=value),
    list: lambda value: pb.Value(list=pb.Values(values=map(make_value, value))),
    tuple: lambda value: pb.Value(tuple=pb.Values(values=map(make_value, value))),
    dict: _make_dict,
    set: lambda value: pb.Value(set=_make_elements(value)),
    frozenset: lambda value: pb.Value(frozen_set=_make_elements(value)),
    datetime: _make_datetime,
    date: lambda value: pb.Value(date=value.isoformat()),
    time: lambda value: pb.Value(time=value.isoformat()),
    timedelta: _make_duration,
    Decimal: lambda value: pb.Value(decimal=str(value)),
    UUID: lambda value: pb.Value(uuid=value.bytes),
}
