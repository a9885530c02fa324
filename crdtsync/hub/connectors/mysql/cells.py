"""How the log stores a value of each column type.  The values equal those that `values` reads from a SELECT."""

from __future__ import annotations

import ipaddress
import struct
import zlib
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, timedelta
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from crdtsync.hub.connectors.mysql import binary_json, values
from crdtsync.hub.connectors.mysql.charsets import WITH_ASCII, Charsets
from crdtsync.hub.connectors.mysql.decimals import decimal_reader
from crdtsync.hub.connectors.mysql.declared_types import DeclaredType
from crdtsync.hub.connectors.mysql.table_maps import LoggedColumn, Type, Unreadable
from crdtsync.hub.connectors.mysql.tables import Column
from crdtsync.hub.connectors.mysql.values import Form, Parser
from crdtsync.hub.kit.json_null import JSON_NULL

INTEGER_BYTES = {Type.TINY: 1, Type.SHORT: 2, Type.INT24: 3, Type.LONG: 4, Type.LONGLONG: 8}
UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# MariaDB's types that the log shows as BINARY.
FROM_BINARY: dict[str, Parser] = {
    "uuid": lambda raw: UUID(bytes=raw),
    **dict.fromkeys(("inet4", "inet6"), lambda raw: str(ipaddress.ip_address(raw))),
}

_double = struct.Struct("<d").unpack
_from_bytes = int.from_bytes  # looking it up for each value would double its cost


class Cell(NamedTuple):
    size: int  # in bytes, if it is fixed
    prefix: int  # otherwise, the bytes that hold the size
    parse: Parser
    form: Form = Form.OTHER
    digits: tuple[int, int] = (0, 0)  # of a DECIMAL: in all, and after the point


def cell_of(
    logged: LoggedColumn, column: Column | DeclaredType | None, charsets: Charsets, json_nulls: Mapping[str, bool]
) -> Cell:
    """`column` is the table's latest one of that name.  It tells what the log does not, as that a text is JSON."""
    if logged.type in (Type.TIMESTAMP2, Type.DATETIME2, Type.TIME2):
        return _temporal(logged, is_in_utc=column is not None and column.holds == "timestamp")
    if logged.type in (Type.ENUM, Type.SET):
        return _choice(logged, charsets)
    if logged.type == Type.JSON:
        return Cell(0, logged.meta[0], _json_or_null if logged.name in json_nulls else binary_json.parse)
    if logged.type in (Type.GEOMETRY, Type.VECTOR):
        return Cell(0, logged.meta[0], bytes)
    if logged.collation:
        cell = _string(logged, column.type if column else "", charsets, json_nulls)
        is_uuid = column is not None and (column.type, column.holds) == ("char", "uuid")
        return Cell(0, cell.prefix, values.uuid_parser(cell.parse)) if is_uuid else cell
    size, parse = _fixed(logged)
    if column is not None and column.is_boolean and logged.type in (Type.TINY, Type.BIT):
        return Cell(size, 0, lambda raw: values.boolean(parse(raw)), Form.BOOLEAN)
    if logged.type in INTEGER_BYTES:
        return Cell(size, 0, parse, Form.UNSIGNED if logged.unsigned else Form.SIGNED)
    if logged.type == Type.NEWDECIMAL:
        return Cell(size, 0, parse, Form.DECIMAL, (logged.meta[0], logged.meta[1]))
    return Cell(size, 0, parse, Form.DATE if logged.type == Type.DATE else Form.OTHER)


def _unsigned(raw: bytes) -> int:
    return _from_bytes(raw, "little")


def _signed(raw: bytes) -> int:
    return _from_bytes(raw, "little", signed=True)


def _fixed(logged: LoggedColumn) -> tuple[int, Parser]:
    if logged.type in INTEGER_BYTES:
        return INTEGER_BYTES[Type(logged.type)], _unsigned if logged.unsigned else _signed
    match logged.type:
        case Type.NEWDECIMAL:
            return decimal_reader(*logged.meta)
        case Type.FLOAT:
            return 4, lambda raw: values.single(values.SINGLE.unpack(raw)[0])
        case Type.DOUBLE:
            return 8, lambda raw: _double(raw)[0]
        case Type.BIT:
            return logged.meta[1] + bool(logged.meta[0]), int.from_bytes
        case Type.YEAR:
            return 1, lambda raw: raw[0] and raw[0] + 1900
        case Type.DATE:
            return 3, _date
    raise Unreadable(f"the column {logged.name} has a type or an old format that the hub cannot read")


def _json_or_null(raw: bytes) -> Any:
    value = binary_json.parse(raw)
    return JSON_NULL if value is None else value


def _string(logged: LoggedColumn, declared: str, charsets: Charsets, json_nulls: Mapping[str, bool]) -> Cell:
    charset = charsets.of_collation(logged.collation)
    decode: Parser = charsets.decoder(charset)
    is_compressed = logged.type in (Type.BLOB_COMPRESSED, Type.VARCHAR_COMPRESSED)
    form = Form.TEXT if charset in WITH_ASCII else Form.OTHER
    if declared == "json":
        keeps_null, keeps_text = logged.name in json_nulls, json_nulls.get(logged.name, False)
        decode = values.json_parser(decode, keeps_null=keeps_null, keeps_text=keeps_text)
        form = values.json_form(charset, keeps_text=keeps_text)
    if is_compressed:
        decode, form = partial(_uncompressed, decode), Form.OTHER
    if logged.type in (Type.BLOB, Type.BLOB_COMPRESSED):
        return Cell(0, logged.meta[0], decode, form)
    length = logged.length
    if logged.type == Type.STRING and charset == "binary":  # the log leaves out the padding
        convert = FROM_BINARY.get(declared, bytes) if length == (4 if declared == "inet4" else 16) else bytes
        return Cell(0, 1, lambda raw: convert(raw.ljust(length, b"\0")))
    return Cell(0, 1 if length < 256 else 2, decode, form)


def _uncompressed(decode: Parser, raw: bytes) -> Any:
    """A value of MariaDB's COMPRESSED columns.  Its first byte tells the method and the bytes of the full size."""
    if not raw or not raw[0]:
        return decode(raw[1:])
    return decode(zlib.decompress(raw[1 + (raw[0] & 7) :], -zlib.MAX_WBITS if raw[0] & 8 else zlib.MAX_WBITS))


def _choice(logged: LoggedColumn, charsets: Charsets) -> Cell:
    decode = charsets.decoder(charsets.of_collation(logged.collation))
    members: list[Any] = [decode(member) for member in logged.members]
    empty, comma = (b"", b",") if decode is bytes else ("", ",")
    if logged.type == Type.ENUM:
        by_number = [empty, *members]
        return Cell(logged.meta[1], 0, lambda raw: by_number[_unsigned(raw)])

    def parse_set(raw: bytes) -> Any:
        bits = _unsigned(raw)
        return comma.join([member for number, member in enumerate(members) if bits >> number & 1])

    return Cell(logged.meta[1], 0, parse_set)


def _date(raw: bytes) -> date | str:
    packed = _unsigned(raw)
    year, month, day = packed >> 9, packed >> 5 & 15, packed & 31
    try:
        return date(year, month, day)
    except ValueError:
        return f"{year:04}-{month:02}-{day:02}"


def _temporal(logged: LoggedColumn, *, is_in_utc: bool) -> Cell:
    """A big-endian number, whose last bytes hold two digits of the fraction each."""
    digits = logged.meta[0]
    size = (digits + 1) // 2
    bits, unit = 8 * size, 100 ** (3 - size)
    mask = (1 << bits) - 1

    def as_text(year: int, month: int, day: int, hour: int, minute: int, second: int, microseconds: int) -> str:
        fraction = f".{microseconds:06}"[: digits + 1] if digits else ""
        return f"{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction}"

    def parse_timestamp(raw: bytes) -> datetime | str:
        packed = _from_bytes(raw)
        if not packed:
            return as_text(0, 0, 0, 0, 0, 0, 0)
        return UNIX_EPOCH + timedelta(0, packed >> bits, (packed & mask) * unit)

    def parse_datetime(raw: bytes) -> datetime | str:
        packed = _from_bytes(raw)
        whole = (packed >> bits) - (1 << 39)
        year, month = divmod(whole >> 22, 13)
        parts = year, month, whole >> 17 & 31, whole >> 12 & 31, whole >> 6 & 63, whole & 63, (packed & mask) * unit
        try:
            return datetime(*parts, UTC if is_in_utc else None)
        except ValueError:
            return as_text(*parts)

    def parse_time(raw: bytes) -> Any:
        packed = _from_bytes(raw) - (1 << 23 + bits)
        whole = abs(packed) >> bits
        span = timedelta(0, (whole >> 12) * 3600 + (whole >> 6 & 63) * 60 + (whole & 63), (abs(packed) & mask) * unit)
        return values.time_of(-span if packed < 0 else span)

    kinds: dict[int, tuple[int, Callable[[bytes], Any], Form]] = {
        Type.TIMESTAMP2: (4, parse_timestamp, Form.TIMESTAMP),
        Type.DATETIME2: (5, parse_datetime, Form.DATETIME_IN_UTC if is_in_utc else Form.DATETIME),
        Type.TIME2: (3, parse_time, Form.OTHER),
    }
    whole_size, parse, form = kinds[logged.type]
    return Cell(whole_size + size, 0, parse, form)
