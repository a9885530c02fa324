"""Tells which row a reference means when SQLite has reused its id while the referring table had no foreign key.

`ids.py` logs each reuse.  Triggers note the rows that get such an id afterwards, so any other row means the former one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.connectors.sql import literal, quote
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import Reference
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.layout import Layout
from crdtsync.hub.connectors.sqlite.removal import REUSED

# A note has the referring column, the reuse that it follows, and what identifies the row.  The note without a column
# has the last reuse before the triggers began.
COLUMN, SINCE = "crdtsync_column", "crdtsync_since"


class ParentNotes:
    """`name` is that of the table with the notes."""

    def __init__(self, system: str, name: str) -> None:
        self._name, self._reused = name, f"crdtsync_{system}_{REUSED}"
        self.prefix = f"{self._reused}:{name}"  # of the triggers, so that they are removed with the log that they read

    def start(self, db: Transaction, table: Layout, key: Sequence[str], references: Sequence[Reference]) -> None:
        """It does nothing if it has started, or if the file logs no reuses."""
        if not references or db.has(self._name) or not db.has(self._reused):
            return
        stored = [name for name, column in table.columns.items() if not column.generated]
        notes, names = quote(self._name), list(map(quote, key or stored))
        db.execute(f"CREATE TABLE {notes} ({COLUMN}, {SINCE}, {', '.join(names)})")
        db.execute(f"CREATE INDEX {quote(f'{self._name}:since')} ON {notes} ({SINCE})")
        db.execute(f"INSERT INTO {notes} ({SINCE}) SELECT coalesce(max(since), 0) FROM {quote(self._reused)}")
        for each in references:
            column = quote(each.column)
            since, values = self._last_reuse(each, f"NEW.{column}"), ", ".join(f"NEW.{name}" for name in names)
            noting = f"INSERT INTO {notes} SELECT {literal(each.column)}, {since}, {values} WHERE {since} NOT NULL"
            was_noted = self._is_noted(each, since, {name: f"OLD.{name}" for name in names})
            bodies = {"insert": noting, "update": f"{noting} AND (NEW.{column} IS NOT OLD.{column} OR {was_noted})"}
            for event, body in bodies.items():
                trigger = quote(f"{self.prefix}:{each.column}:{event}")
                db.execute(f"CREATE TRIGGER {trigger} AFTER {event} ON {table.sql} BEGIN {body}; END")

    def means_former_parent(self, db: SqlRows[Any], table: str, reference: Reference, row: Mapping[str, Any]) -> bool:
        old = db.table_of(table)
        names = [name for (name,) in db.read(old, f"SELECT name FROM pragma_table_info({literal(self._name)})")]
        if not names:
            return False
        since = self._last_reuse(reference, db.literal(old, reference.column, row[reference.column]))
        values = {quote(name): db.literal(old, name, row[name]) for name in names if name in row}
        start = f"SELECT {SINCE} FROM {quote(self._name)} WHERE {COLUMN} IS NULL"
        query = f"SELECT 1 WHERE {since} > ({start}) AND NOT {self._is_noted(reference, since, values)}"
        return bool(list(db.read(old, query)))

    def _last_reuse(self, reference: Reference, id: str) -> str:
        resource = literal(reference.first_parent)
        return f"(SELECT max(since) FROM {quote(self._reused)} WHERE resource = {resource} AND id = {id})"

    def _is_noted(self, reference: Reference, since: str, values: Mapping[str, str]) -> str:
        parts = {SINCE: since, COLUMN: literal(reference.column), **values}
        condition = " AND ".join(f"{name} IS {value}" for name, value in parts.items())
        return f"EXISTS (SELECT 1 FROM {quote(self._name)} WHERE {condition})"
