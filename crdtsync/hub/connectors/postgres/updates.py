"""The clauses of an UPDATE that adds to counters, and that passes over the rows which lack their expected values.

Amounts and expected values travel in the row set, as further columns.  Values are compared by their text, which every
type has, and which no collation affects.  A value can have several texts, as a JSON document has.  So a row that was
passed over is then read, and `Expectations` decides.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import date, datetime
from typing import Any

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.relations import Column, Relation
from crdtsync.hub.connectors.postgres.rowsets import RowSet
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit import jsontext, stand_ins

# These prefixes make names that no column can have.
AMOUNT, EXPECTED = "\0+", "\0="
WHOLE_AMOUNT = Column(True, False, "bigint", int, True, None)
DECIMAL_AMOUNT = Column(True, False, "numeric", values.PARSERS[values.NUMERIC], True, None)


def widened(table: Relation) -> Relation:
    """Return the table with a further column for each amount and each expected value."""
    columns = dict(table.columns)
    for name, column in table.columns.items():
        columns[EXPECTED + name] = column
        amount = WHOLE_AMOUNT if column.parser is int else DECIMAL_AMOUNT
        columns[AMOUNT + name] = column if column.generated else amount
    return replace(table, columns=columns)


def row_of(write: Write, left_alone: Collection[str] | None) -> Mapping[str, Any]:
    """Return a write's row in the row set.  `left_alone` is None unless its row has been compared already."""
    amounts, expected = write.increments, write.expected
    if not (amounts or expected):
        return write.changed
    row = {}
    for name, value in write.changed.items():
        if amounts and name in amounts:
            row[AMOUNT + name] = amounts[name]
        elif left_alone is None:
            row[name] = value
            if expected and name in expected:
                row[EXPECTED + name] = expected[name]
        elif name not in left_alone:
            row[name] = value
    return row


def additions(table: Relation, rows: RowSet) -> list[str]:
    """Return the assignments that add a row set's amounts.  A float counts as the decimal that it prints as."""
    found = []
    for name, amount in _prefixed(rows, AMOUNT).items():
        column = table.columns[name]
        if column.parser in (int, DECIMAL_AMOUNT.parser):
            total = f"coalesce(t.{quote(name)}, 0) + {amount}"
        else:
            total = f"(coalesce(nullif(trim(t.{quote(name)}::text), '')::numeric, 0) + {amount})::text"
            total += f"::{column.type}" if column.parser and not column.fixed_length else ""
        found.append(f"{quote(name)} = {total}")
    return found


def guards(rows: RowSet) -> list[str]:
    """Return the conditions under which a row of `t` has a row set's expected values."""
    return [_has(name, value) for name, value in _prefixed(rows, EXPECTED).items()]


def edits(rows: RowSet) -> dict[str, str]:
    """Return, by column, the condition under which a row of `t` has neither the expected value nor the new one."""
    expected = _prefixed(rows, EXPECTED).items()
    return {name: f"NOT ({_has(name, value)} OR {_has(name, rows.columns[name])})" for name, value in expected}


def _has(name: str, value: str) -> str:
    return f't.{quote(name)}::text COLLATE "C" IS NOT DISTINCT FROM {value}::text'


def _prefixed(rows: RowSet, prefix: str) -> dict[str, str]:
    return {name.removeprefix(prefix): value for name, value in rows.columns.items() if name.startswith(prefix)}


def fits(table: Relation, name: str, value: Any) -> bool:
    """Return whether a column can hold a value, as far as that shows without the server."""
    column = table.columns[name]
    if not isinstance(value, str) or column.parser is jsontext.loads:
        return True
    if column.parser in (date.fromisoformat, datetime.fromisoformat):
        is_beyond_python = stand_ins.is_too_early(value) or stand_ins.is_too_late(value)
        return is_beyond_python or values.parse(column.parser, value) != value
    if column.parser in (int, float, DECIMAL_AMOUNT.parser):
        return bool(values.parse(float, value) != value)
    return "\0" not in value and len(value) <= (column.length_max or len(value))
