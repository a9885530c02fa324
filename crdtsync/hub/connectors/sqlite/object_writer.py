"""Creates the objects of another file, and follows their changes.  After a refusal, the caller has to roll back."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.definitions import empty, nullable
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sqlite import guards
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.definitions import add_line, column_line, replace_line, without_clause
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import ROW_ID, Layout, foreign_keys_of, layout_of
from crdtsync.hub.connectors.sqlite.objects import SQLiteObject
from crdtsync.hub.kit.catalogue import NOT_NULL, SchemaObject, SchemaRefused

# The first that occurs in a declared type says how values are stored.
AFFINITIES = ("INT", "CHAR|CLOB|TEXT", "BLOB|^$", "REAL|FLOA|DOUB", "")
INDEXING = ("PRIMARY", "AUTOINCREMENT")
NEEDS_REBUILDING = "SQLite would have to build the table again"


def create(db: Transaction, wanted: SchemaObject) -> None:
    assert isinstance(wanted, SQLiteObject)
    with refusals():
        if wanted.line:
            _add_part(db, wanted)
        elif wanted.id.kind == "trigger" and wanted.id.table:
            db.execute(guards.CREATE_TABLE)
            db.execute(guards.guarded(wanted.statements[0]))
            _compile_writes(db, wanted.id.table)
        else:
            for statement in wanted.statements:
                db.execute(statement)


def update(db: Transaction, wanted: SchemaObject, present: SchemaObject) -> None:
    assert isinstance(wanted, SQLiteObject) and isinstance(present, SQLiteObject)
    id = wanted.id
    with refusals():
        if id.kind == "column":
            is_optional = present.line == present.definition
            _change_column(db, id.table, id.name, wanted.definition if is_optional else wanted.line)
        elif id.kind == "constraint" and _structure(wanted.line) == _structure(present.line) == []:
            replace_line(db, id.table, present.line, wanted.line)
            _check_rows(db, id.table)
        elif id.kind in ("index", "trigger", "view", "user version"):
            _replace(db, wanted)
        else:
            raise SchemaRefused(NEEDS_REBUILDING)


def _replace(db: Transaction, wanted: SQLiteObject) -> None:
    """A view takes its triggers with it."""
    query = "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
    triggers = db.rows(query, wanted.id.name) if wanted.id.kind == "view" else []
    if wanted.id.name:
        db.execute(f"DROP {wanted.id.kind.upper()} {quote(wanted.id.name)}")
    create(db, wanted)
    for (statement,) in triggers:
        db.execute(statement)


def _add_part(db: Transaction, wanted: SQLiteObject) -> None:
    kind, name, table = wanted.id
    if kind == "column":
        _add_column(db, table, name, wanted.line)
    elif kind == NOT_NULL:
        _change_column(db, table, name, wanted.line)
    elif kind == "foreign key":  # which may have come with its column
        if not any(name == f"({', '.join(key.columns)}) to {key.table}" for key in foreign_keys_of(db, table)):
            add_line(db, table, wanted.line)
    elif _structure(wanted.line):
        raise SchemaRefused(NEEDS_REBUILDING)
    else:
        add_line(db, table, wanted.line)
        _check_rows(db, table)


def _add_column(db: Transaction, table: str, name: str, line: str) -> None:
    first, optional = empty(line, LEXICON), nullable(line, LEXICON)
    if (unique := find(found := tokens(first, LEXICON), "UNIQUE")) is not None:  # which ADD COLUMN refuses
        first = without_clause(first, found, unique)
    db.execute(f"ALTER TABLE {quote(table)} ADD COLUMN {first}")
    if first != optional:
        store_values(db, table, name)
        replace_line(db, table, first, optional)


def _change_column(db: Transaction, table: str, name: str, line: str) -> None:
    layout, old = layout_of(db, table), column_line(db, table, name)
    if _structure(old) != _structure(line):
        raise SchemaRefused(NEEDS_REBUILDING)
    if not layout.columns[name].generated and empty(old, LEXICON) + empty(line, LEXICON) != old + line:
        store_values(db, table, name)
    replace_line(db, table, old, line)
    changed = layout_of(db, table)
    is_stored_alike = _affinity(layout.columns[name].declared) == _affinity(changed.columns[name].declared)
    if not is_stored_alike or _is_keyed_by_row_id(changed) != _is_keyed_by_row_id(layout):
        raise SchemaRefused(NEEDS_REBUILDING)
    _check_rows(db, table)


def _is_keyed_by_row_id(layout: Layout) -> bool:
    return any(index.sql == ROW_ID for index in layout.indexes)


def store_values(db: Transaction, table: str, column: str) -> None:
    """A row from before a column was added shows whatever default the column has."""
    with guards.announced(db):
        db.execute(f"UPDATE {quote(table)} SET {quote(column)} = {quote(column)}")


def _structure(line: str) -> list[str]:
    """What the stored rows and indexes depend on, beside the affinity."""
    found = tokens(line, LEXICON)
    parts = [word for word in INDEXING if find(found, word) is not None]
    if (place := find(found, "COLLATE")) is not None:
        parts.append(found[place + 1].name)
    if (place := find(found, "AS")) is not None:
        parts.append(line[found[place].start :])
    return parts


def _affinity(declared: str) -> str:
    return next(pattern for pattern in AFFINITIES if re.search(pattern, declared.upper()))


def _check_rows(db: Transaction, table: str) -> None:
    """An edit of the table's SQL checks nothing by itself."""
    if (finding := db.one(f"PRAGMA quick_check({quote(table)})")) != "ok":
        raise SchemaRefused(f"a row does not keep to it ({finding})", is_passing=True)


def _compile_writes(db: Transaction, table: str) -> None:
    """A trigger that calls a function of the application's would fail each of the hub's writes, even with its guard."""
    columns = [quote(name) for name, column in layout_of(db, table).columns.items() if not column.generated]
    update = f"UPDATE {quote(table)} SET {', '.join(f'{name} = {name}' for name in columns)}"
    for statement in (f"INSERT INTO {quote(table)} DEFAULT VALUES", update, f"DELETE FROM {quote(table)}"):
        try:
            db.rows(f"EXPLAIN {statement}")
        except sqlite3.OperationalError as error:
            if "no such function" in str(error):  # a table that it misses may be created next
                raise


@contextmanager
def refusals() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code not in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT):
            raise
        raise SchemaRefused(str(error), is_passing=code == sqlite3.SQLITE_CONSTRAINT) from None
