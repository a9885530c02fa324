"""Creates the objects of another database, and follows their changes.  The hub's user becomes their definer."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from crdtsync.hub.connectors.mysql import guards, row_numbers, values
from crdtsync.hub.connectors.mysql.alterations import alter
from crdtsync.hub.connectors.mysql.database import Database, quote, table_name, text_literal, unavailable_on_error
from crdtsync.hub.connectors.mysql.details import CONSTRAINT, unquoted
from crdtsync.hub.connectors.mysql.exact import collations, constraint_names, products
from crdtsync.hub.connectors.mysql.exact.tables import PARTITIONS, MySQLObject
from crdtsync.hub.connectors.mysql.references import modify_column
from crdtsync.hub.connectors.mysql.tables import QUOTED, Column, Tables
from crdtsync.hub.connectors.sql.definitions import nullable
from crdtsync.hub.kit.catalogue import SchemaObject, SchemaRefused

PROGRAMS = ("view", "function", "procedure", "trigger")
EXPRESSIONS = re.compile(r"PARTITION BY [^(\n]*(\(.*)")  # of partitions and subpartitions, each on its line
HIDDEN = (
    "the user of that system may not read its definition, which takes SHOW VIEW for a view, and for a routine "
    "SHOW_ROUTINE in MySQL or SELECT on mysql.proc in MariaDB"
)


def create(db: Database, wanted: SchemaObject) -> None:
    assert isinstance(wanted, MySQLObject)
    id, statements = wanted.id, _creation(db, wanted)
    if id.kind == "table" and row_numbers.key_for(db, statements[0]):
        # The partitioning then is a lacking part, which is added with the key that it needs.
        statements = [row_numbers.with_key(db, PARTITIONS.sub("", each)) for each in statements]
    elif id.kind == "partitioning" and (key := row_numbers.key_of(db, id.table)):
        columns = ", ".join([key, *(each for each in _partitioned_by(db, wanted) if each not in key)])
        statements = [
            PARTITIONS.sub(lambda found: f" DROP PRIMARY KEY, ADD PRIMARY KEY ({columns}){found[0]}", statements[0])
        ]
    elif id.kind == "primary key" and row_numbers.key_of(db, id.table):
        statements = [f"{each}, DROP PRIMARY KEY, DROP COLUMN {row_numbers.COLUMN}" for each in statements]
    try:
        _run(db, wanted, statements)
    except SchemaRefused as error:
        if error.is_passing or id.kind not in constraint_names.KINDS or constraint_names.is_available(db, id):
            raise
        _run(db, wanted, [constraint_names.renamed(each, constraint_names.with_suffix(id)) for each in statements])


def _partitioned_by(db: Database, partitioning: MySQLObject) -> list[str]:
    """Return its columns in SQL.  The server wants them in the primary key, which would make them NOT NULL."""
    with unavailable_on_error():
        table = Tables(db).require(partitioning.id.table)
    words = re.findall(rf"{QUOTED}|\w++(?!\()", " ".join(EXPRESSIONS.findall(partitioning.definition)))
    names = {(unquoted(word) if word.startswith("`") else word).lower() for word in words}
    columns = [column for name, column in table.columns.items() if name.lower() in names]
    if optional := [column.name for column in columns if column.nullable]:
        raise SchemaRefused(
            "that server requires a primary key in every table, so it can partition one only by columns that are "
            f"NOT NULL, unlike {', '.join(optional)}"
        )
    return [quote(column.name) for column in columns]


def update(db: Database, wanted: SchemaObject, present: SchemaObject) -> None:
    assert isinstance(wanted, MySQLObject) and isinstance(present, MySQLObject)
    kind, altering = wanted.id.kind, f"ALTER TABLE {table_name(wanted.id.table)}"
    if kind in PROGRAMS:
        _replace_program(db, wanted, present)
    elif wanted.column is not None and present.column is not None:
        if not _keeps_values(wanted.column, present.column):
            change = f"from {present.column.declared} to {wanted.column.declared}"
            raise SchemaRefused(f"its type has gone {change}, which could change values")
        line = nullable(wanted.line, guards.lexicon_of("")) if present.column.nullable else wanted.line
        with unavailable_on_error():
            table = Tables(db).require(wanted.id.table)
        modifying = f"{altering} MODIFY "  # a column's definition is only recognised within its statement
        (statement,) = _for_server(db, wanted, [modifying + line])
        modify_column(db, table, wanted.id.name, wanted.column.declared, statement.removeprefix(modifying))
    elif kind == "index":
        alter(db, _for_server(db, wanted, [f"{altering} DROP INDEX {quote(wanted.id.name)}, ADD {wanted.line}"]))
    elif kind in ("partitioning", "character set") or wanted.definition == "ENGINE=InnoDB":
        create(db, wanted)
    elif name := CONSTRAINT.match(present.line):
        word = "FOREIGN KEY" if kind == "foreign key" else "CONSTRAINT"
        _replace(db, [f"{altering} DROP {word} {name[1]}"], wanted, present)
    else:
        raise SchemaRefused("the hub does not change such an object")


def _replace_program(db: Database, wanted: MySQLObject, present: MySQLObject) -> None:
    with unavailable_on_error():
        is_mariadb = db.server.is_mariadb
    kind = wanted.id.kind
    if is_mariadb or kind == "view":
        *settings, statement = _creation(db, wanted)
        _run(db, wanted, [*settings, statement.replace("CREATE ", "CREATE OR REPLACE ", 1)])
    else:  # under the lock, no row is written while its trigger is missing
        locking = [f"LOCK TABLES {table_name(wanted.id.table)} WRITE"] if kind == "trigger" else []
        _replace(db, [*locking, f"DROP {kind.upper()} {quote(wanted.id.name)}"], wanted, present)


def _replace(db: Database, dropping: list[str], wanted: MySQLObject, present: MySQLObject) -> None:
    """If the new object is refused, the old one is put back."""
    old, new = _creation(db, present), _creation(db, wanted)
    if present.id.kind in constraint_names.KINDS and present.line != present.definition:  # its name has a suffix
        name = constraint_names.name_in(present.line)
        old, new = ([constraint_names.renamed(each, name) for each in some] for some in (old, new))
    try:
        _run(db, wanted, [*dropping, *new])
    except SchemaRefused:
        with suppress(SchemaRefused):  # as when it has not been dropped
            _run(db, present, old)
        raise


def _run(db: Database, created: MySQLObject, statements: Sequence[str]) -> None:
    alter(db, statements, has_body=created.id.kind in PROGRAMS)


def _creation(db: Database, wanted: MySQLObject) -> list[str]:
    if not wanted.statements:
        raise SchemaRefused(HIDDEN)
    if wanted.id.kind not in PROGRAMS:
        return _for_server(db, wanted, wanted.statements)
    (statement,) = _for_server(db, wanted, wanted.statements)
    sql_mode = text_literal(products.sql_mode_for(db.server, wanted))
    with unavailable_on_error():
        collation = text_literal(collations.nearest_in(db, wanted.collation))
    settings = f"SET sql_mode = {sql_mode}, collation_connection = {collation}"
    return [settings, guards.guarded(statement, wanted.sql_mode) if wanted.id.kind == "trigger" else statement]


def _for_server(db: Database, wanted: MySQLObject, statements: Sequence[str]) -> list[str]:
    with unavailable_on_error():
        return [products.statement_for(db, wanted, statement) for statement in statements]


def _keeps_values(new: Column, old: Column) -> bool:
    """The strict server refuses a value that does not fit its new type, but it rounds without a word."""
    if new.type in values.INTEGERS and old.type in values.INTEGERS:
        return True
    if new.type == old.type:
        return new.declared == old.declared or (new.type != "binary" and (new.scale or 0) >= (old.scale or 0))
    if old.charset and new.charset:
        return new.type not in ("char", "json")  # which lose spaces
    widenings = {("float", "double"), *((name, "decimal") for name in values.INTEGERS)}
    widenings.add((products.VECTOR_STAND_IN, "vector"))
    return (old.type, new.type) in widenings or (new.type.endswith("blob") and old.type.endswith(("blob", "binary")))
