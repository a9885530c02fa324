"""Describes the tables of a SQLite file in the terms of `crdtsync.hub.kit.catalogue`, and creates tables."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from typing import Any, ClassVar

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import ddl, quote
from crdtsync.hub.connectors.sql.closest import closest
from crdtsync.hub.connectors.sql.dialect import ACTIONS
from crdtsync.hub.connectors.sql.formula_reader import NoCounterpart
from crdtsync.hub.connectors.sqlite import details, fitting, guards, migrations, object_writer, objects, rules, values
from crdtsync.hub.connectors.sqlite.alterations import SQLiteAlterations
from crdtsync.hub.connectors.sqlite.blank_columns import BlankColumns
from crdtsync.hub.connectors.sqlite.change_table import NOW, ChangeTable
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.definitions import drop_not_null, edit_definition
from crdtsync.hub.connectors.sqlite.installation import Installation, is_current
from crdtsync.hub.connectors.sqlite.layout import ROW_ID, Layout, address_of, foreign_keys_of, layout_of
from crdtsync.hub.connectors.sqlite.switching import SQLiteSwitch
from crdtsync.hub.connectors.sqlite.whole_rows import REFERRERS
from crdtsync.hub.kit.catalogue import (
    OWN_PREFIXES,
    Catalogue,
    Closest,
    Column,
    ColumnKind,
    SchemaObject,
    SchemaRefused,
    TableDefinition,
)
from crdtsync.hub.kit.migrations import BlankColumn, FirstValues, Identities, TableIdentity
from crdtsync.hub.kit.rules import Rule
from crdtsync.hub.mapping.sameness import seconds_of
from crdtsync.hub.spec import Flow
from crdtsync.support.portable.files import open_private

EXACT_DIGITS = 15  # SQLite turns a decimal into a float, which keeps so many
LOCK_WAIT_SECONDS = 60  # for which others may still write after a migration has read the clock
# The first pattern that occurs in a declared type gives its kind.
KINDS: list[tuple[str, ColumnKind]] = [
    (r"^BOOL(EAN)?$", "boolean"),
    (r"^JSON$", "json"),
    (r"^(UUID|GUID)$", "uuid"),
    (r"^(DATETIME|TIMESTAMP)", "datetime"),
    (r"^DATE$", "date"),
    (r"^TIME\b", "time"),
    (r"^(DECIMAL|NUMERIC|NUMBER|MONEY)", "decimal"),
    (r"INT(?!ERVAL)(?<!POINT)", "integer"),
    (r"CHAR|CLOB|TEXT|STRING", "text"),
    (r"BLOB|BINARY", "bytes"),
    (r"REAL|FLOA|DOUB", "float"),
]
TYPES = {
    "integer": "INTEGER",
    "float": "REAL",
    "boolean": "BOOLEAN",
    "bytes": "BLOB",
    "date": "DATE",
    "time": "TIME",
    "duration": "TIME",
    "uuid": "UUID",
    "json": "JSON",
}
DEFERRED = re.compile(r"(?<!NOT )\bDEFERRABLE\s+INITIALLY\s+DEFERRED", re.IGNORECASE)


class SQLiteDialect(ddl.Dialect):
    name = "sqlite"
    numbering = "PRIMARY KEY AUTOINCREMENT"  # without the second word, the key of a deleted row is given out again
    numbering_is_primary_key = True
    numbers_part_of_key = False
    has_decimals = False
    functions: ClassVar[Mapping[str, str]] = {"CHAR_LENGTH": "LENGTH"}
    new_uuid = ddl.RANDOM_UUID

    def value_of(self, column: Column, table: TableDefinition) -> str:
        is_text = self.type_of(column, table).startswith("DECIMAL_TEXT")
        return f"CAST({quote(column.name)} AS NUMERIC)" if is_text else quote(column.name)

    def _stamp(self, name: str, column: Column, table: TableDefinition) -> str:
        """It names no other column, so that any can be added or dropped."""
        stamp, in_sql = quote(column.name), quote(table.name)
        update = f"UPDATE {in_sql} SET {stamp} = CURRENT_TIMESTAMP WHERE {ROW_ID} = NEW.{ROW_ID}"
        is_due = f"NEW.{stamp} IS OLD.{stamp} AND NEW.{stamp} IS NOT CURRENT_TIMESTAMP"
        return guards.guarded(f"CREATE TRIGGER {name} AFTER UPDATE ON {in_sql} WHEN {is_due} BEGIN {update}; END")

    def type_of(self, column: Column, table: TableDefinition) -> str:
        return self._plain_type(column, table) + (" COLLATE NOCASE" if column.ignores_case else "")

    def _plain_type(self, column: Column, table: TableDefinition) -> str:
        if column.kind == "integer" and column.unsigned and (column.size or 8) >= 8 and not column.generated:
            # The largest values are written as text, which a numeric type would turn into a float.
            return "DECIMAL_TEXT(20, 0)" if ddl.is_in_a_key(column, table) else ""
        if column.kind == "integer" and not column.generated and table.primary_key == (column.name,):
            return "BIGINT"  # INTEGER would number new rows
        if column.dialect == self.name:
            return column.declared
        if column.kind == "decimal":
            digits = f"({column.size}, {column.scale or 0})" if column.size else ""
            # A type with TEXT in its name keeps its values as they are written.
            return f"DECIMAL{digits}" if column.size and column.size <= EXACT_DIGITS else f"DECIMAL_TEXT{digits}"
        if column.kind == "datetime":
            return "TIMESTAMPTZ" if column.has_zone else "DATETIME"
        return TYPES.get(column.kind, "TEXT")


class SQLiteCatalogue(Catalogue):
    """A file that does not exist has no tables."""

    def __init__(self, database: Database, system: str = "", flows: Sequence[Flow] = ()) -> None:
        """The triggers of the `system` give the identities, and record the tables that the `flows` read."""
        self._database, self._system, self._dialect = database, system, SQLiteDialect()
        self._flows = flows

    def tables(self) -> list[TableDefinition]:
        if not self._database.path.exists():
            return []
        with self._database.reading() as db:
            names = db.rows("SELECT name FROM sqlite_master WHERE type IN ('table', 'view') ORDER BY name")
            found = [_table(db, name) for (name,) in names if not name.startswith(("sqlite_", *OWN_PREFIXES))]
        return [table for table in found if table is not None]

    def table(self, name: str) -> TableDefinition | None:
        if not self._database.path.exists():
            return None
        with self._database.reading() as db:
            return _table(db, name)

    def cascades_from(self, name: str) -> list[tuple[str, tuple[str, ...]]]:
        if not self._database.path.exists():
            return []
        with self._database.reading() as db:
            keys = [(child, key) for (child,) in db.rows(REFERRERS, name) for key in foreign_keys_of(db, child)]
        acting = ((child, key) for child, key in keys if key.on_delete in ACTIONS)
        return [(child, key.columns) for child, key in acting if address_of(key.table) == address_of(name)]

    def one_look(self) -> AbstractContextManager[None]:
        return self._database.one_look()

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        self.create_file()
        with self._database.writing() as db:
            for statement in self._dialect.create_tables([table for table in tables if not db.has(table.name)]):
                db.execute(statement)

    @contextmanager
    def _adding_column(self) -> Iterator[Transaction]:
        """Renew the triggers in the same transaction, or the log would lack the application's first values.

        Triggers that are outdated already are left to the stream, since only they show what was renamed.
        """
        with self._database.writing() as db:
            changes = ChangeTable(db, self._system)
            renews = is_current(changes, self._flows)
            yield db
            if renews:
                Installation(changes, self._flows).renew(note_gaps=True, keeps_identities=True)

    def add_column(self, table: str, column: Column) -> None:
        with self._adding_column() as db:
            found = _table(db, table)
            if found is None or address_of(column.name) in [address_of(each.name) for each in found.columns]:
                return
            statement = self._dialect.add_column(found, column)
            db.execute(statement)
            if column.default:
                # A row that was stored before the column would show the default.
                db.execute(f"UPDATE {quote(table)} SET {quote(column.name)} = NULL")
                added = statement.removeprefix(f"ALTER TABLE {quote(found.name)} ADD COLUMN ")
                edit_definition(db, table, f", {added}", f", {added} DEFAULT ({self._dialect.default_of(column)})")

    def allow_null(self, table: str, column: str) -> None:
        with self._database.writing() as db:
            found = _table(db, table)
            if found is not None and found.column(column) is not None:
                drop_not_null(db, found.name, column)

    def fitted(self, table: TableDefinition) -> TableDefinition:
        with self._database.reading() as db:
            return ddl.with_longest(fitting.fitted(db, table), self._dialect, db.one)

    def detailed(self, table: TableDefinition) -> TableDefinition:
        with self._database.reading() as db:
            return details.detailed(db, table)

    def closest(self, table: TableDefinition) -> Closest:
        return closest(self._dialect, table)

    def put_rule(self, table: str, rule: Rule) -> None:
        with self._database.writing() as db:
            if (found := _table(db, table)) is None:
                raise SchemaRefused("the table is missing")
            try:
                rules.put_rule(db, self._dialect, found, rule)
            except (NoCounterpart, sqlite3.IntegrityError) as error:
                raise SchemaRefused(str(error)) from None

    def identities(
        self, tables: Mapping[str, TableDefinition], known: Mapping[str, TableIdentity], mark: Any
    ) -> Identities:
        if not tables:
            return Identities({})
        with self._database.reading() as db:
            return Identities(migrations.identities(ChangeTable(db, self._system)), db.one("PRAGMA schema_version"))

    def blank_columns(self, table: str, key: Sequence[str], *, is_rebuilt: bool) -> list[BlankColumn]:
        return list(BlankColumns(self._database, self._system, table, key).find(is_rebuilt=is_rebuilt))

    def first_values(self, table: str, column: str) -> FirstValues | None:
        with self._database.reading() as db:
            found = db.rows(f"SELECT DISTINCT {quote(column)} COLLATE BINARY FROM {quote(table)} LIMIT 2")
            if len(found) > 1:
                return FirstValues(None)
            if not found or found[0][0] is None:
                return None
            layout = layout_of(db, table)
            value = values.record([column], found[0], layout.kinds)[column]
            time = seconds_of(value) if _column(layout, column).kind == "datetime" else None
            last_read = ChangeTable(db, self._system).pruned()  # the stream reads on only after this look
            if time is None or last_read is None or not db.rows(f"SELECT 1 FROM {quote(table)} LIMIT 1 OFFSET 1"):
                return FirstValues(value)
            earliest = last_read.milliseconds / 1000 - LOCK_WAIT_SECONDS
            return FirstValues(value, is_time_of_rebuild=earliest <= time <= db.one(f"SELECT {NOW}"))

    def switch(self) -> SQLiteSwitch:
        return SQLiteSwitch(self, self._database)

    def alterations(self) -> SQLiteAlterations:
        return SQLiteAlterations(self._database, self._dialect, self.table)

    def schema_version(self) -> str:
        if not self._database.path.exists():
            return "no file"
        with self._database.reading_header() as db:
            return objects.version(db)

    def data_version(self) -> str:
        return self._database.data_version()

    def schema_objects(self) -> list[SchemaObject]:
        if not self._database.path.exists():
            return []
        with self._database.reading() as db:
            names = db.rows("SELECT name FROM sqlite_master WHERE type = 'table'")
            return list(objects.read_objects(db, {name for (name,) in names if _why_internal(db, name)}))

    def create_object(self, wanted: SchemaObject) -> None:
        self.create_file()
        with self._adding_column() if wanted.id.kind == "column" else self._database.writing() as db:
            object_writer.create(db, wanted)

    def update_object(self, wanted: SchemaObject, present: SchemaObject) -> None:
        with self._database.writing() as db:
            object_writer.update(db, wanted, present)

    @contextmanager
    def one_change(self) -> Iterator[None]:
        self.create_file()
        try:
            with self._database.writing() as self._database.joined:
                yield
        finally:
            self._database.joined = None

    def create_file(self) -> None:
        path = self._database.path
        if self._database.exists() and path.stat().st_size:
            return
        try:
            open_private(path, appends=True).close()  # SQLite gives its -wal and -shm the same mode
            with closing(sqlite3.connect(path)) as connection:
                connection.execute("PRAGMA journal_mode = WAL")
        except (OSError, sqlite3.Error) as error:
            raise Unavailable(f"SQLite cannot create {path}: {error}. Create its folder, or correct `path`.") from None


def _table(db: Transaction, resource: str) -> TableDefinition | None:
    if (entry := db.entry(resource)) is None:
        return None
    if entry.kind != "table":
        return TableDefinition(entry.name, (), unsupported=f"it is a {entry.kind}")
    layout = layout_of(db, entry.name)
    primary, columns = tuple(layout.primary_key), tuple(_column(layout, name) for name in layout.columns)
    unique = dict.fromkeys(key for index in layout.indexes if (key := tuple(index.columns)) != primary)
    # SQLite does not say which foreign keys are deferred, so all are if the table's SQL defers one.
    is_deferred = bool(DEFERRED.search(entry.definition))
    foreign_keys = tuple(replace(key, deferrable=is_deferred) for key in foreign_keys_of(db, entry.name))
    return TableDefinition(entry.name, columns, primary, tuple(unique), foreign_keys, _why_internal(db, entry.name))


def _why_internal(db: Transaction, name: str) -> str:
    owner = db.entry(name.rpartition("_")[0])
    is_shadow = owner is not None and owner.kind == "virtual table"
    if is_shadow and re.search(r"_(data|idx|content|docsize|config|segments|segdir|stat|node|parent|rowid)$", name):
        return "it holds the data of a virtual table"
    return ""


def _column(layout: Layout, name: str) -> Column:
    """The length of a text is left out, since SQLite does not enforce it."""
    column = layout.columns[name]
    declared, upper = column.declared, column.declared.upper()
    kind: ColumnKind = next((kind for pattern, kind in KINDS if re.search(pattern, upper)), "other")
    size, scale = (8 if kind in ("integer", "float") else None), (6 if kind in ("time", "datetime") else None)
    if kind == "decimal" and (digits := re.search(r"\(\s*(\d+)\s*,\s*(\d+)\s*\)", upper)):
        size, scale = int(digits[1]), int(digits[2])
    return Column(
        name,
        kind,
        declared,
        size,
        scale,
        has_zone=kind == "datetime" and upper.endswith(("TZ", "WITH TIME ZONE")),
        nullable=column.nullable,
        generated=any(index.sql == ROW_ID and index.columns == [name] for index in layout.indexes),
        computed=column.generated,
        default=ddl.portable_default(kind, column.default),
        dialect=SQLiteDialect.name if re.fullmatch(r"[\w ]*(\([\d, ]+\))?", declared) else "",
        has_default=ddl.is_default(column.default),
        literal=ddl.literal_default(kind, column.default),
    )
