"""The types of the tables that the hub creates."""

from __future__ import annotations

from dataclasses import replace

from crdtsync.hub.connectors.mysql.database import quote, table_name
from crdtsync.hub.connectors.sql import ddl
from crdtsync.hub.kit.catalogue import Column, TableDefinition

INDEX_BYTES = 3072
KEY_CHARACTERS = 255  # of a text in a key that has no size of its own, so that three fit into an index
ROW_CHARACTERS = 15_000  # in the VARCHARs of a table, whose row may take 65,535 bytes
INTEGERS = {1: "TINYINT", 2: "SMALLINT", 3: "MEDIUMINT", 4: "INT"}
DIGITS_MAX, SCALE_MAX = 65, 30
PLAIN = {"boolean": "TINYINT(1)", "date": "DATE", "uuid": "CHAR(36)", "json": "JSON"}
OF_MARIADB_ONLY = {"uuid": "CHAR(36)", "inet4": "VARCHAR(15)", "inet6": "VARCHAR(45)"}


class MySQLDialect(ddl.Dialect):
    name = "mysql"
    numbering = "AUTO_INCREMENT"
    indexes_foreign_keys = True
    defers_foreign_keys = False

    def __init__(self, *, is_mariadb: bool) -> None:
        self._is_mariadb = is_mariadb

    def quote(self, name: str) -> str:
        return quote(name)

    def table_name(self, resource: str) -> str:
        return table_name(resource)

    def set_default(self, table: TableDefinition, column: Column) -> list[str]:
        """ALTER COLUMN takes neither the present time nor a default for a long text."""
        added = self._column(replace(column, nullable=True, generated=False), table)
        return [f"ALTER TABLE {table_name(table.name)} MODIFY {added}"] if column.default else []

    def _create_table(self, table: TableDefinition) -> str:
        """With this collation, 'a', 'A' and 'a ' are three keys, as they are in other databases."""
        collation = "utf8mb4_nopad_bin" if self._is_mariadb else "utf8mb4_0900_bin"
        return f"{super()._create_table(table)} ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE={collation}"

    def _column(self, column: Column, table: TableDefinition) -> str:
        """MySQL takes a default in parentheses for an expression, which is all that a long text may have."""
        text = super()._column(replace(column, default=""), table)
        if column.nullable and column.dialect == self.name and column.declared.startswith("timestamp"):
            text += " NULL"  # or MariaDB before 10.10 stores the present time in place of a null
        if not column.default or self._is_numbered(column, table):
            return text
        if column.default == "CURRENT_TIMESTAMP":
            return f"{text} DEFAULT CURRENT_TIMESTAMP({_fraction(column)})"
        is_long = self.type_of(column, table) == "LONGTEXT"
        return f"{text} DEFAULT ({column.default})" if is_long else f"{text} DEFAULT {column.default}"

    def type_of(self, column: Column, table: TableDefinition) -> str:
        if column.dialect == self.name and column.kind not in ("text", "json"):
            return column.declared if self._is_mariadb else OF_MARIADB_ONLY.get(column.declared, column.declared)
        if column.dialect == self.name and column.declared.startswith(("enum(", "set(", "char(")):
            return column.declared
        if column.kind == "integer":
            return INTEGERS.get(column.size or 8, "BIGINT") + (" UNSIGNED" if column.unsigned else "")
        if column.kind == "float":
            return "FLOAT" if column.size == 4 else "DOUBLE"
        if column.kind == "decimal":
            digits, scale = (column.size, column.scale or 0) if column.size else (DIGITS_MAX, SCALE_MAX)
            digits, scale = digits - min(scale, 0), min(max(scale, 0), SCALE_MAX)
            return f"DECIMAL({min(max(digits, scale), DIGITS_MAX)}, {scale})"
        if column.kind in ("time", "datetime"):  # TIMESTAMP would end in 2038
            return f"{column.kind.upper()}({_fraction(column)})"
        if column.kind in PLAIN and not (column.kind == "json" and _keys_with(column, table)):
            return PLAIN[column.kind]
        return _string(column, table)


def _fraction(column: Column) -> int:
    return 6 if column.scale is None else min(column.scale, 6)


def _keys_with(column: Column, table: TableDefinition) -> list[tuple[str, ...]]:
    return [key for key in (*table.keys, *(each.columns for each in table.foreign_keys)) if column.name in key]


def _string(column: Column, table: TableDefinition) -> str:
    """Only a VARCHAR can be a key."""
    varying, long = ("VARBINARY", "LONGBLOB") if column.kind == "bytes" else ("VARCHAR", "LONGTEXT")
    size = column.size if column.kind in ("text", "bytes") else None
    if keys := _keys_with(column, table):
        room = min(_room_in(key, table) for key in keys)
        return f"{varying}({min(size or KEY_CHARACTERS, room)})"
    sizes = [each.size or 0 for each in table.columns if each.kind in ("text", "bytes")]
    is_roomy = sum(each for each in sizes if each <= ROW_CHARACTERS) <= ROW_CHARACTERS
    is_short = size is not None and size <= (ROW_CHARACTERS if is_roomy else ROW_CHARACTERS // len(sizes))
    return f"{varying}({size})" if is_short else long


def _room_in(key: tuple[str, ...], table: TableDefinition) -> int:
    """The characters that each text of a key may have.  Short ones leave theirs to the others."""
    columns = [column for column in table.columns if column.name in key]
    texts = [column for column in columns if column.kind in ("text", "bytes", "json", "other")]
    sizes = sorted(column.size or KEY_CHARACTERS for column in texts)
    room = INDEX_BYTES // 4 - 36 * (len(columns) - len(texts))  # none of those is longer than a UUID
    while len(sizes) > 1 and sizes[0] <= room // len(sizes):
        room -= sizes.pop(0)
    return room // len(sizes)
