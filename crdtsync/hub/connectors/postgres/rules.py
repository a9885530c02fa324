"""Gives a table the indexes, checks and enum values that its model has in another kind of database."""

from __future__ import annotations

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import table_name
from crdtsync.hub.connectors.sql import ddl, quote
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.rules import Rule


def beside(table: str, name: str) -> str:
    """A name in SQL, within the schema of a table."""
    schema, dot, _ = table.partition(".")
    return f"{quote(schema)}.{quote(name)}" if dot else quote(name)


def statements(db: Database, dialect: ddl.Dialect, table: TableDefinition, rule: Rule) -> list[str]:
    """They replace what the table has under the rule's name.  Run them in one transaction."""
    name, in_sql = ddl.name_of(rule, table), table_name(table.name)
    labels = db.catalog.about(in_sql, aspects.ENUM_LABELS) if rule.kind == "enum" else []
    if present := [rest for column, *rest in labels if column == rule.name]:
        return _new_labels(db, present[0][1], {label for label, _ in present}, rule.labels)
    definition = dialect.definition_of(rule, table)
    if rule.kind in ("check", "enum"):
        return [f"ALTER TABLE {in_sql} DROP CONSTRAINT IF EXISTS {quote(name)}, ADD {definition}"]
    if rule.kind == "stamp":
        return [f"DROP TRIGGER IF EXISTS {quote(name)} ON {in_sql}", definition]
    return [f"DROP INDEX IF EXISTS {beside(table.name, name)}", definition]


def _new_labels(db: Database, enum: str, present: set[str], labels: tuple[str, ...]) -> list[str]:
    """Each goes before the next one that the enum has already."""
    found = []
    for place, label in enumerate(labels):
        if label not in present:
            later = next((each for each in labels[place:] if each in present), None)
            before = "" if later is None else f" BEFORE {db.literal(later)}"
            found.append(f"ALTER TYPE {enum} ADD VALUE {db.literal(label)}{before}")
    return found
