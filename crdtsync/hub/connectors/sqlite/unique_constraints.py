"""Builds and drops the indexes behind a table's UNIQUE constraints, for an edit of the table's SQL.

Such an index is stored like any other, but has no SQL, and its name has the place of its constraint in the table's.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite.database import Entry, Transaction

NEW_INDEX, DROPPED_INDEX = "crdtsync_new_index", "crdtsync_dropped_index"


class IndexEdit(NamedTuple):
    """It gives a row of `sqlite_master` another name and SQL.  An index that gets SQL has to be dropped afterwards."""

    name: str
    sql: str | None
    row: int | None  # None for the primary key of a table WITHOUT ROWID


def prepare_indexes(db: Transaction, table: Entry, definition: str) -> Iterator[IndexEdit]:
    """Build the indexes that a table needs under a new definition, and yield the edits that go with that."""
    with closing(sqlite3.connect(":memory:")) as scratch:
        scratch.execute(definition)
        wanted = _indexes(Transaction(scratch, ""), table.name)
    present, in_sql = _indexes(db, table.name), quote(table.name)
    for number, columns in enumerate(wanted | present):
        name = present.get(columns, f"{NEW_INDEX}_{number}")
        if columns not in present:
            db.execute(f"CREATE UNIQUE INDEX {name} ON {in_sql} ({columns})")
        row = db.one("SELECT rowid FROM sqlite_master WHERE name = ?", name)
        if columns not in wanted:
            ordinary = f"{DROPPED_INDEX}_{number}"
            yield IndexEdit(ordinary, f"CREATE INDEX {ordinary} ON {in_sql} ({columns})", row)
        elif name != wanted[columns]:
            yield IndexEdit(wanted[columns], None, row)


def _indexes(db: Transaction, table: str) -> dict[str, str]:
    """Return the names of those that belong to constraints, by their columns in SQL."""
    found = {}
    for (index,) in db.rows("SELECT name FROM pragma_index_list(?) WHERE origin != 'c'", table):
        parts = db.rows('SELECT name, upper(coll), "desc" FROM pragma_index_xinfo(?) WHERE key ORDER BY seqno', index)
        found[", ".join(f"{quote(name)} COLLATE {quote(by)}{' DESC' * down}" for name, by, down in parts)] = index
    return found
