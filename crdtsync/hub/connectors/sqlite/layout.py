"""What the catalogue says about a table."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.database import Transaction

Collations = dict[str, str]  # the columns of an index in their order, each with its collation


class NoTable(Unavailable):
    """A flow's resource is not an ordinary table."""


@dataclass
class Layout:
    name: str  # as the flow spells it
    definition: str  # its CREATE TABLE
    columns: list[str]
    kinds: dict[str, str]  # of the columns that are decoded
    address: list[str]  # the row id, or the primary key of a table that has none
    generated: set[str]
    unique: list[Collations]  # the primary key and unique indexes, except partial ones and those on expressions

    def writable(self, data: dict[str, Any]) -> dict[str, Any]:
        """The values of a record as SQLite takes them."""
        names = (name for name in data if name not in self.generated)
        return {name: values.storable(data[name], self.kinds.get(name)) for name in names}

    def index_within(self, keys: Collection[str]) -> Collations | None:
        """An index that makes these columns unique."""
        return next((index for index in self.unique if index.keys() <= set(keys)), None)


def layout_of(db: Transaction, table: str) -> Layout:
    """Raises NoTable."""
    definition = _definition(db, table)
    columns = db.rows("SELECT name, upper(type), pk, hidden FROM pragma_table_xinfo(?)", table)
    primary = [name for name, _, rank, _ in sorted(columns, key=lambda column: column[2]) if rank]
    try:
        db.execute(f"SELECT _rowid_ FROM {quote(table)} LIMIT 0")
        address = ["_rowid_"]
    except sqlite3.OperationalError:
        address = primary
    return Layout(
        table,
        definition,
        columns=[name for name, *_ in columns],
        kinds={name: values.KINDS[declared] for name, declared, *_ in columns if declared in values.KINDS},
        address=address,
        generated={name for name, _, _, hidden in columns if hidden},
        unique=_unique_indexes(db, table, primary),
    )


def _definition(db: Transaction, table: str) -> str:
    query = "SELECT type, rootpage, sql FROM sqlite_master WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
    for kind, first_page, definition in db.rows(query, table):
        if first_page:
            return str(definition)
        what = "view" if kind == "view" else "virtual table"
        raise NoTable(
            f"{table!r} in {db.file_name} is a {what}, which the hub can neither follow nor write. "
            "Set `resource` to a table that holds its rows."
        )
    raise NoTable(f"{db.file_name} has no table {table!r}. Create it, or correct `resource`.")


def _unique_indexes(db: Transaction, table: str, primary: list[str]) -> list[Collations]:
    indexes = db.rows('SELECT name, origin FROM pragma_index_list(?) WHERE "unique" AND NOT partial ORDER BY 1', table)
    found: list[Collations] = []
    if primary and all(origin != "pk" for _, origin in indexes):  # it is the row id
        found.append({primary[0]: "BINARY"})
    for name, _ in indexes:
        columns = db.rows("SELECT name, upper(coll) FROM pragma_index_xinfo(?) WHERE key ORDER BY seqno", name)
        if all(column is not None for column, _ in columns):
            found.append({column[0]: column[1] for column in columns})
    return found
