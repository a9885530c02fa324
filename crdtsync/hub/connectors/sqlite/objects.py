"""The objects of a file's schema, for an exact copy in another.  Each has the SQL that the file keeps of it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.connectors.sql.definitions import mentioned, nullable
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sqlite import guards
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.details import lines_of
from crdtsync.hub.connectors.sqlite.guards import LEXICON
from crdtsync.hub.connectors.sqlite.layout import foreign_keys_of, layout_of
from crdtsync.hub.kit.catalogue import NOT_NULL, OWN_PREFIXES, ForeignKey, ObjectId, SchemaObject

ENTRIES = "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid"


@dataclass(frozen=True, slots=True)
class SQLiteObject(SchemaObject):
    """A part of a table has no statements, but a `line` of the table's SQL."""

    line: str = ""


def version(db: Transaction) -> str:
    return f"{db.one('PRAGMA schema_version')}/{db.one('PRAGMA user_version')}"


def read_objects(db: Transaction, internal: set[str]) -> Iterator[SQLiteObject]:
    """`internal` has the tables that hold the data of virtual ones."""
    entries = [row for row in db.rows(ENTRIES) if not row[1].startswith(("sqlite_", *OWN_PREFIXES))]
    sources = {}
    for kind, name, _, _ in entries:
        if kind in ("table", "view") and name not in internal and (entry := db.entry(name)):
            sources[name.lower()] = ObjectId.of_table(name) if entry.kind == "table" else ObjectId(entry.kind, name)
    for kind, name, table, definition in entries:
        if (whole := sources.get(table.lower())) is None:
            continue
        if kind == "table" and whole.table:
            yield from _table(db, name)
        elif kind == "index":
            yield _index(db, name, whole, definition)
        else:
            yield _program(
                whole if kind != "trigger" else ObjectId(kind, name, whole.table), whole, definition, sources
            )
    if number := db.one("PRAGMA user_version"):  # by which applications count their migrations
        statement = f"PRAGMA user_version = {number:d}"
        yield SQLiteObject(ObjectId("user version", ""), (statement,), definition=statement)


def _table(db: Transaction, name: str) -> Iterator[SQLiteObject]:
    layout, whole = layout_of(db, name), ObjectId.of_table(name)
    lines = lines_of(layout.definition)
    yield SQLiteObject(whole, (layout.definition,))
    for column, line in zip(layout.columns, lines, strict=False):
        id, optional = ObjectId("column", column, name), nullable(line, LEXICON)
        yield SQLiteObject(id, (), (whole,), whole, definition=optional, line=line)
        if optional != line:
            yield SQLiteObject(ObjectId(NOT_NULL, column, name), (), (id,), whole, waits=True, line=line)
    columns = tuple(ObjectId("column", column, name) for column in layout.columns)
    for line in lines[len(columns) :]:
        found = tokens(line, LEXICON)
        if find(found, "CHECK", "UNIQUE") is not None:
            label = found[1].name if found[0].word == "CONSTRAINT" else " ".join(line.split())
            needs = (whole, *(id for id in columns if any(token.name == id.name.lower() for token in found)))
            yield SQLiteObject(ObjectId("constraint", label, name), (), needs, whole, definition=line, line=line)
    for key in foreign_keys_of(db, name):
        id = ObjectId("foreign key", f"({', '.join(key.columns)}) to {key.table}", name)
        needs = (whole, ObjectId.of_table(key.table), *(ObjectId("column", each, name) for each in key.columns))
        yield SQLiteObject(id, (), needs, whole, line=_line_of(key, lines))
    declared = db.rows('SELECT DISTINCT "table" FROM pragma_foreign_key_list(?)', name)
    for parent in (parent for (parent,) in declared if db.entry(parent) is None):
        yield SQLiteObject(ObjectId("foreign key", f"to {parent}", name), (), (whole, ObjectId.of_table(parent)), whole)


def _line_of(key: ForeignKey, lines: Sequence[str]) -> str:
    """For a foreign key that is added later.  It is deferred if any in the `lines` of its table may be."""
    parent = f"{quote(key.table)} ({quoted(key.referenced)})"
    actions = f"ON DELETE {key.on_delete} ON UPDATE {key.on_update}"
    is_deferred = any(find(tokens(line, LEXICON), "DEFERRED") is not None for line in lines)
    timing = " DEFERRABLE INITIALLY DEFERRED" if is_deferred else ""
    return f"FOREIGN KEY ({quoted(key.columns)}) REFERENCES {parent} {actions}{timing}"


def _index(db: Transaction, name: str, whole: ObjectId, definition: str) -> SQLiteObject:
    found = tokens(definition, LEXICON)
    names = {token.name for token in found[find(found, "(") :]}
    columns = (column for (column,) in db.rows("SELECT name FROM pragma_table_xinfo(?)", whole.name))
    needs = (whole, *(ObjectId("column", column, whole.name) for column in columns if column.lower() in names))
    id = ObjectId("index", name, whole.name)
    return SQLiteObject(id, (definition,), needs, waits=found[1].word != "UNIQUE", definition=definition)


def _program(id: ObjectId, whole: ObjectId, definition: str, sources: Mapping[str, ObjectId]) -> SQLiteObject:
    """A view, a trigger, or a virtual table."""
    definition = guards.unguarded(definition) if id.kind == "trigger" else definition
    needs = dict.fromkeys([whole, *mentioned(tokens(definition, LEXICON), sources, {})])
    needs.pop(id, None)
    return SQLiteObject(id, (definition,), tuple(needs), definition=definition)
