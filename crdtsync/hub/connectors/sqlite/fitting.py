"""Finds the types that a table's values really have.  SQLite takes any value in any column, and orphaned rows."""

from __future__ import annotations

from dataclasses import replace

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite.binary_json import document_in
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.kit.catalogue import Column, ColumnKind, ForeignKey, TableDefinition

IS_NUMBER = "typeof({0}) IN ('integer', 'real')"
# The condition that a value of each kind meets.
CONDITIONS: dict[ColumnKind, str] = {
    "integer": "typeof({0}) = 'integer'",
    "float": IS_NUMBER,
    "decimal": IS_NUMBER + " OR (typeof({0}) = 'text' AND {0} GLOB '*[0-9]' AND {0} NOT GLOB '*[^-+.0-9eE]*')",
    "boolean": "{0} IN (0, 1)",
    "date": "date({0}) IS {0}",
    "time": "{0} GLOB '[0-2][0-9]:*' AND time({0}) IS NOT NULL",
    "datetime": "{0} GLOB '[0-9][0-9][0-9][0-9]-*' AND datetime({0}) IS NOT NULL",
    "uuid": "{0} LIKE '________-____-____-____-____________' AND {0} NOT GLOB '*[^-0-9a-f]*'",
    "json": "CASE typeof({0}) WHEN 'blob' THEN crdtsync_is_document({0}) ELSE json_valid({0}) END",
    "text": "typeof({0}) != 'blob'",
}
HAS_NO_ZONE = "NOT ({0} GLOB '*Z' OR {0} GLOB '*:*[-+][0-9][0-9]:[0-9][0-9]')"


def fitted(db: Transaction, table: TableDefinition) -> TableDefinition:
    """With wider columns where the values need them, and without the foreign keys that a row violates."""
    db.connection.create_function("crdtsync_is_document", 1, lambda blob: bool(document_in(blob)), deterministic=True)
    columns = tuple(_fitted_column(db, table.name, column) for column in table.columns)
    kept = tuple(key for key in table.foreign_keys if not _has_orphans(db, table.name, key))
    return replace(table, columns=columns, foreign_keys=kept)


def _fitted_column(db: Transaction, table: str, column: Column) -> Column:
    def holds(condition: str) -> bool:
        name = quote(column.name)
        query = f"SELECT 1 FROM {quote(table)} WHERE {name} IS NOT NULL AND NOT ({condition.format(name)}) LIMIT 1"
        return not db.rows(query)

    if column.generated or column.kind == "bytes" or (column.kind == "other" and holds("0")):
        return column
    candidates: list[ColumnKind] = [column.kind, "integer", "float", "text"]
    kind: ColumnKind = next((each for each in candidates if each != "other" and holds(CONDITIONS[each])), "bytes")
    if kind != column.kind:
        return replace(column, kind=kind, size=8 if kind in ("integer", "float") else None, scale=None, default="")
    if kind == "datetime" and not holds(HAS_NO_ZONE):
        return replace(column, has_zone=True)
    if kind == "decimal" and column.size is not None:
        scale = column.scale or 0
        if not holds(f"round({{0}}, {scale}) = {{0}} + 0 AND abs({{0}}) < 1e{column.size - scale}"):
            return replace(column, size=None, scale=None)
    return column


def _has_orphans(db: Transaction, table: str, key: ForeignKey) -> bool:
    filled = " AND ".join(f"child.{quote(name)} IS NOT NULL" for name in key.columns)
    pairs = zip(key.referenced, key.columns, strict=True)
    equal = " AND ".join(f"parent.{quote(theirs)} = child.{quote(ours)}" for theirs, ours in pairs)
    parent = f"SELECT 1 FROM {quote(key.table)} parent WHERE {equal}"
    return bool(db.rows(f"SELECT 1 FROM {quote(table)} child WHERE {filled} AND NOT EXISTS ({parent}) LIMIT 1"))
