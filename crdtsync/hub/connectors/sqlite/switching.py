"""Puts a new copy of a table in the old one's place.  See `connectors/sql/switching.py`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from operator import itemgetter
from typing import Any

from crdtsync.hub.connectors.sql import key_columns, quote
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import DONE, ENTRIES, GAIN, Exchange, Reference, Replayed, Switch, journaling
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sqlite import object_writer
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.definitions import editing_schema
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import Layout, layout_of
from crdtsync.hub.connectors.sqlite.objects import SQLiteObject
from crdtsync.hub.connectors.sqlite.parent_notes import ParentNotes
from crdtsync.hub.connectors.sqlite.whole_rows import SQLiteRows
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Catalogue, ForeignKey, SchemaObject
from crdtsync.hub.spec import Flow

BELONGINGS = (
    "SELECT type, name FROM sqlite_master WHERE type != 'table' AND sql NOT NULL AND tbl_name = ? COLLATE NOCASE"
)


class SQLiteSwitch(Switch):
    entry_id = "_rowid_"
    object_class = SQLiteObject

    def __init__(self, catalogue: Catalogue, database: Database) -> None:
        super().__init__(catalogue, lambda: SQLiteRows(database, ()))
        self._database = database

    @contextmanager
    def _changing(self) -> Iterator[Transaction]:
        with self._catalogue.one_change(), self._database.writing() as db, object_writer.refusals():
            yield db

    def create_beside(self, old: str, new: str, objects: Sequence[SchemaObject]) -> None:
        (statement,) = objects[0].statements
        found = tokens(statement, LEXICON)
        with self._changing() as db:
            db.execute(f"CREATE TABLE {quote(new)} {statement[found[find(found, '(') or 0].start :]}")
            parts = db.rows('SELECT id, "table", "from" FROM pragma_foreign_key_list(?)', new)
            for columns in grouped(parts, itemgetter(0)).values():
                key = ForeignKey(tuple(map(itemgetter(2), columns)), columns[0][1], ())
                alterations_of(self._catalogue).drop_foreign_key(new, key)

    def exchange(self, tables: Exchange) -> None:
        with self._changing() as db:
            tables.before()
            for kind, name in db.rows(BELONGINGS, tables.old):
                db.execute(f"DROP {kind} {quote(name)}")
            db.execute("PRAGMA legacy_alter_table = ON")  # or views and triggers would go on using the old table
            db.execute(f"ALTER TABLE {quote(tables.old)} RENAME TO {quote(tables.replaced)}")
            db.execute(f"ALTER TABLE {quote(tables.new)} RENAME TO {quote(tables.final)}")
            with editing_schema(db):
                # The hub's triggers, which record the new table's changes, read that table too.
                renaming = "UPDATE sqlite_master SET sql = replace(sql, ?, ?) WHERE type = 'trigger' AND tbl_name = ?"
                db.execute(renaming, (f"FROM {quote(tables.new)}", f"FROM {quote(tables.final)}", tables.final))
                # A foreign key to columns that only the new table has is in no catalogue, and has followed the old one.
                referring = "UPDATE sqlite_master SET sql = replace(sql, ?, ?) WHERE type = 'table' AND name != ?"
                db.execute(referring, (quote(tables.replaced), quote(tables.final), tables.replaced))
                if tables.statement:  # it has the foreign keys
                    defining = "UPDATE sqlite_master SET sql = ? WHERE type = 'table' AND name = ?"
                    db.execute(defining, (tables.statement, tables.final))
            tables.after(tables.added)

    def digest_of(self, db: SqlRows[Any], table: Table, columns: Sequence[str]) -> str:
        values = " || ".join(f"(typeof({name}) || quote({name}) || hex({name}))" for name in map(quote, columns))
        return f"crdtsync_digest(CAST({values} AS BLOB))"

    def create_triggers(self, journal: str, old: Layout, columns: Sequence[str]) -> None:
        """REPLACE deletes the rows in its way without a trigger.  So they are noted first, and count afterwards."""
        table, is_note = quote(journal), f"{DONE} IS NULL"
        clearing, counting = f"DELETE FROM {table} WHERE {is_note}", f"UPDATE {table} SET {DONE} = 0 WHERE {is_note}"
        noting = (
            f"INSERT INTO {table} ({GAIN}, {old.quoted(columns)}) "
            f"SELECT -1, {old.quoted(columns)} FROM {old.rows} t WHERE ({_is_in_the_way(old)})"
        )
        is_itself = " AND ".join(f"t.{name} = OLD.{name}" for name in map(quote, old.locator))
        bodies = {"before insert": [clearing, noting], "before update": [clearing, f"{noting} AND NOT ({is_itself})"]}
        for event in ENTRIES:  # with `recursive_triggers`, REPLACE does fire the trigger of a deletion
            bodies[f"after {event}"] = [
                clearing if event == "delete" else counting,
                journaling(table, old, columns, event),
            ]
        with self._changing() as db:
            db.execute(f"CREATE INDEX {quote(f'{journal}:done')} ON {table} ({DONE})")
            for when, body in bodies.items():
                db.execute(
                    f"CREATE TRIGGER {quote(f'{journal}:{when}')} {when} ON {old.sql} BEGIN {'; '.join(body)}; END"
                )

    def drop_triggers(self, journal: str) -> None:
        with self._changing() as db:
            for (name,) in db.rows(
                "SELECT name FROM sqlite_master WHERE type = 'trigger' AND name GLOB ?", f"{journal}:*"
            ):
                db.execute(f"DROP TRIGGER {quote(name)}")

    def watch_parents(self, flow: Flow, notes: str, references: Sequence[Reference]) -> None:
        with self._changing() as db:
            ParentNotes(flow.system, notes).start(db, layout_of(db, flow.resource), key_columns(flow), references)

    def unwatch_parents(self, system: str, notes: str) -> None:
        self.drop_triggers(ParentNotes(system, notes).prefix)
        self._run(f"DROP TABLE IF EXISTS {quote(notes)}")

    def means_former_parent(
        self, db: SqlRows[Any], flow: Flow, tables: Replayed, reference: Reference, row: Mapping[str, Any]
    ) -> bool:
        return ParentNotes(flow.system, tables.parent_notes).means_former_parent(db, tables.old, reference, row)

    def index_condition(self, db: SqlRows[Any], table: Layout, name: str, value: Any) -> str:
        return f"{quote(name)} IS {db.literal(table, name, value)}"

    def _run(self, *statements: str) -> None:
        with self._changing() as db:
            for statement in statements:
                db.execute(statement)

    def _in_sql(self, resource: str) -> str:
        return quote(resource)

    def _key_values(self, table: Layout, key: dict[str, str]) -> dict[str, Any]:
        return table.key_values(key)


def _is_in_the_way(table: Layout) -> str:
    """Return the condition for a row `t` that has a unique key of a trigger's new row."""
    indexes = (zip(map(quote, index.columns), index.collations, strict=True) for index in table.indexes)
    equal = (" AND ".join(f"t.{name} = NEW.{name} COLLATE {quote(how)}" for name, how in index) for index in indexes)
    return " OR ".join(equal) or "0"
