"""Alters and drops the tables of a copy.  Each change is one transaction, and no table is rebuilt."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from xxhash import xxh3_64

from crdtsync.hub.connectors.sql import ddl, quote, quoted
from crdtsync.hub.connectors.sql.definitions import default_span
from crdtsync.hub.connectors.sql.tokens import find, listed, tokens
from crdtsync.hub.connectors.sqlite import object_writer
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.definitions import (
    CONSTRAINTS,
    add_line,
    column_line,
    remove_line,
    replace_line,
    without_clause,
)
from crdtsync.hub.connectors.sqlite.details import lines_of
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import foreign_keys_of, layout_of
from crdtsync.hub.connectors.sqlite.objects import SQLiteObject
from crdtsync.hub.kit.alterations import Alterations, counting
from crdtsync.hub.kit.catalogue import Column, ForeignKey, SchemaObject, SchemaRefused, TableDefinition


class SQLiteAlterations(Alterations):
    def __init__(
        self, database: Database, dialect: ddl.Dialect, table: Callable[[str], TableDefinition | None]
    ) -> None:
        self._database, self._dialect, self._table = database, dialect, table

    @contextmanager
    def _changing(self) -> Iterator[Transaction]:
        with self._database.writing() as db, object_writer.refusals():
            yield db

    def rename_table(self, table: str, name: str) -> None:
        with self._changing() as db:
            if table.lower() == name.lower():  # which SQLite takes for the name of an existing table
                db.execute(f"ALTER TABLE {quote(table)} RENAME TO {quote(table := f'crdtsync_{table}')}")
            db.execute(f"ALTER TABLE {quote(table)} RENAME TO {quote(name)}")

    def rename_column(self, table: str, column: str, name: str) -> None:
        with self._changing() as db:
            db.execute(f"ALTER TABLE {quote(table)} RENAME COLUMN {quote(column)} TO {quote(name)}")

    def widen_column(self, table: str, column: Column) -> None:
        """Only a decimal's type matters.  A stored number stays valid under a type that keeps texts."""
        if (found := self._table(table)) is None or (present := found.column(column.name)) is None:
            return
        wider = self._dialect.type_of(replace(column, labels=(), ignores_case=False), found)
        with self._changing() as db:
            line, name = column_line(db, table, column.name), quote(column.name)
            replace_line(db, table, line, line.replace(f"{name} {present.declared}", f"{name} {wider}", 1))
            if wider.startswith("DECIMAL_TEXT") and not present.declared.startswith("DECIMAL_TEXT"):
                object_writer.store_values(db, table, column.name)

    def add_foreign_key(self, table: str, key: ForeignKey) -> None:
        with self._changing() as db:
            add_line(db, table, self._dialect.later_foreign_key(table, key))

    def drop_foreign_key(self, table: str, key: ForeignKey) -> None:
        with self._changing() as db:
            _drop_constraint(db, table, key.columns, "FOREIGN", "REFERENCES", key.table)

    def drop_unique_key(self, table: str, columns: tuple[str, ...]) -> None:
        with self._changing() as db:
            while found := _unique_index(db, table, columns):
                name, is_constraint = found
                if not is_constraint:
                    db.execute(f"DROP INDEX {quote(name)}")
                elif not _drop_constraint(db, table, columns, "UNIQUE", "UNIQUE"):
                    raise SchemaRefused("the hub cannot find it in the table's SQL")

    def drop_rule(self, table: str, name: str) -> None:
        with self._changing() as db:
            db.execute(f"DROP INDEX IF EXISTS {quote(name)}")
            db.execute(f"DROP TRIGGER IF EXISTS {quote(name)}")
            for line in lines_of(layout_of(db, table).definition):
                if line.startswith(f"CONSTRAINT {quote(name)} CHECK"):
                    remove_line(db, table, line)

    def drop_object(self, present: SchemaObject) -> None:
        assert isinstance(present, SQLiteObject)
        kind, name, table = present.id
        found = tokens(present.line, LEXICON)
        if kind == "constraint" and (unique := find(found, "UNIQUE")) is not None:
            names = {tokens(part, LEXICON)[0].name for part in listed(present.line, found, unique + 1)}
            self.drop_unique_key(table, tuple(names))
            return
        with self._changing() as db:
            if kind == "constraint":
                remove_line(db, table, present.line)
            elif kind == "foreign key":
                for key in list(foreign_keys_of(db, table)):
                    if name == f"({', '.join(key.columns)}) to {key.table}":
                        _drop_constraint(db, table, key.columns, "FOREIGN", "REFERENCES", key.table)
            elif kind in ("index", "trigger", "view"):
                db.execute(f"DROP {kind.upper()} IF EXISTS {quote(name)}")
            else:
                super().drop_object(present)

    def rename_object(self, present: SchemaObject, wanted: SchemaObject) -> None:
        if present.id.kind != "index":
            super().rename_object(present, wanted)
        with self._changing() as db:
            db.execute(f"DROP INDEX {quote(present.id.name)}")
            object_writer.create(db, wanted)

    def count_rows(self, table: str, column: str = "") -> int:
        with self._database.reading() as db:
            return int(db.one(counting(quote(table), column and quote(column))))

    def digest_rows(self, table: str) -> str:
        with self._database.reading() as db:
            return _digest(db, table)

    def convert_column(self, table: str, column: Column) -> None:
        """The values are stored again, so that they get the affinity of the new type."""
        if (found := self._table(table)) is None or (present := found.column(column.name)) is None:
            return
        new = self._dialect.type_of(replace(column, labels=(), ignores_case=False), found)
        if new == present.declared:
            return
        if found.primary_key == (column.name,) and "INTEGER" in (new.upper(), present.declared.upper()):
            raise SchemaRefused(object_writer.NEEDS_REBUILDING)  # only such a key is the row's id
        with self._changing() as db:
            line = column_line(db, table, column.name)
            replace_line(db, table, line, _with_type(line, new, keeps_default=present.kind == column.kind))
            object_writer.store_values(db, table, column.name)
            db.execute(f"REINDEX {quote(table)}")

    def save_columns(self, table: str, columns: Sequence[str], saved_as: str) -> None:
        with self._changing() as db:
            _save_columns(db, table, columns, saved_as)

    def drop_column(self, table: str, column: str) -> None:
        with self._changing() as db:
            _drop_column(db, table, column)

    def move_column(self, table: str, column: str, saved: Sequence[str], saved_as: str) -> None:
        with self._changing() as db:
            _save_columns(db, table, saved, saved_as)
            _drop_column(db, table, column)

    def drop_table(self, table: str, saved_as: str = "", unless_digest: str = "") -> None:
        with self._changing() as db:
            if saved_as and db.has(table) and _digest(db, table) != unless_digest:
                _copy_columns(db, table, list(layout_of(db, table).columns), saved_as)
            db.execute(f"DROP TABLE IF EXISTS {quote(table)}")


def _save_columns(db: Transaction, table: str, columns: Sequence[str], saved_as: str) -> None:
    if not db.has(saved_as):
        _copy_columns(db, table, columns, saved_as)


def _copy_columns(db: Transaction, table: str, columns: Sequence[str], copy: str) -> None:
    """They keep their declared types, which say how values are read.  Outside a STRICT table, ANY converts values."""
    types = {name.lower(): each.declared for name, each in layout_of(db, table).columns.items()}
    types = {name: quote(declared) for name, declared in types.items() if declared.upper() not in ("", "ANY")}
    lines = (f"{quote(name)} {types.get(name.lower(), '')}" for name in columns)
    db.execute(f"CREATE TABLE {quote(copy)} ({', '.join(lines)})")
    db.execute(f"INSERT INTO {quote(copy)} SELECT {quoted(columns)} FROM {quote(table)}")


def _drop_column(db: Transaction, table: str, column: str) -> None:
    query = "SELECT name, sql FROM sqlite_master WHERE type = 'index' AND sql NOT NULL AND tbl_name = ? COLLATE NOCASE"
    if column in layout_of(db, table).columns:
        for index, statement in db.rows(query, table):
            if column.lower() in (each.name for each in tokens(statement.partition("(")[2], LEXICON)):
                db.execute(f"DROP INDEX {quote(index)}")
        db.execute(f"ALTER TABLE {quote(table)} DROP COLUMN {quote(column)}")


def _digest(db: Transaction, table: str) -> str:
    digest = xxh3_64()
    for row in db.execute(f"SELECT * FROM {quote(table)}"):
        digest.update(ascii(row).encode())
    return digest.hexdigest()


def _with_type(line: str, declared: str, *, keeps_default: bool) -> str:
    """Return a column's definition with another type."""
    if not keeps_default and (span := default_span(line, LEXICON)):
        line = f"{line[: span[0]]}NULL{line[span[1] :]}"
    found = tokens(line, LEXICON)
    end = find(found, *CONSTRAINTS, "AS", start=1)
    return f"{line[: found[0].end]} {declared} {'' if end is None else line[found[end].start :]}".rstrip()


def _lower(names: Sequence[str]) -> set[str]:
    return {name.lower() for name in names}


def _drop_constraint(
    db: Transaction, table: str, columns: Sequence[str], of_table: str, of_column: str, parent: str = ""
) -> bool:
    """Take the first constraint on these columns out of a table's SQL.  It begins with one of the two words."""
    layout = layout_of(db, table)
    for place, line in enumerate(lines_of(layout.definition)):
        found = tokens(line, LEXICON)
        if (at := find(found, of_column)) is None or (parent and found[at + 1].name != parent.lower()):
            continue
        if place < len(layout.columns) and {found[0].name} == _lower(columns):
            replace_line(db, table, line, without_clause(line, found, at))
            return True
        if place >= len(layout.columns) and (start := find(found, of_table)) is not None:
            parts = listed(line, found, find(found, "(", start=start) or 0)
            if {tokens(part, LEXICON)[0].name for part in parts} == _lower(columns):
                remove_line(db, table, line)
                return True
    return False


def _unique_index(db: Transaction, table: str, columns: Sequence[str]) -> tuple[str, bool] | None:
    """Its name, and whether it belongs to a constraint."""
    query = "SELECT name, origin FROM pragma_index_list(?) WHERE \"unique\" AND NOT partial AND origin != 'pk'"
    for name, origin in db.rows(query, table):
        if _lower([each or "" for (each,) in db.rows("SELECT name FROM pragma_index_info(?)", name)]) == _lower(
            columns
        ):
            return name, origin == "u"
    return None
