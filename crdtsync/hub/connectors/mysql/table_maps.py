"""The event that describes a table before its rows, with the columns that it had at that point of the log."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum

from crdtsync.hub.connectors.mysql.binlog import HEADER, Reader
from crdtsync.hub.connectors.mysql.charsets import utf8
from crdtsync.hub.connectors.mysql.sessions import Server
from crdtsync.hub.connectors.mysql.tables import Name, Relation


class Type(IntEnum):
    TINY = 1
    SHORT = 2
    LONG = 3
    FLOAT = 4
    DOUBLE = 5
    LONGLONG = 8
    INT24 = 9
    DATE = 10
    YEAR = 13
    VARCHAR = 15
    BIT = 16
    TIMESTAMP2 = 17
    DATETIME2 = 18
    TIME2 = 19
    BLOB_COMPRESSED = 140
    VARCHAR_COMPRESSED = 141
    VECTOR = 242
    JSON = 245
    NEWDECIMAL = 246
    ENUM = 247
    SET = 248
    BLOB = 252
    STRING = 254
    GEOMETRY = 255


META_BYTES: dict[int, int] = {
    **dict.fromkeys((Type.FLOAT, Type.DOUBLE, Type.TIMESTAMP2, Type.DATETIME2, Type.TIME2), 1),
    **dict.fromkeys((Type.BLOB, Type.BLOB_COMPRESSED, Type.VECTOR, Type.JSON, Type.GEOMETRY), 1),
    **dict.fromkeys((Type.VARCHAR, Type.VARCHAR_COMPRESSED, Type.BIT, Type.NEWDECIMAL, Type.STRING), 2),
}
INTEGERS = {Type.TINY, Type.SHORT, Type.INT24, Type.LONG, Type.LONGLONG}
WITH_SIGN = {*INTEGERS, Type.FLOAT, Type.DOUBLE, Type.NEWDECIMAL, Type.YEAR}
WITH_CHARSET = {Type.STRING, Type.VARCHAR, Type.VARCHAR_COMPRESSED, Type.BLOB, Type.BLOB_COMPRESSED, Type.VECTOR}
# The optional fields, which binlog_row_metadata = FULL adds.
SIGNS, USUAL_COLLATION, COLLATIONS, NAMES, SET_MEMBERS, ENUM_MEMBERS = range(1, 7)
USUAL_CHOICE_COLLATION, CHOICE_COLLATIONS = 10, 11
NAME_AT = HEADER + 8  # after the table's number and flags


class Unreadable(Exception):
    """The log does not say enough about a change.  The message says why."""


@dataclass
class LoggedColumn:
    type: int
    meta: bytes  # such as a precision and a scale
    name: str = ""
    unsigned: bool = False
    collation: int = 0
    members: list[bytes] = field(default_factory=list)

    @property
    def length(self) -> int:
        """The most bytes in a CHAR or a VARCHAR."""
        if self.type == Type.STRING:
            return (~self.meta[0] & 0x30) << 4 | self.meta[1]
        return int.from_bytes(self.meta, "little")


def name_in(event: bytes) -> Name:
    return _read_name(Reader(event, NAME_AT))


def _read_name(reader: Reader) -> Name:
    database, table = (utf8(reader.take(reader.number(1) + 1)[:-1]) for _ in range(2))
    return database, table


def columns_in(event: bytes, server: Server, table: Relation | None) -> list[LoggedColumn]:
    """`table` is as it is now.  Raises Unreadable."""
    reader = Reader(event, NAME_AT)
    _read_name(reader)
    types, metas = reader.counted(), Reader(reader.counted())
    columns = [LoggedColumn(kind, metas.take(META_BYTES.get(kind, 0))) for kind in types]
    for column in columns:
        if column.type == Type.STRING and column.meta[0] in (Type.ENUM, Type.SET):
            column.type = column.meta[0]
    reader.take((len(columns) + 7) // 8)  # which are nullable
    fields = {}
    while reader.has_more:
        kind = reader.number(1)
        fields[kind] = reader.counted()
    if NAMES not in fields:
        raise Unreadable("binlog_row_metadata was not FULL")
    names, signs = Reader(fields[NAMES]), fields.get(SIGNS, b"")
    for column in columns:
        column.name = utf8(names.counted())
    unsigned = _unsigned(columns, signs, WITH_SIGN)
    if not server.is_mariadb and server.version == (8, 0):
        unsigned = _fitting(columns, unsigned, _unsigned(columns, signs, WITH_SIGN - {Type.YEAR}), table)
    for column in columns:
        column.unsigned = column.name in unsigned
    texts = [c for c in columns if c.type in WITH_CHARSET or (server.is_mariadb and c.type == Type.GEOMETRY)]
    _set_collations(texts, fields.get(USUAL_COLLATION), fields.get(COLLATIONS))
    choices = [column for column in columns if column.type in (Type.ENUM, Type.SET)]
    _set_collations(choices, fields.get(USUAL_CHOICE_COLLATION), fields.get(CHOICE_COLLATIONS))
    members = {Type.ENUM: Reader(fields.get(ENUM_MEMBERS, b"")), Type.SET: Reader(fields.get(SET_MEMBERS, b""))}
    for column in choices:
        listed = members[Type(column.type)]
        column.members = [listed.counted() for _ in range(listed.packed())]
    return columns


def _unsigned(columns: list[LoggedColumn], signs: bytes, with_sign: set[Type]) -> set[str]:
    """The names of the unsigned integers, if the columns of these types have a bit each."""
    counted = enumerate(column for column in columns if column.type in with_sign)
    marked = (each for at, each in counted if at < 8 * len(signs) and signs[at // 8] & 0x80 >> at % 8)
    return {column.name for column in marked if column.type in INTEGERS}


def _fitting(columns: list[LoggedColumn], late: set[str], early: set[str], table: Relation | None) -> set[str]:
    """Early releases of MySQL 8.0 give a YEAR no bit, and the event does not say so.  The table tells which it is."""
    if late == early:
        return late
    present = table.columns if table else {}
    if all(column.name in present for column in columns if column.type in INTEGERS):
        names = (column.name for column in columns if column.type in INTEGERS)
        if (declared := {name for name in names if "unsigned" in present[name].declared}) in (late, early):
            return declared
    raise Unreadable("it does not say which columns after a YEAR are unsigned")


def _set_collations(columns: list[LoggedColumn], usual: bytes | None, each: bytes | None) -> None:
    """The log has either one for each column, or the usual one and then pairs of a column and its own."""
    if usual is None:
        collations = list(_numbers(each or b""))
    else:
        first, *pairs = _numbers(usual)
        own = dict(zip(pairs[::2], pairs[1::2], strict=True))
        collations = [own.get(number, first) for number in range(len(columns))]
    if len(collations) != len(columns):
        raise Unreadable("the log does not have the character set of each column")
    for column, collation in zip(columns, collations, strict=True):
        column.collation = collation


def _numbers(raw: bytes) -> Iterator[int]:
    reader = Reader(raw)
    while reader.has_more:
        yield reader.packed()
