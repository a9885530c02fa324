"""Reads a flow's `create_table`, in which each column is declared in words that all databases share.

create_table = { id = "serial", sku = "text(100) not null unique", price = "decimal(18, 3) default 0" }
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from crdtsync.hub.config.ids import column_of, holds_rows, is_database
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.spec import Flow, HubConfig

TYPES = {
    "serial": Column("", "integer", size=8, nullable=False, generated=True),
    "integer": Column("", "integer", size=8),
    "decimal": Column("", "decimal"),
    "float": Column("", "float", size=8),
    "boolean": Column("", "boolean"),
    "text": Column("", "text"),
    "date": Column("", "date"),
    "datetime": Column("", "datetime", has_zone=True),
    "json": Column("", "json"),
}
DECLARATION = re.compile(
    r"(?P<type>serial|integer|float|boolean|datetime|date|json|text(?:\((?P<length>[1-9]\d*)\))?"
    r"|decimal\((?P<digits>[1-9]\d*), ?(?P<scale>\d+)\))"
    r"(?P<required> not null)?(?P<unique> unique)?(?: default (?P<default>-?\d+(?:\.\d+)?|true|false|'[\w -]*'))?"
)
TYPE_NAMES = "The types are serial, integer, decimal(18, 3), float, text, text(100), boolean, date, datetime and json."
FORM = f"Write a type, and then any of `not null`, `unique` and `default VALUE`, in this order. {TYPE_NAMES}"


def declared_table(flow: Flow) -> TableDefinition:
    """Return the table that a valid flow declares, without its foreign keys.

    The primary key is the flow's `key`, or else a document's id.
    """
    key = tuple(map(column_of, flow.row_paths))
    parts = {name: match for name, text in flow.create_table.items() if (match := DECLARATION.fullmatch(text))}
    unique = tuple((name,) for name, match in parts.items() if match["unique"] and (name,) != key)
    return TableDefinition(flow.resource, tuple(_column(*each) for each in parts.items()), key, unique)


def _column(name: str, parts: re.Match[str]) -> Column:
    column = TYPES[parts["type"].partition("(")[0]]
    size, default = parts["length"] or parts["digits"], parts["default"] or ""
    return replace(
        column,
        name=name,
        size=int(size) if size else column.size,
        scale=int(parts["scale"]) if parts["scale"] else None,
        nullable=column.nullable and not parts["required"],
        default=default.upper() if default in ("true", "false") else default,
    )


def mistakes(config: HubConfig, flow: Flow) -> Iterator[str]:
    if not flow.create_table:
        return
    has_movements = is_database(config, flow.system) and flow.movements is not None
    if not (holds_rows(config, flow) or has_movements) or flow.table_like:
        yield "`create_table` is for records or movements in PostgreSQL, MySQL or SQLite, without `table_like`."
        return
    for name, text in flow.create_table.items():
        if not DECLARATION.fullmatch(text):
            yield f"Cannot create the column `{name}` as {text!r}. {FORM}"
    for path in flow.row_paths:
        if column_of(path) not in flow.create_table:
            yield f"The flow's key `{path}` is no column of `create_table`. Add it."
