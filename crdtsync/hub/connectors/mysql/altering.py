"""Alters and drops the tables of a copy."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from xxhash import xxh3_64_hexdigest

from crdtsync.hub.connectors.mysql import details, row_numbers
from crdtsync.hub.connectors.mysql.alterations import alter
from crdtsync.hub.connectors.mysql.database import quote, table_name, unavailable_on_error
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.references import foreign_key_lines, modify_column
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.sql import ddl
from crdtsync.hub.kit.alterations import Alterations, counting
from crdtsync.hub.kit.catalogue import Column, ForeignKey, SchemaObject, SchemaRefused, TableDefinition


class MySQLAlterations(Alterations):
    def __init__(self, schema: Schema, dialect: ddl.Dialect, describe: Callable[[Relation], TableDefinition]) -> None:
        self._db, self._tables, self._dialect, self._describe = schema.db, schema.tables, dialect, describe

    def _table(self, name: str) -> Relation:
        with unavailable_on_error():
            return self._tables.require(name)

    def _alter(self, table: str, *clauses: str) -> None:
        if clauses:
            alter(self._db, [f"ALTER TABLE {table_name(table)} {', '.join(clauses)}"])

    def rename_table(self, table: str, name: str) -> None:
        alter(self._db, [f"RENAME TABLE {table_name(table)} TO {table_name(name)}"])

    def rename_column(self, table: str, column: str, name: str) -> None:
        """MySQL renames no column that a check uses, so the same statement replaces those."""
        clauses = [f"RENAME COLUMN {quote(column)} TO {quote(name)}"]
        for line in () if self._db.server.is_mariadb else details.lines_of(self._table(table)):
            if (check := details.CONSTRAINT.match(line)) and line[check.end() :].startswith("CHECK"):
                condition = line[check.end() :].replace(quote(column), quote(name))
                clauses += [f"DROP CHECK {check[1]}", f"ADD {check[0]}{condition}"] * (condition != line[check.end() :])
        self._alter(table, *clauses)

    def widen_column(self, table: str, column: Column) -> None:
        self._modify(table, column, lambda rest: rest)

    def _modify(self, table: str, column: Column, adapt: Callable[[str], str]) -> None:
        """`adapt` changes what follows the type in the column's definition."""
        found = self._table(table)
        if (present := found.columns.get(column.name)) is None:
            return
        plain, definition = replace(column, labels=(), ignores_case=False), self._describe(found)
        columns = tuple(plain if each.name == column.name else each for each in definition.columns)
        wider = self._dialect.type_of(plain, replace(definition, columns=columns))
        line = details.column_line(found, column.name)
        rest = line.removeprefix(f"{quote(column.name)} {present.declared}")
        if rest == line:
            raise SchemaRefused("the hub cannot read its definition")
        if wider.startswith("LONG"):  # which takes a default only as an expression
            rest = re.sub(r" DEFAULT ('(?:[^']|'')*')", r" DEFAULT (\1)", rest)
        modify_column(self._db, found, column.name, wider, f"{quote(column.name)} {wider}{adapt(rest)}")

    def add_foreign_key(self, table: str, key: ForeignKey) -> None:
        adding = f"ALTER TABLE {table_name(table)} ADD {self._dialect.later_foreign_key(table, key)}"
        alter(self._db, ["SET foreign_key_checks = 0", adding])

    def drop_foreign_key(self, table: str, key: ForeignKey) -> None:
        wanted = key.columns, self._tables.name_of(key.table)
        lines = foreign_key_lines(self._table(table))
        self._alter(
            table, *(f"DROP FOREIGN KEY {name}" for name, _, each in lines if (each.columns, each.table) == wanted)
        )

    def drop_unique_key(self, table: str, columns: tuple[str, ...]) -> None:
        found = self._table(table)
        unique = (each for each in found.indexes if each.unique and each.sql != "`PRIMARY`")
        for index in (each for each in unique if set(each.columns) == set(columns)):
            self._alter(table, *_dropping_index(found, index.sql))

    def drop_rule(self, table: str, name: str) -> None:
        found = self._table(table)
        if f"CONSTRAINT {quote(name)} " in found.definition:
            self._alter(table, f"DROP CONSTRAINT {quote(name)}")
        elif f"KEY {quote(name)} " in found.definition:
            self._alter(table, *_dropping_index(found, quote(name)))

    def drop_object(self, present: SchemaObject) -> None:
        assert isinstance(present, MySQLObject)
        kind, name, table = present.id
        if kind in ("trigger", "view", "function", "procedure", "sequence"):
            alter(self._db, [f"DROP {kind.upper()} IF EXISTS {quote(name)}"])
        elif kind == "index":
            # The server drops the index that it has made for a foreign key as soon as another can serve.
            if f"KEY {quote(name)} " in (found := self._table(table)).definition:
                self._alter(table, *_dropping_index(found, quote(name)))
        elif constraint := details.CONSTRAINT.match(present.line):
            self._alter(table, f"DROP {'FOREIGN KEY' if kind == 'foreign key' else 'CONSTRAINT'} {constraint[1]}")
        else:
            super().drop_object(present)

    def rename_object(self, present: SchemaObject, wanted: SchemaObject) -> None:
        if present.id.kind != "index":
            super().rename_object(present, wanted)
        self._alter(present.id.table, f"RENAME INDEX {quote(present.id.name)} TO {quote(wanted.id.name)}")

    def count_rows(self, table: str, column: str = "") -> int:
        with unavailable_on_error():
            return int(self._db.one(counting(table_name(table), column and quote(column))))

    def digest_rows(self, table: str) -> str:
        with unavailable_on_error():
            return str(self._db.query(f"CHECKSUM TABLE {table_name(table)}")[0][1])

    def convert_column(self, table: str, column: Column) -> None:
        """The strict server refuses a value that does not fit."""
        definition = self._describe(self._table(table))
        if (present := definition.column(column.name)) is None or present.kind == column.kind:
            self.widen_column(table, column)
            return
        numbering = " AUTO_INCREMENT" if present.generated and column.kind == "integer" else ""
        self._modify(table, column, lambda _: (" NULL" if present.nullable else " NOT NULL") + numbering)
        with suppress(SchemaRefused):  # the type matters more
            alter(self._db, self._dialect.set_default(definition, column))

    def save_columns(self, table: str, columns: Sequence[str], saved_as: str) -> None:
        alter(self._db, [self._saving(table, columns, saved_as)])

    def drop_column(self, table: str, column: str) -> None:
        self._drop_column(table, column, [])

    def move_column(self, table: str, column: str, saved: Sequence[str], saved_as: str) -> None:
        """No table can be created under the lock, so the new one is filled again there."""
        self.save_columns(table, saved, saved_as)
        source, target, names = table_name(table), table_name(saved_as), ", ".join(map(quote, saved))
        filling = [f"TRUNCATE {target}", f"INSERT INTO {target} ({names}) SELECT {names} FROM {source}"]
        self._drop_column(table, column, [f"LOCK TABLES {source} WRITE, {target} WRITE", *filling])

    def _drop_column(self, table: str, column: str, first: list[str]) -> None:
        """An index of several columns would stay without this one, and a unique one would get stricter."""
        if column in (found := self._table(table)).columns:
            keys = [f"DROP FOREIGN KEY {name}" for name, _, key in foreign_key_lines(found) if column in key.columns]
            indexes = [each.sql for each in found.indexes if column in each.columns and each.unique]
            self._alter(table, *keys)
            clauses = [*(f"DROP INDEX {name}" for name in indexes), f"DROP COLUMN {quote(column)}"]
            alter(self._db, [*first, f"ALTER TABLE {table_name(table)} {', '.join(clauses)}"])

    def drop_table(self, table: str, saved_as: str = "", unless_digest: str = "") -> None:
        """No lock lasts from one of these statements to the next, so the table first leaves its name."""
        if saved_as:
            schema, dot, _ = table.rpartition(".")
            former, table = table, f"{schema}{dot}crdtsync_ending_{xxh3_64_hexdigest(saved_as.encode())}"
            if self._exists(former) and not self._exists(table):
                self.rename_table(former, table)
            if self._exists(table) and self.digest_rows(table) != unless_digest:
                alter(self._db, [self._saving(table, list(self._table(table).columns), saved_as)])
        alter(self._db, [f"DROP TABLE IF EXISTS {table_name(table)}"])

    def _exists(self, table: str) -> bool:
        with unavailable_on_error():
            return self._tables.get(table) is not None

    def _saving(self, table: str, columns: Sequence[str], saved_as: str) -> str:
        found, lines = self._table(table), [row_numbers.VISIBLE_KEY] if row_numbers.are_wanted(self._db) else []
        # MariaDB would make plain text of them.
        lines += [
            f"{quote(name)} JSON" for name, each in found.columns.items() if each.type == "json" and name in columns
        ]
        declared, rows = (
            f"({', '.join(lines)})" if lines else "",
            f"SELECT {found.quoted(columns)} FROM {table_name(table)}",
        )
        return f"CREATE TABLE IF NOT EXISTS {table_name(saved_as)} {declared} AS {rows}"


def _dropping_index(table: Relation, name: str) -> Iterator[str]:
    """A foreign key needs an index that begins with its columns."""
    yield f"DROP INDEX {name}"
    others = [tuple(index.columns) for index in table.indexes if index.sql != name]
    for columns in dict.fromkeys(key.columns for key in table.references):
        if not any(each[: len(columns)] == columns for each in others):
            yield f"ADD INDEX ({table.quoted(columns)})"
