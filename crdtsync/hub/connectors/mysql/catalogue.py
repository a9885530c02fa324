"""Describes the tables of a database in the terms of `crdtsync.hub.kit.catalogue`, and creates tables."""

from __future__ import annotations

import re
from collections.abc import Sequence

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import values
from crdtsync.hub.connectors.mysql.database import quote, table_name, unavailable_on_error
from crdtsync.hub.connectors.mysql.dialect import MySQLDialect
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Column as TableColumn
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.sql import ddl
from crdtsync.hub.kit.catalogue import OWN_PREFIXES, Column, ColumnKind, ForeignKey, TableDefinition

KINDS: dict[str, ColumnKind] = {
    **dict.fromkeys(values.WHOLE_NUMBERS, "integer"),
    **dict.fromkeys(("float", "double"), "float"),
    **dict.fromkeys(("datetime", "timestamp"), "datetime"),
    **dict.fromkeys(("inet4", "inet6"), "other"),
    "decimal": "decimal",
    "date": "date",
    "time": "time",
    "uuid": "uuid",
    "json": "json",
}
BYTES = {**values.INTEGERS, "year": 2, "bit": 8, "float": 4, "double": 8}
SIZED = ("char", "varchar", "binary", "varbinary")
UNSUPPORTED = {"VIEW": "it is a view", "SEQUENCE": "it is a sequence", "SYSTEM VERSIONED": "it is system-versioned"}


class MySQLCatalogue:
    def __init__(self, schema: Schema) -> None:
        self._db, self._tables = schema.db, schema.tables

    @property
    def _dialect(self) -> MySQLDialect:
        return MySQLDialect(is_mariadb=self._db.server.is_mariadb)

    def tables(self) -> list[TableDefinition]:
        """Those in the URL's database."""
        with unavailable_on_error():
            home, names = self._db.address.database, sorted(name for (name,) in self._db.query("SHOW TABLES"))
            found = [self.table(f"{home}.{name}") for name in names if not name.startswith(OWN_PREFIXES)]
        return [table for table in found if table is not None]

    def table(self, name: str) -> TableDefinition | None:
        with unavailable_on_error():
            table = self._tables.get(name)
            return None if table is None else self._definition(table)

    def fitted(self, table: TableDefinition) -> TableDefinition:
        return table

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        """Each statement commits, so each makes a complete table.  Without the checks, it may refer to a later one."""
        with unavailable_on_error():
            missing = [table for table in tables if self._tables.get(table.name) is None]
            for database in {table.name.partition(".")[0] for table in missing if "." in table.name}:
                if (database,) not in self._db.query("SHOW DATABASES"):
                    self._db.run([f"CREATE DATABASE IF NOT EXISTS {quote(database)}"])
            try:
                self._db.run(["SET foreign_key_checks = 0", *self._dialect.create_tables(missing)])
            finally:
                self._db.run(["SET foreign_key_checks = 1"])

    def add_column(self, table: str, column: Column) -> None:
        with unavailable_on_error():
            found = self._tables.get(table)
            if found is not None and column.name.lower() not in map(str.lower, found.columns):
                dialect, definition = self._dialect, self._definition(found)
                self._db.run([dialect.add_column(definition, column), *dialect.set_default(definition, column)])

    def allow_null(self, table: str, column: str) -> None:
        """MODIFY needs the whole definition of the column, which is a line of the table's."""
        with unavailable_on_error():
            found = self._tables.get(table)
            if found is None or column not in found.columns or found.columns[column].nullable:
                return
            line = re.search(rf"^  ({re.escape(quote(column))} .*?) NOT NULL(.*?),?$", found.definition, re.MULTILINE)
            if line is not None:
                self._db.run([f"ALTER TABLE {table_name(table)} MODIFY {line[1]} NULL{line[2]}"])

    def _definition(self, table: Relation) -> TableDefinition:
        if table.kind in ("VIEW", "SEQUENCE"):
            return TableDefinition(table.label, (), unsupported=UNSUPPORTED[table.kind])
        primary = next((tuple(index.columns) for index in table.indexes if index.sql == "`PRIMARY`"), ())
        unique = [tuple(index.columns) for index in table.indexes if index.unique]
        foreign_keys = [
            ForeignKey(key.columns, self._tables.resource_of(key.table), key.referenced, key.on_delete, key.on_update)
            for key in table.references
        ]
        engine = "" if table.has_transactions else f"it uses {table.engine}, which has no transactions"
        return TableDefinition(
            table.label,
            tuple(map(self._column, table.columns.values())),
            primary,
            tuple(key for key in dict.fromkeys(unique) if key != primary),
            tuple(foreign_keys),
            UNSUPPORTED.get(table.kind, engine),
        )

    def _column(self, column: TableColumn) -> Column:
        kind = "boolean" if column.is_boolean else KINDS.get(column.type, "text" if column.charset else "bytes")
        size = column.length if column.type in SIZED else column.precision if kind == "decimal" else None
        default = column.default
        if default is not None and kind == "text" and not self._db.server.is_mariadb:
            default = "" if "DEFAULT_GENERATED" in column.extra else sql.literal(default)
        return Column(
            column.name,
            kind,
            column.declared,
            BYTES.get(column.type, size) if kind != "boolean" else None,
            column.scale if kind in ("decimal", "time", "datetime") else None,
            unsigned=kind == "integer" and ("unsigned" in column.declared or column.type == "bit"),
            has_zone=column.type == "timestamp",
            nullable=column.nullable,
            generated=column.is_numbered,
            computed=column.generated,
            default=ddl.portable_default(kind, default),
            dialect=MySQLDialect.name,
        )
