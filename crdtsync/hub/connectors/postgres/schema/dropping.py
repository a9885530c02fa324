"""The statements that take an object without rows, or a value of an enum, out of a copy.  None of them cascades."""

from __future__ import annotations

import re
from collections.abc import Sequence

from crdtsync.hub.connectors.postgres.schema.entries import Attribute, PostgresObject
from crdtsync.hub.connectors.postgres.schema.relations import default_change
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.catalogue import SchemaRefused

DROPPED_BY_NAME = (
    *("schema", "type", "domain", "sequence", "collation", "operator"),
    *("text search dictionary", "text search configuration"),
)
SETTINGS = {
    "row security": "DISABLE ROW LEVEL SECURITY",
    "forced row security": "NO FORCE ROW LEVEL SECURITY",
    "clustering": "SET WITHOUT CLUSTER",
}
TEXT = r" ?E?'(?:[^']|'')*'"
FORMER_ENUM = "crdtsync_former_enum"

Columns = list[tuple[PostgresObject, Attribute]]


def statement_for(present: PostgresObject) -> str:
    """Return the statement that drops an object.  Raises SchemaRefused for one that may hold data."""
    kind, name, _ = present.id
    if present.drop:
        return present.drop
    if kind in DROPPED_BY_NAME:
        return f"DROP {kind.upper()} {name}"
    if kind in SETTINGS:
        return f"ALTER TABLE {present.relation} {SETTINGS[kind]}"
    if kind == "identity":
        return f"ALTER TABLE {present.relation} ALTER COLUMN {quote(name)} DROP IDENTITY"
    if kind == "ownership of the sequence":
        return f"ALTER SEQUENCE {name} OWNED BY NONE"
    if kind == "comment":
        return re.sub(f" IS {TEXT}$", " IS NULL", present.statements[0])
    if kind == "storage options":
        return re.sub(f" = {TEXT}", "", present.statements[0]).replace(" SET (", " RESET (", 1)
    raise SchemaRefused("the hub does not drop such an object")


def columns_of_type(enum: PostgresObject, objects: Sequence[PostgresObject]) -> Columns:
    """Return the columns that hold its values, also in arrays.  An inherited one follows its parent's."""
    columns = ((each, each.attribute) for each in objects if each.attribute and each.attribute.is_local)
    return [(each, column) for each, column in columns if column.type.removesuffix("[]") == enum.id.name]


def enum_trial(wanted: PostgresObject, columns: Columns) -> list[str]:
    """Return statements that fail if a row has a value which the enum is to lose.  They hold up no writer."""
    checks = (f"SELECT count({_cast(column)}) FROM {each.relation}" for each, column in columns)
    return ["SAVEPOINT trial", *_new_type(wanted), *checks, "ROLLBACK TO trial"]


def enum_replacement(wanted: PostgresObject, columns: Columns) -> list[str]:
    """Return the statements that put a new enum in the place of its namesake.  They rewrite the tables."""
    statements = _new_type(wanted)
    for each, column in columns:
        changes = ("DROP DEFAULT", f"TYPE {column.type} USING {_cast(column)}", default_change(column))
        statements += [f"ALTER TABLE {each.relation} ALTER COLUMN {column.sql} {change}" for change in changes]
    return [*statements, f"DROP TYPE {quote(wanted.namespace or '')}.{FORMER_ENUM}"]


def _new_type(wanted: PostgresObject) -> list[str]:
    return [f"ALTER TYPE {wanted.id.name} RENAME TO {FORMER_ENUM}", *wanted.statements]


def _cast(column: Attribute) -> str:
    return f"{column.sql}::text::{column.type}"
