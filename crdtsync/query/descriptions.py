"""What the hub has stored about a table that it reads from a database, so that queries see that table's own columns.

The rows are in the records' bucket, so a node needs no hub to use them. Each is a register that holds MessagePack.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from urllib.parse import unquote
from uuid import UUID

import msgspec

from crdtsync.query.decimals import with_places

DESCRIPTIONS = "~hub/sql/tables/"  # + table: its `Description`
NAMES = "~hub/sql/names"  # the table that each name stands for: its own, and those that it has in its database
FORMER = "~hub/sql/former"  # a list of the tables that the hub no longer keeps in step
EMPTY_KEY, NULL_PART = "\\empty", "null"  # as the hub spells keys; see hub/kit/spelling.py
DURATION = re.compile(r"(?:(-?\d+) days?, )?(\d+):(\d\d):(\d\d(?:\.\d+)?)")


class Column(msgspec.Struct, frozen=True):
    name: str
    kind: str  # such as "integer" or "text". "any" stands for a column without a type
    scale: int = 0  # places of a decimal
    personal: bool = False


class Description(msgspec.Struct, frozen=True):
    """A table's columns. Records may have further fields."""

    columns: tuple[Column, ...]  # in the database's order
    key: tuple[Column, ...]  # one for each part of a record's key. A part that is no column has an empty name
    copies: str = ""  # of a table without a key: the field that counts the equal rows which a record stands for
    has_bare_keys: bool = False  # a record may have no field, as in a link table, and then it has no map
    padded: tuple[Column, ...] = ()  # decimals to which their database adds more zeros than their `scale` has

    @property
    def key_names(self) -> tuple[str, ...]:
        """The columns whose values are in the key."""
        return tuple(column.name for column in self.key if column.name)

    def row(self, key: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return a record's fields, with the columns that are in its key."""
        for column in self.padded:
            if isinstance(number := fields.get(column.name), Decimal):
                fields = fields | {column.name: with_places(number, column.scale)}
        if len(self.key) == 1:
            parts = ["" if key == EMPTY_KEY else key]
        else:
            parts = list(map(unquote, key.split("/"))) if "%" in key else key.split("/")
        if len(parts) != len(self.key):  # a service has made it up, or the table had another key then
            return fields
        row = {}
        for column, part in zip(self.key, parts, strict=True):
            if column.name:
                row[column.name] = None if self.copies and part == NULL_PART else _value(column.kind, part)
        return row | fields


def decode(packed: object) -> Description | None:
    """Return the description in a register's value, or None if it has none."""
    try:
        return _DECODER.decode(packed) if isinstance(packed, bytes) else None
    except msgspec.DecodeError:
        return None


def _value(kind: str, text: str) -> Any:
    """Text that is no value of its kind stays text: SQLite allows that, and a local id may be `till-7`."""
    try:
        return _PARSERS[kind](text) if kind in _PARSERS else text
    except (ValueError, ArithmeticError):
        return text


def _integer(text: str) -> int | str:
    number = int(text)
    return number if str(number) == text else text


def _number(text: str) -> int | float | str:
    number = int(text) if text.lstrip("-").isdecimal() else float(text)
    return number if str(number) == text and text != "nan" else text


def _decimal(text: str) -> Decimal | str:
    number = Decimal(text)
    return number if number.is_finite() else text


def _duration(text: str) -> timedelta | str:
    if (match := DURATION.fullmatch(text)) is None:
        return text
    days, hours, minutes, seconds = map(float, match.groups("0"))
    return timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)


_DECODER = msgspec.msgpack.Decoder(Description)
_PARSERS: dict[str, Callable[[str], Any]] = {
    "integer": _integer,
    "any": _number,
    "float": float,
    "decimal": _decimal,
    "boolean": lambda text: text == "1" if text in ("0", "1") else _integer(text),
    "bytes": lambda text: bytes.fromhex(text[2:]) if text.startswith("\\x") else _number(text),
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "datetime": datetime.fromisoformat,
    "duration": _duration,
    "uuid": UUID,
}
