"""The rows of a batch as a relation `v` in SQL.

The server converts each value's text to the column's type.  The values travel as one array for each column where that
gives the same result, because arrays cost both sides less.  Otherwise they travel as JSON, which takes every type.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any
from uuid import UUID

from crdtsync.hub._native import array_literals
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Column, Relation
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.json_null import EXACT_FORMS, JSON_NULL

Rows = list[Mapping[str, Any]]  # the columns other than the key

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


def row_sets(
    db: Database, table: Relation, keys: list[str], writes: Sequence[Write], indexes: list[int], rows: Rows
) -> Iterator[RowSet]:
    """A row set for each set of columns.  `rows` has one row for each of `indexes`.  Generated columns are left out."""
    if not indexes:
        return
    # Most batches have one set of columns, which the compiled pass finds out on its way.
    if (ready := _compiled_arrays(table, tuple(sorted(rows[0])), rows)) is not None:
        yield _row_set(db, table, keys, writes, indexes, rows, ready)
        return
    for given, places in _by_columns(rows).items():
        members = [rows[place] for place in places]
        ready = _compiled_arrays(table, given, members) or {}
        yield _row_set(db, table, keys, writes, [indexes[place] for place in places], members, ready)


def _compiled_arrays(table: Relation, names: tuple[str, ...], rows: Rows) -> dict[str, str] | None:
    """What `_array` gives for the columns that have only ordinary values, if all rows have just these names."""
    columns = [table.columns[name] for name in names]
    literals = array_literals(rows, names, columns, jsontext.loads, values.dumps)
    if literals is None:
        return None
    return {name: f"{text}::{table.columns[name].type}[]" for name, text in zip(names, literals, strict=True) if text}


def _row_set(
    db: Database,
    table: Relation,
    keys: list[str],
    writes: Sequence[Write],
    indexes: list[int],
    rows: Rows,
    ready: dict[str, str],
) -> RowSet:
    """`ready` has the arrays of some columns."""
    key_rows: Rows = [writes[index].key_data for index in indexes]
    others = [name for name in sorted(rows[0]) if name not in keys and not table.columns[name].generated]
    sources = dict.fromkeys(keys, key_rows) | dict.fromkeys(others, rows)
    ready = {name: ready[name] for name in others if name in ready}
    ready |= _compiled_arrays(table, tuple(keys), key_rows) or {}
    fields = {f"c{number}": name for number, name in enumerate(sources)}

    def items(name: str) -> list[Any]:
        found, column = [row[name] for row in sources[name]], table.columns[name]
        if not column.nullable and column.parser is jsontext.loads:  # None can then only stand for JSON's null
            return [JSON_NULL if item is None else item for item in found]
        return found

    arrays = [ready.get(name) or _array(db, table.columns[name], items(name)) for name in sources]
    expressions = {name: f"v.{field}" for field, name in fields.items()}
    if all(arrays):
        numbers = f"'{{{values.dumps(indexes).decode()[1:-1]}}}'::int[]"
        relation = f"unnest({numbers}, {', '.join(arrays)}) v (n, {', '.join(fields)})"
    else:
        columns = {field: (table.columns[name], items(name)) for field, name in fields.items()}
        for field, (column, given) in columns.items():
            # json_to_recordset would make JSON's null NULL, and change the spelling of a document.
            if column.parser is jsontext.loads and not EXACT_FORMS.isdisjoint(map(type, given)):
                columns[field] = (replace(column, type="text", parser=None), _json_texts(given))
                expressions[fields[field]] += f"::{column.type}"
        relation = _recordset(db, indexes, columns)
    return RowSet(indexes, relation, expressions, arrays[0] if len(keys) == 1 else "")


def _by_columns(rows: Rows) -> dict[tuple[str, ...], list[int]]:
    """The places in `rows` for each set of names."""
    groups: dict[tuple[str, ...], list[int]] = {}
    unsorted: dict[tuple[str, ...], list[int]] = {}  # the same lists, so that most rows' names need no sorting
    for place, row in enumerate(rows):
        names = tuple(row)
        group = unsorted.get(names)
        if group is None:
            group = unsorted[names] = groups.setdefault(tuple(sorted(names)), [])
        group.append(place)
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
        return _json_texts(items)
    if column.length_max is not None:  # a cast to the array's type would cut off a long value instead of refusing it
        fits = kinds <= TEXTS and max(map(len, filter(None, items)), default=0) <= column.length_max
        return items if fits else None
    if kinds <= UNCHANGED:
        return items
    if kinds <= DECIMALS and parser is not int and all(map(Decimal.is_finite, filter(None, items))):
        return items
    return [values.json_input(item, parser) for item in items] if kinds <= SCALARS else None


def _json_texts(items: list[Any]) -> list[str | None]:
    return [None if item is None else values.dumps(values.json_input(item, jsontext.loads)).decode() for item in items]


def _array_escape(match: re.Match[str]) -> str:
    escape = match[0]
    return escape if escape[1] in '\\"' else str(jsontext.loads(f'"{escape}"'))
