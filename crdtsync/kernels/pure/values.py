"""Canonical encoding and decoding of scalars. crdtsync/rows/values.py defines the rules and handles other values."""

from __future__ import annotations

import struct
from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from crdtsync.kernels.pure.rows import row_latest

# (minimum, maximum, lead byte, struct format) of each int encoding, shortest first
INTS = (
    (0, 0xFF, 0xCC, ">B"), (0, 0xFFFF, 0xCD, ">H"), (0, 2**32 - 1, 0xCE, ">I"), (0, 2**63 - 1, 0xCF, ">Q"),
    (-0x80, 0, 0xD0, ">b"), (-0x8000, 0, 0xD1, ">h"), (-(2**31), 0, 0xD2, ">i"), (-(2**63), 0, 0xD3, ">q"),
)  # fmt: skip
SIZES = ((0xFF, 0, ">B"), (0xFFFF, 1, ">H"), (2**32 - 1, 2, ">I"))
CONSTANTS = {None: b"\xc0", False: b"\xc2", True: b"\xc3"}
NAIVE, AWARE, DECIMAL, UNIQUE, DATE = 3, 4, 5, 6, 7  # must match rows.msgpack_ext
FIXED_EXTENSIONS = {1: 0xD4, 2: 0xD5, 4: 0xD6, 8: 0xD7, 16: 0xD8}  # the lead byte by the size of the data
DECIMAL_DIGITS_MAX, DECIMAL_EXPONENT_MAX = 200, 999_999
EPOCH, MICROSECOND = datetime(1970, 1, 1), timedelta(microseconds=1)


def value_pack(value: object, most: int) -> bytes | None:
    """Encode None, a bool, a signed 64-bit int, a float, a str, bytes, a datetime, a date, a Decimal or a UUID.

    Returns None for anything that needs the full encoder: other types, subclasses, NaN, lone surrogates, values of more
    than `most` bytes, a time zone that raises, and a Decimal that is infinite or beyond the limits above.
    """
    packed = _packed(value)
    return packed if packed is not None and len(packed) <= most else None


def registers_read(images: list[bytes | None], load: Callable[[bytes], Any]) -> list[Any]:
    """Return the values of encoded lwwregister rows, with None for a missing or deleted one.

    `load` is rows.values.load. The compiled version decodes the common scalars itself, as all compiled reads do.
    """
    payloads = [None if image is None else row_latest(image)[3] for image in images]
    return [None if payload is None else load(payload) for payload in payloads]


def _packed(value: object) -> bytes | None:
    kind = type(value)
    if kind is str:
        try:
            text = value.encode()  # type: ignore[attr-defined]
        except UnicodeEncodeError:
            return None
        return bytes((0xA0 | len(text),)) + text if len(text) < 32 else _sized(0xD9, text)
    if kind is bytes:
        return _sized(0xC4, value)  # type: ignore[arg-type]
    if kind is int:
        return _int(value)  # type: ignore[arg-type]
    if kind is float:
        return None if value != value else b"\xcb" + struct.pack(">d", value + 0.0)  # type: ignore[operator]
    if type(value) is datetime:
        return _datetime(value)
    if type(value) is date:
        return _extension(DATE, struct.pack(">i", (value - EPOCH.date()).days))
    if type(value) is Decimal:
        return _decimal(value)
    if type(value) is UUID:
        return _extension(UNIQUE, value.bytes)
    return CONSTANTS[value] if value is None or kind is bool else None  # type: ignore[index]


def _datetime(value: datetime) -> bytes | None:
    try:
        offset = value.utcoffset()
    except Exception:
        return None
    wall = struct.pack(">q", (value.replace(tzinfo=None) - EPOCH) // MICROSECOND)
    if offset is None:
        return _extension(NAIVE, wall)
    return _extension(AWARE, wall + struct.pack(">q", offset // MICROSECOND))


def _decimal(value: Decimal) -> bytes | None:
    sign, digits, exponent = value.as_tuple()
    if not isinstance(exponent, int) or abs(exponent) > DECIMAL_EXPONENT_MAX or len(digits) > DECIMAL_DIGITS_MAX:
        return None
    return _extension(DECIMAL, f"{'-' * sign}{''.join(map(str, digits))}E{exponent}".encode())


def _extension(code: int, data: bytes) -> bytes:
    if len(data) in FIXED_EXTENSIONS:
        return bytes((FIXED_EXTENSIONS[len(data)], code)) + data
    return bytes((0xC7, len(data), code)) + data


def _int(value: int) -> bytes | None:
    if -32 <= value <= 0x7F:
        return bytes((value & 0xFF,))
    for least, greatest, lead, form in INTS:
        if least <= value <= greatest:
            return bytes((lead,)) + struct.pack(form, value)
    return None


def _sized(lead: int, data: bytes) -> bytes | None:
    for greatest, more, form in SIZES:
        if len(data) <= greatest:
            return bytes((lead + more,)) + struct.pack(form, len(data)) + data
    return None
