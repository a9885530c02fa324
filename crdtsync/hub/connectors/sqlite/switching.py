"""Puts a new copy of a table in the old one's place.  See `connectors/sql/switching.py`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from operator import itemgetter
from typing import Any

from xxhash import xxh3_128_hexdigest

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import Exchange, Switch
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sqlite import object_writer
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.definitions import editing_schema
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import Layout
from crdtsync.hub.connectors.sqlite.whole_rows import SQLiteRows
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Catalogue, ForeignKey, SchemaObject

BELONGINGS = (
    "SELECT type, name FROM sqlite_master WHERE type != 'table' AND sql NOT NULL AND tbl_name = ? COLLATE NOCASE"
)


class SQLiteSwitch(Switch):
    def __init__(self, catalogue: Catalogue, database: Database) -> None:
        super().__init__(catalogue, lambda: SQLiteRows(database, ()))
        self._database = database

    @contextmanager
    def _changing(self) -> Iterator[Transaction]:
        with self._catalogue.one_change(), self._database.writing() as db, object_writer.refusals():
            db.connection.create_function("crdtsync_digest", 1, xxh3_128_hexdigest, deterministic=True)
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
            tables.after()

    def digest_of(self, db: SqlRows[Any], table: Table, columns: Sequence[str]) -> str:
        values = " || ".join(f"(typeof({name}) || quote({name}) || hex({name}))" for name in map(quote, columns))
        return f"crdtsync_digest(CAST({values} AS BLOB))"

    def locator(self, table: Layout) -> Sequence[str]:
        return table.locator

    def _run(self, *statements: str) -> None:
        with self._changing() as db:
            for statement in statements:
                db.execute(statement)

    def _in_sql(self, resource: str) -> str:
        return quote(resource)

    def _key_values(self, table: Layout, key: dict[str, str]) -> dict[str, Any]:
        return table.key_values(key)
