"""New rows as the data of a COPY, which is the server's cheapest way in.

Each value gets the text that a row set would give its column; see `rowsets.py`.  The compiled routine takes a packed
write's values from the record's stored row, and decodes only those that the hub stores in another spelling.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from crdtsync.hub._native import CopyText
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.relations import Column, Relation
from crdtsync.hub.connectors.sql import quoted
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.packed import first_of_new_rows

Columns = list[Column | None]  # None for one that is generated, and so left out


class Copy(NamedTuple):
    statement: str
    data: bytes


class _NeedsJson(Exception):
    """Only `json_to_recordset` converts the value, as a dict into a composite type."""


def copy_of(table: Relation, keys: list[str], writes: Sequence[Write]) -> Copy | None:
    """None unless all rows have the same columns, which the table has too, and a text for each value."""
    names = (*keys, *(first_of_new_rows(writes) or writes[0]).data)
    if len(set(names)) < len(names) or not table.columns.keys() >= set(names):
        return None
    columns: Columns = [None if table.columns[name].generated else table.columns[name] for name in names]
    if None in columns[: len(keys)]:
        return None
    try:
        data = copy_text(writes, names, len(keys), columns)
    except (_NeedsJson, UnicodeError):
        return None
    written = quoted(name for name, column in zip(names, columns, strict=True) if column is not None)
    return None if data is None else Copy(f"COPY {table.sql} ({written}) FROM STDIN", data)


def copy_text(writes: Sequence[Write], names: tuple[str, ...], keys: int, columns: Columns) -> bytes | None:
    """The first `keys` names are those of the key.  None if a row has other names."""
    parsers = jsontext.loads, datetime.fromisoformat
    return CopyText(names, keys, columns, *parsers, _text, values.dumps).of(writes)


def _text(value: Any, column: Column) -> str | None:
    """What the column's type reads as the value; None for NULL."""
    if column.parser is jsontext.loads:  # in one that cannot be NULL, None can only stand for JSON's null
        is_null = value is None and column.nullable
        return None if is_null else values.dumps(values.json_input(value, column.parser)).decode()
    if type(value) is datetime and column.parser == datetime.fromisoformat:
        return value.isoformat()
    value = values.json_input(value, column.parser)
    is_array = isinstance(value, list) and column.is_plain_array
    if any(isinstance(item, list | dict | tuple | set | frozenset) for item in (value if is_array else [value])):
        raise _NeedsJson
    return values.array_text(value) if is_array else None if value is None else values.scalar_text(value)
