"""Changes a table in the ways for which SQLite has no statement.  Its manual describes editing the SQL instead."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.definitions import nullable
from crdtsync.hub.connectors.sql.tokens import Token, find, tokens
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.details import lines_of
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import layout_of
from crdtsync.hub.connectors.sqlite.unique_constraints import prepare_indexes
from crdtsync.hub.kit.catalogue import SchemaRefused

# The words that begin a constraint in a column's definition.
CONSTRAINTS = (
    "CONSTRAINT",
    "PRIMARY",
    "NOT",
    "NULL",
    "UNIQUE",
    "CHECK",
    "DEFAULT",
    "COLLATE",
    "REFERENCES",
    "GENERATED",
)


@contextmanager
def editing_schema(db: Transaction) -> Iterator[None]:
    """Within it, `sqlite_master` can be written.  SQLite reads it again at the end."""
    version = db.one("PRAGMA schema_version")
    db.execute("PRAGMA writable_schema = ON")
    try:
        yield
        db.execute(f"PRAGMA schema_version = {version + 1}")
    finally:
        db.execute("PRAGMA writable_schema = RESET")


def edit_definition(db: Transaction, table: str, old: str, new: str) -> None:
    """It does nothing unless `old` occurs just once.  The change must leave the stored rows valid."""
    if (entry := db.entry(table)) is None or entry.definition.count(old) != 1:
        return
    definition = entry.definition.replace(old, new)
    has_other_keys = _unique_lines(definition) != _unique_lines(entry.definition)
    indexes = list(prepare_indexes(db, entry, definition)) if has_other_keys else []
    with editing_schema(db):
        db.execute("UPDATE sqlite_master SET sql = ? WHERE type = 'table' AND name = ?", (definition, entry.name))
        for index in indexes:
            db.execute("UPDATE sqlite_master SET name = ?, sql = ? WHERE rowid = ?", index)
    layout_of(db, table)  # raises before the commit if SQLite cannot read the result
    for index in (each for each in indexes if each.sql):
        db.execute(f"DROP INDEX {index.name}")
    if indexes and (finding := db.one(f"PRAGMA integrity_check({quote(table)})")) != "ok":
        raise SchemaRefused(f"a row does not keep to it ({finding})", is_passing=True)


def _unique_lines(definition: str) -> list[str]:
    return [line for line in lines_of(definition) if find(tokens(line, LEXICON), "UNIQUE") is not None]


def without_clause(line: str, found: Sequence[Token], at: int) -> str:
    """A column's definition without the constraint that begins at this place of its tokens."""
    start = at - 2 if at > 2 and found[at - 2].word == "CONSTRAINT" else at
    end = find(found, *CONSTRAINTS, start=at + 1)
    while end is not None and (found[end - 1].word == "SET" or line[found[end].end :].split()[:1] == ["DEFERRABLE"]):
        end = find(found, *CONSTRAINTS, start=end + 1)
    return line[: found[start - 1].end] + ("" if end is None else f" {line[found[end].start :]}")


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
