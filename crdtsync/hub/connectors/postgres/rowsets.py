"""The rows of a batch as a relation `v` in SQL.

The server converts each value's text to the column's type.  The values travel as one array for each column where that
gives the same result, because arrays cost both sides less.  Otherwise they travel as JSON, which takes every type.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any
from uuid import UUID

from crdtsync.hub import jsontext
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.database import Column, Database, Relation

Rows = Mapping[int, Mapping[str, Any]]  # columns other than the key, by the write's index in the batch

TEXTS = {NoneType, str}
DECIMALS = {NoneType, Decimal}
UNCHANGED = TEXTS | {bool, int, date, datetime, time, UUID}  # their JSON is their text in PostgreSQL
SCALARS = UNCHANGED | {Decimal, float, bytes, timedelta}
JSON_ESCAPE = re.compile(r"\\(?:u....|.)")


@dataclass
class RowSet:
    """Rows that have the same columns."""

    indexes: list[int]  # of their writes, in order; `v.n` in SQL
    relation: str
    columns: dict[str, str]  # the expression in `v` for each column, the key's first
    key_array: str  # all keys in SQL, if the key is one column that can travel as an array


def row_sets(db: Database, table: Relation, keys: list[str], writes: Sequence[Write], rows: Rows) -> Iterator[RowSet]:
    """A row set for each set of columns.  Generated columns are left out."""
    for given, indexes in _by_columns(rows).items():
        others = [name for name in given if name not in keys and not table.columns[name].generated]
        members = [rows[index] for index in indexes]
        items = {name: [writes[index].key_data[name] for index in indexes] for name in keys}
        items |= {name: [row[name] for row in members] for name in others}
        fields = {f"c{number}": (table.columns[name], items[name]) for number, name in enumerate(items)}
        arrays = [_array(db, column, column_items) for column, column_items in fields.values()]
        if all(arrays):
            numbers = f"'{{{values.dumps(indexes).decode()[1:-1]}}}'::int[]"
            relation = f"unnest({numbers}, {', '.join(arrays)}) v (n, {', '.join(fields)})"
        else:
            relation = _recordset(db, indexes, fields)
        expressions = {name: f"v.{field}" for name, field in zip(items, fields, strict=True)}
        yield RowSet(indexes, relation, expressions, arrays[0] if len(keys) == 1 else "")


def _by_columns(rows: Rows) -> dict[tuple[str, ...], list[int]]:
    groups: dict[tuple[str, ...], list[int]] = {}
    unsorted: dict[tuple[str, ...], list[int]] = {}  # the same lists, so that most rows' names need no sorting
    for index, row in rows.items():
        names = tuple(row)
        group = unsorted.get(names)
        if group is None:
            group = unsorted[names] = groups.setdefault(tuple(sorted(names)), [])
        group.append(index)
    return groups


def _recordset(db: Database, indexes: list[int], fields: dict[str, tuple[Column, list[Any]]]) -> str:
    inputs = [[values.json_input(item, column.parser) for item in items] for column, items in fields.values()]
    names = ["n", *fields]
    records = [dict(zip(names, row, strict=True)) for row in zip(indexes, *inputs, strict=True)]
    types = ", ".join(f"{field} {column.type}" for field, (column, _) in fields.items())
    return f"json_to_recordset({db.literal(values.dumps(records).decode())}) v (n int, {types})"


def _array(db: Database, column: Column, items: list[Any]) -> str:
    """The values of a column as an array in SQL, or an empty string if they must travel as JSON."""
    elements = _elements(column, items) if column.scalar else None
    if elements is None:
        return ""
    # Between its brackets, a JSON array of scalars differs from PostgreSQL's only in escaping control characters.
    text = values.dumps(elements).decode()[1:-1]
    if "\\" in text:
        text = JSON_ESCAPE.sub(_array_escape, text)
        if "\0" in text:  # SQL cannot hold it, so let the server refuse it in JSON
            return ""
    return f"{db.literal('{' + text + '}')}::{column.type}[]"


def _elements(column: Column, items: list[Any]) -> list[Any] | None:
    """The values as scalars whose JSON has the text that the column's type reads, if there are such."""
    parser, kinds = column.parser, set(map(type, items))
    if parser is jsontext.loads:
        return [None if item is None else values.dumps(values.json_input(item, parser)).decode() for item in items]
    if column.length_max is not None:  # a cast to the array's type would cut off a long value instead of refusing it
        fits = kinds <= TEXTS and max(map(len, filter(None, items)), default=0) <= column.length_max
        return items if fits else None
    if kinds <= UNCHANGED:
        return items
    if kinds <= DECIMALS and parser is not int and all(map(Decimal.is_finite, filter(None, items))):
        return items
    return [values.json_input(item, parser) for item in items] if kinds <= SCALARS else None


def _array_escape(match: re.Match[str]) -> str:
    escape = match[0]
    return escape if escape[1] in '\\"' else str(jsontext.loads(f'"{escape}"'))
