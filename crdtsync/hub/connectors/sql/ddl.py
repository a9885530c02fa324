"""The statements that create tables and add columns, for every SQL database.  A `Dialect` has what differs."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import ClassVar

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Column, ColumnKind, ForeignKey, TableDefinition

NAME_STEM_BYTES = 48  # with a digest, it fits the 63 bytes of a name in PostgreSQL
NUMBER = re.compile(r"'?(-?\d{1,15}(?:\.\d{1,15})?)'?")
TEXT = re.compile(r"'(?:[^'\\%]|'')*'")  # MySQL reads a backslash as an escape, and drivers a % as a parameter
NOW = re.compile(r"(?:current_timestamp|localtimestamp|now)(?:\(\d?\))?|datetime\('now'\)", re.IGNORECASE)
BOOLEANS = {"true": "TRUE", "1": "TRUE", "false": "FALSE", "0": "FALSE"}


def portable_default(kind: ColumnKind, expression: str | None) -> str:
    """A column's default in a form that all databases take, or an empty string."""
    text = (expression or "").strip()
    if kind in ("integer", "float", "decimal") and (number := NUMBER.fullmatch(text)):
        return "" if kind == "integer" and "." in number[1] else number[1]
    if kind == "boolean":
        return BOOLEANS.get(text.strip("'").lower(), "")
    if kind == "text" and TEXT.fullmatch(text):
        return text
    return "CURRENT_TIMESTAMP" if kind == "datetime" and NOW.fullmatch(text) else ""


class Dialect(ABC):
    name: ClassVar[str]  # the `type` of the system, as in `Column.dialect`
    numbering: ClassVar[str]  # follows the type of a generated key
    numbering_is_primary_key: ClassVar[bool] = False  # `numbering` says PRIMARY KEY itself
    refers_ahead: ClassVar[bool] = True  # CREATE TABLE may refer to a table that does not exist yet
    indexes_foreign_keys: ClassVar[bool] = False  # by itself
    defers_foreign_keys: ClassVar[bool] = True  # it has DEFERRABLE
    actions: ClassVar[tuple[str, ...]] = ("RESTRICT", "CASCADE", "SET NULL")  # any other becomes NO ACTION
    table_options = ""  # follows the columns
    quote = staticmethod(sql.quote)
    table_name = staticmethod(sql.quote)  # a resource in SQL

    @abstractmethod
    def type_of(self, column: Column, table: TableDefinition) -> str:
        """The type that holds all values of a column of any database.  `table` tells which keys the column is in."""

    def create_tables(self, tables: Sequence[TableDefinition]) -> list[str]:
        statements = [self._create_table(table) for table in tables]
        for table in tables:
            if not self.refers_ahead:
                name = self.table_name(table.name)
                statements += [f"ALTER TABLE {name} ADD {key}" for key in self._foreign_keys(table)]
            if not self.indexes_foreign_keys:
                statements += self._foreign_key_indexes(table)
        return statements

    def add_column(self, table: TableDefinition, column: Column) -> str:
        """Without its default, which the existing rows would seem to have been given by an edit."""
        added = replace(column, nullable=True, generated=False, default="")
        return f"ALTER TABLE {self.table_name(table.name)} ADD COLUMN {self._column(added, table)}"

    def set_default(self, table: TableDefinition, column: Column) -> list[str]:
        """For new rows.  A program that does not know an added column must not make rows that the source refuses."""
        statement = f"ALTER TABLE {self.table_name(table.name)} ALTER COLUMN {self.quote(column.name)} SET DEFAULT"
        return [f"{statement} ({column.default})"] if column.default else []

    def _create_table(self, table: TableDefinition) -> str:
        parts = [self._column(column, table) for column in table.columns]
        is_numbered = any(self._is_numbered(column, table) for column in table.columns)
        if table.primary_key and not (is_numbered and self.numbering_is_primary_key):
            parts.append(f"PRIMARY KEY ({self._names(table.primary_key)})")
        parts += [f"UNIQUE ({self._names(key)})" for key in table.unique_keys]
        if self.refers_ahead:
            parts += self._foreign_keys(table)
        body = ",\n    ".join(parts)
        return f"CREATE TABLE {self.table_name(table.name)} (\n    {body}\n) {self.table_options}".rstrip()

    def _is_numbered(self, column: Column, table: TableDefinition) -> bool:
        """Only PostgreSQL could number a column that is not the whole key."""
        return column.generated and column.kind == "integer" and table.primary_key == (column.name,)

    def _column(self, column: Column, table: TableDefinition) -> str:
        words = [self.quote(column.name), self.type_of(column, table)]
        if not column.nullable or column.name in table.primary_key:
            words.append("NOT NULL")
        if self._is_numbered(column, table):
            words.append(self.numbering)
        elif column.default:
            words.append(f"DEFAULT ({column.default})")
        return " ".join(filter(None, words))

    def _foreign_keys(self, table: TableDefinition) -> list[str]:
        """The names that MySQL would give them can be too long for it."""
        names = (_name_for(table.name, (*key.columns, f"fk{number}")) for number, key in enumerate(table.foreign_keys))
        pairs = zip(names, table.foreign_keys, strict=True)
        return [f"CONSTRAINT {self.quote(name)} {self._foreign_key(key)}" for name, key in pairs]

    def _foreign_key(self, key: ForeignKey) -> str:
        text = f"FOREIGN KEY ({self._names(key.columns)}) "
        text += f"REFERENCES {self.table_name(key.table)} ({self._names(key.referenced)})"
        for event, action in (("DELETE", key.on_delete), ("UPDATE", key.on_update)):
            if action in self.actions:
                text += f" ON {event} {action}"
        return f"{text} DEFERRABLE INITIALLY DEFERRED" if key.deferrable and self.defers_foreign_keys else text

    def _foreign_key_indexes(self, table: TableDefinition) -> Iterator[str]:
        """Without them, each deletion of a parent would read the whole table."""
        for columns in dict.fromkeys(key.columns for key in table.foreign_keys):
            if not any(key[: len(columns)] == columns for key in table.keys):
                name = self.quote(_name_for(table.name, columns))
                yield f"CREATE INDEX {name} ON {self.table_name(table.name)} ({self._names(columns)})"

    def _names(self, names: Iterable[str]) -> str:
        return ", ".join(map(self.quote, names))


def _name_for(table: str, columns: Sequence[str]) -> str:
    stem = "_".join([table.rpartition(".")[2], *columns]).encode()[:NAME_STEM_BYTES].decode(errors="ignore")
    return f"{stem}_{sha256(repr((table, tuple(columns))).encode()).hexdigest()[:8]}"
