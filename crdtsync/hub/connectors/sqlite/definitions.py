"""Changes a table in the ways for which SQLite has no statement.  Its manual describes editing the SQL instead."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from crdtsync.hub.connectors.sql.definitions import nullable
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.details import lines_of
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import layout_of


@contextmanager
def editing_schema(db: Transaction) -> Iterator[None]:
    """Within it, `sqlite_master` can be written.  SQLite reads it again at the end of the outermost one."""
    if db.one("PRAGMA writable_schema"):
        yield
        return
    version = db.one("PRAGMA schema_version")
    db.execute("PRAGMA writable_schema = ON")
    try:
        yield
        db.execute(f"PRAGMA schema_version = {version + 1}")
    finally:
        db.execute("PRAGMA writable_schema = RESET")


def edit_definition(db: Transaction, table: str, old: str, new: str) -> None:
    """It does nothing unless `old` occurs just once.  The change must leave the stored rows valid."""
    if (entry := db.entry(table)) is not None and entry.definition.count(old) == 1:
        with editing_schema(db):
            update = "UPDATE sqlite_master SET sql = ? WHERE type = 'table' AND name = ?"
            db.execute(update, (entry.definition.replace(old, new), entry.name))
        layout_of(db, table)  # raises before the commit if SQLite cannot read the result


def column_line(db: Transaction, table: str, column: str) -> str:
    """The definition of a column in its table's SQL."""
    layout = layout_of(db, table)
    return lines_of(layout.definition)[list(layout.columns).index(column)]


def replace_line(db: Transaction, table: str, old: str, new: str) -> None:
    """`old` is the definition of a column or a constraint."""
    whole = layout_of(db, table).definition
    place = whole.index("(")
    for line in lines_of(whole):
        place = whole.index(line, place)
        if line == old:
            edit_definition(db, table, whole, whole[:place] + new + whole[place + len(old) :])
            return
        place += len(line)


def remove_line(db: Transaction, table: str, constraint: str) -> None:
    whole = layout_of(db, table).definition
    end = whole.index("(")
    for line in lines_of(whole):
        start = whole.index(line, end)
        if line == constraint:
            edit_definition(db, table, whole, whole[:end] + whole[start + len(line) :])
            return
        end = start + len(line)


def drop_not_null(db: Transaction, table: str, column: str) -> None:
    line = column_line(db, table, column)
    if (optional := nullable(line, LEXICON)) != line:
        replace_line(db, table, line, optional)


def add_line(db: Transaction, table: str, constraint: str) -> None:
    last = lines_of(layout_of(db, table).definition)[-1]
    replace_line(db, table, last, f"{last},\n    {constraint}")
