"""Canonical MessagePack: every value has exactly one encoding, whichever node or client wrote it.

Storable types: None, bool, int of any size, float, str, bytes, list, tuple, set, frozenset, dict (str keys), datetime,
date, time, timedelta, Decimal and UUID, nested as deep as ``depth_max``. Enums, subclasses, numpy scalars and records
are first converted to these types (see `coercion`), and read back as them. Two values have the same bytes exactly when
they have the same type and content:

- 1, 1.0 and True are three values; a list and a tuple of the same items are two; NFC and NFD spellings are two.
- -0.0 is stored as 0.0; infinities are values; NaN is refused, since it does not equal itself.
- Decimals keep sign and exponent (1.0 and 1.00 are two, -0 and 0 are two); NaNs are refused, infinities are values.
- A datetime or time is stored as its wall-clock time, to the microsecond, and its UTC offset if it has one. Naive and
  aware values differ, and so does one instant at two offsets. The time zone's name and ``fold`` are not kept.
- Dicts are sorted by key, and sets by the bytes of their elements, so that equal ones have equal bytes.

The bytes are plain MessagePack in its shortest form, plus the extensions that `msgpack_ext` lists.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec

from crdtsync.errors import InvalidValue, ValueTooLarge
from crdtsync.kernels import value_pack
from crdtsync.rows import msgpack_ext
from crdtsync.rows.coercion import Unstorable, coerce, type_name
from crdtsync.rows.msgpack_ext import BIG_INT, DECIMAL, FROZEN_SET, SET, TUPLE, UNIQUE, Ext, unpack

DEPTH_MAX = 16  # default of ClusterSettings.depth_max
BYTES_MAX = 1024 * 1024  # default of ClusterSettings.value_bytes_max

Path = tuple[str | int, ...]

_INT_MIN, _INT_END = -(2**63), 2**64  # the range of MessagePack's own integers
_KEY_SHOWN = 64  # characters of a dict key in an error message
_ELEMENT_HINT = "Elements are hashable values: use a tuple for a list, a frozenset for a set; keep dicts in a register."
_pack = msgspec.msgpack.Encoder(order="deterministic").encode
pack_text: Callable[[str], bytes] = _pack  # encodes a str without lone surrogates; does not check its length
pack_floats: Callable[[float], bytes] = _pack  # encodes a float other than NaN and -0.0
pack_ints: Callable[[int | list[int]], bytes] = _pack  # encodes one or several ints of 64 bits


def encode(value: Any, depth_max: int = DEPTH_MAX, bytes_max: int = BYTES_MAX, path: Path = ()) -> bytes:
    """Return the canonical encoding of a value.

    Raises InvalidValue if the value, or one inside it, is not storable, or if it nests deeper than `depth_max`
    containers (as a value that contains itself does). Raises ValueTooLarge above `bytes_max` encoded bytes. The error
    gives the path of the rejected value, starting with `path`, the position of `value` in the caller's record.
    """
    kind = type(value)
    try:
        is_number = (kind is int and _INT_MIN <= value < _INT_END) or (kind is float and value > 0)
        if kind is str or kind is bytes or is_number:
            packed = _pack(value)
        else:
            packed = value_pack(value, bytes_max, min(depth_max, 255)) or _converted(value, depth_max, bytes_max)
    except Unstorable as error:
        raise _invalid(error, path) from error.__cause__
    except UnicodeEncodeError:
        raise _invalid(_find_surrogate(value, depth_max), path) from None
    except _OverBudget:
        raise ValueTooLarge(f"A value{_at(path)} takes more than {bytes_max:,} bytes encoded.") from None
    if len(packed) > bytes_max:
        raise ValueTooLarge(f"A value{_at(path)} takes {len(packed):,} bytes encoded; the bound is {bytes_max:,}.")
    return packed


def _converted(value: Any, depth_max: int, bytes_max: int) -> bytes:
    """Encode any value. The kernel takes only the commonest types, and cannot say what is wrong with a value."""
    return _pack(_Normalizer(bytes_max).normalize(value, depth_max))


def encode_element(value: Any, depth_max: int = DEPTH_MAX, bytes_max: int = BYTES_MAX) -> bytes:
    """Encode a set element like `encode`. Also raises InvalidValue unless it reads back as a hashable value."""
    packed = encode(value, depth_max, bytes_max)
    if type(value) not in _SCALARS:
        try:
            hash(unpack(packed))  # not hash(value): a frozen dataclass is hashable, the dict that it becomes is not
        except TypeError:
            raise InvalidValue(
                f"A set element is of type {type(value).__name__} and cannot be hashed as it is stored.",
                hint=_ELEMENT_HINT,
            ) from None
    return packed


def set_of(elements: list[Any]) -> set[Any]:
    """Build a set from storable elements listed in a file or a request. Duplicates are allowed.

    Raises InvalidValue for an unhashable element, and for different values that a Python set would merge.
    """
    try:
        _check_distinct({encode(element, 64, 2**31) for element in elements})
    except Unstorable as error:
        raise _invalid(error, ()) from None
    return set(elements)


load: Callable[[bytes], Any] = unpack  # for bytes that this node wrote or has validated; `decode` is for untrusted ones


def decode(payload: bytes, depth_max: int = DEPTH_MAX, bytes_max: int = BYTES_MAX) -> Any:
    """Decode untrusted bytes. Raises ValueError unless they are the canonical encoding of a value."""
    try:
        value = unpack(payload)
        reencoded = encode(value, depth_max, bytes_max)
    except (ValueError, TypeError, ArithmeticError, RecursionError, MemoryError) as error:
        raise ValueError(f"not a value: {error}") from error
    if reencoded != payload:
        raise ValueError("not in canonical form")
    return value


def text_or_bytes(data: bytes) -> str | bytes:
    """Return bytes as a str if they are UTF-8, and otherwise as they are."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def decode_element(payload: bytes, depth_max: int = DEPTH_MAX, bytes_max: int = BYTES_MAX) -> Any:
    """Decode an untrusted set element like `decode`, and also require it to be hashable."""
    value = decode(payload, depth_max, bytes_max)
    try:
        hash(value)
    except TypeError as error:
        raise ValueError(f"not a set element: {error}") from error
    return value


# ---- errors


def _at(path: Iterable[str | int]) -> str:
    """Format a path as ' at ["lines"][2]'. An empty path gives ""."""
    steps = "".join(f"[{_step(step)}]" for step in path)
    return f" at {steps}" if steps else ""


def _step(step: str | int) -> str:
    if not isinstance(step, str):
        return str(step)
    shown = step if len(step) <= _KEY_SHOWN else step[:_KEY_SHOWN] + "..."
    return json.dumps(shown, ensure_ascii=not shown.isprintable())


def _invalid(error: Unstorable, path: Path) -> InvalidValue:
    why = f": {error.why}" if error.why else ""
    return InvalidValue(f"{error.what}{_at([*path, *reversed(error.steps)])}{why}.", hint=error.hint)


class _OverBudget(Exception):
    """The value exceeds its size limit."""


# ---- normalization


class _Normalizer:
    """Converts one value to types that MessagePack can encode, within a budget of bytes.

    The budget also bounds the traversal: nested lists that each hold one list many times would take exponential time.
    """

    __slots__ = ("budget",)

    def __init__(self, budget: int) -> None:
        self.budget = budget

    def normalize(self, value: Any, depth: int) -> Any:
        convert = _CONVERT.get(type(value))
        if convert is None:
            return self.normalize(coerce(value), depth)
        self.spend(1)
        return convert(self, value, depth)

    def spend(self, size: int) -> None:
        self.budget -= size
        if self.budget < 0:
            raise _OverBudget

    def items(self, values: Iterable[Any], depth: int) -> list[Any]:
        if depth <= 0:
            raise _too_deep()
        converted: list[Any] = []
        try:
            for item in values:
                converted.append(self.normalize(item, depth - 1))  # noqa: PERF401 - len() is the failing index
        except Unstorable as error:
            error.steps.append(len(converted))
            raise
        return converted

    def fields(self, value: dict[Any, Any], depth: int) -> dict[str, Any]:
        if depth <= 0:
            raise _too_deep()
        converted: dict[str, Any] = {}
        for key, item in value.items():
            name = key if type(key) is str else _key(key)
            self.spend(1 + len(name))
            try:
                converted[name] = self.normalize(item, depth - 1)
            except Unstorable as error:
                error.steps.append(name)
                raise
        if len(converted) < len(value):
            raise Unstorable("A dict cannot be stored", "two of its keys convert to the same str", hint="")
        return converted


class _TextCheck(_Normalizer):
    """A traversal that also checks every str. The encoder finds lone surrogates faster, but cannot report a path."""

    __slots__ = ()

    def normalize(self, value: Any, depth: int) -> Any:
        if type(value) is str:
            _check_text(value, "A string")
        return super().normalize(value, depth)

    def fields(self, value: dict[Any, Any], depth: int) -> dict[str, Any]:
        for key in value:
            _check_text(_key(key), "A dict key")
        return super().fields(value, depth)


def _check_text(text: str, what: str) -> None:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise Unstorable(f"{what} holds a lone surrogate", f"character {error.start} is not text", hint="") from None


def _find_surrogate(value: Any, depth: int) -> Unstorable:
    try:
        _TextCheck(2**63).normalize(value, depth)  # stops at the surrogate, which the first pass reached in budget
    except Unstorable as error:
        return error
    return Unstorable("A string holds a lone surrogate", hint="")  # another thread has changed the value


def _too_deep() -> Unstorable:
    return Unstorable("A value nests too deep, or contains itself", hint="Flatten it, or use a map.")


def _key(key: Any) -> str:
    """Convert a dict key to an exact str."""
    name = key.value if isinstance(key, Enum) else key
    if not isinstance(name, str):
        raise Unstorable(f"A dict key is of type {type_name(key)}", "keys are str", hint="Convert it with str().")
    return str.__str__(name)


def _text(walk: _Normalizer, value: Any, depth: int) -> Any:
    walk.spend(len(value))
    return value


def _same(walk: _Normalizer, value: Any, depth: int) -> Any:
    return value


def _int(walk: _Normalizer, value: int, depth: int) -> Any:
    if _INT_MIN <= value < _INT_END:
        return value
    size = _int_bytes(value)
    walk.spend(size)
    return Ext(BIG_INT, value.to_bytes(size, "big", signed=True))


def _int_bytes(value: int) -> int:
    """Return the length of the shortest two's complement form, in bytes."""
    return ((value if value >= 0 else ~value).bit_length() + 8) // 8


def _float(walk: _Normalizer, value: float, depth: int) -> Any:
    if value != value:
        raise Unstorable("NaN cannot be stored", "it does not equal itself", "Use None, or leave the value out.")
    return value + 0.0  # -0.0 becomes 0.0


def _list(walk: _Normalizer, value: Any, depth: int) -> Any:
    return walk.items(value, depth)


def _dict(walk: _Normalizer, value: Any, depth: int) -> Any:
    return walk.fields(value, depth)


def _tuple(walk: _Normalizer, value: Any, depth: int) -> Any:
    return Ext(TUPLE, _pack(walk.items(value, depth)))


def _set(walk: _Normalizer, value: set[Any] | frozenset[Any], depth: int) -> Any:
    try:
        elements = set(map(_pack, walk.items(value, depth)))
    except Unstorable as error:
        if error.steps:  # an element has no index, so the path ends at its set
            error.what, error.steps = f"{error.what} in the set", []
        raise
    if not set(map(type, value)) <= {str, int, bytes}:
        _check_distinct(elements)
    return Ext(SET if type(value) is set else FROZEN_SET, _pack(list(map(msgspec.Raw, sorted(elements)))))


def _check_distinct(elements: set[bytes]) -> None:
    """Reject elements that would be merged or unhashable when they are read back into a Python set."""
    try:
        count = len(set(map(unpack, elements)))
    except TypeError:
        raise Unstorable("A set cannot be stored", "an element does not read back hashable", _ELEMENT_HINT) from None
    if count < len(elements):
        raise Unstorable(
            "A set cannot be stored", "it has different elements that are equal in Python, such as 1, 1.0 and True",
            "Use a list, or an orset.",
        )  # fmt: skip


def _offset(value: datetime | time) -> timedelta | None:
    try:
        return value.utcoffset()
    except Exception as error:
        raise Unstorable(f"A {type(value).__name__} cannot be stored", f"its time zone raised {error!r}") from error


def _datetime(walk: _Normalizer, value: datetime, depth: int) -> Any:
    return msgpack_ext.pack_datetime(value, _offset(value))


def _time(walk: _Normalizer, value: time, depth: int) -> Any:
    offset = _offset(value)
    if offset is None and value.tzinfo is not None:  # it would read back as a naive time
        raise Unstorable(
            "A time cannot be stored", f"its time zone {value.tzinfo} has no offset without a date",
            "Use a fixed offset (datetime.timezone), or store the zone's name beside a naive time.",
        )  # fmt: skip
    return msgpack_ext.pack_time(value, offset)


def _decimal(walk: _Normalizer, value: Decimal, depth: int) -> Any:
    sign, digits, exponent = value.as_tuple()
    if exponent in ("n", "N"):
        raise Unstorable("A Decimal NaN cannot be stored", "it does not equal itself")
    text = "Infinity" if exponent == "F" else "".join(map(str, digits)) + f"E{exponent}"
    walk.spend(len(text))
    return Ext(DECIMAL, (b"-" if sign else b"") + text.encode())


_CONVERT: dict[type, Callable[[_Normalizer, Any, int], Any]] = {
    type(None): _same,
    bool: _same,
    int: _int,
    float: _float,
    str: _text,
    bytes: _text,
    list: _list,
    tuple: _tuple,
    dict: _dict,
    set: _set,
    frozenset: _set,
    datetime: _datetime,
    date: lambda walk, value, depth: msgpack_ext.pack_date(value),
    time: _time,
    timedelta: lambda walk, value, depth: msgpack_ext.pack_timedelta(value),
    Decimal: _decimal,
    UUID: lambda walk, value, depth: Ext(UNIQUE, value.bytes),
}
_SCALARS = frozenset(_CONVERT) - {list, tuple, dict, set, frozenset}
