"""MySQL's binary form of JSON, as its log has it.  The values equal those that parsing a SELECT's text gives."""

from __future__ import annotations

import base64
import struct
from typing import Any

from crdtsync.hub.connectors.mysql.charsets import utf8
from crdtsync.hub.connectors.mysql.decimals import decimal_reader
from crdtsync.hub.kit import jsontext

SMALL_OBJECT, LARGE_OBJECT, SMALL_ARRAY, LARGE_ARRAY, LITERAL = range(5)
STRING, OPAQUE = 12, 15
LITERALS = (None, True, False)
NUMBERS = {kind: struct.Struct(f"<{code}") for kind, code in enumerate("hHiIqQd", 5)}
# The column types of values that JSON has no type for.
TIMESTAMP, DATE, TIME, DATETIME, VAR_STRING, DECIMAL = 7, 10, 11, 12, 253, 246


def parse(raw: bytes) -> Any:
    return _value(raw[0], raw, 1) if raw else None


def _value(kind: int, raw: bytes, at: int) -> Any:
    if kind <= LARGE_ARRAY:
        return _container(kind, raw, at)
    if kind == LITERAL:
        return LITERALS[raw[at]]
    if kind == STRING:
        return utf8(_counted(raw, at))
    if kind == OPAQUE:
        return _opaque(raw[at], _counted(raw, at + 1))
    return NUMBERS[kind].unpack_from(raw, at)[0]


def _container(kind: int, raw: bytes, start: int) -> Any:
    """A count and a size, the entries of the keys and of the values, and then what the entries point to."""
    width = 4 if kind in (LARGE_OBJECT, LARGE_ARRAY) else 2

    def number(at: int, size: int = width) -> int:
        return int.from_bytes(raw[at : at + size], "little")

    count, entry = number(start), start + 2 * width
    keys = []
    for _ in range(count if kind <= LARGE_OBJECT else 0):
        at = start + number(entry)
        keys.append(utf8(raw[at : at + number(entry + width, 2)]))
        entry += width + 2
    items = []
    for _ in range(count):
        item = raw[entry]
        is_inline = item == LITERAL or (item in NUMBERS and NUMBERS[item].size <= width)
        items.append(_value(item, raw, entry + 1 if is_inline else start + number(entry + 1)))
        entry += 1 + width
    return dict(zip(keys, items, strict=True)) if kind <= LARGE_OBJECT else items


def _counted(raw: bytes, at: int) -> bytes:
    """Bytes after their number, which has seven bits in each byte."""
    size = shift = 0
    while True:
        size |= (raw[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if raw[at - 1] < 0x80:
            return raw[at : at + size]


def _opaque(column_type: int, raw: bytes) -> Any:
    if column_type == DECIMAL:
        return jsontext.loads(f"{decimal_reader(raw[0], raw[1])[1](raw[2:]):f}")
    if column_type == VAR_STRING:
        return utf8(raw)
    if column_type not in (TIMESTAMP, DATE, TIME, DATETIME):
        return f"base64:type{column_type}:{base64.encodebytes(raw).decode().rstrip()}"
    packed = int.from_bytes(raw, "little", signed=True)
    whole, microseconds = divmod(abs(packed), 1 << 24)
    rest = f"{whole >> 6 & 63:02}:{whole & 63:02}.{microseconds:06}"
    if column_type == TIME:
        return f"{'-' if packed < 0 else ''}{whole >> 12:02}:{rest}"
    year, month = divmod(whole >> 22, 13)
    day = f"{year:04}-{month:02}-{whole >> 17 & 31:02}"
    return day if column_type == DATE else f"{day} {whole >> 12 & 31:02}:{rest}"
