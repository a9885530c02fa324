"""Puts a new copy of a table in the old one's place.  See `connectors/sql/switching.py`.

MariaDB renames no table under a lock.  So one session holds the lock until another's RENAME waits for it, as gh-ost
does.  The server then runs the RENAME before the writes that have been waiting, and those reach the new table.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pymysql

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql import details, row_numbers
from crdtsync.hub.connectors.mysql.alterations import SHORT_WAIT, alter, refused_on_error
from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    Database,
    Ignoring,
    table_name,
    text_literal,
    unavailable_on_error,
)
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.mysql.keys import KeyColumns
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import HOLDS_UTC, HOLDS_UUID, Relation
from crdtsync.hub.connectors.mysql.whole_rows import MySQLRows
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import DONE, ENTRIES, GAIN, HAD, INDEXED_MAX, Exchange, Switch, journaling
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.connectors.sql.tokens import ESCAPED_STRING, find, tokens
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, SchemaObject, SchemaRefused

LOOK_SECONDS = 0.005
INDEX_CHARACTERS = 750  # of all parts of an index together
TABLE_COMMENT = re.compile(rf"^\) [^\n]*? (COMMENT=(?:{ESCAPED_STRING}))", re.MULTILINE)
WAITING = "SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%' AND LOCATE({}, info)"


class MySQLSwitch(Switch):
    is_transactional = False
    entry_id = "crdtsync_entry"
    baseline_key = f"({row_numbers.VISIBLE_KEY})"
    object_class = MySQLObject

    def __init__(self, catalogue: Catalogue, schema: Schema) -> None:
        super().__init__(catalogue, lambda: MySQLRows(schema))
        self._db, self._tables = schema.db, schema.tables

    def create_beside(self, old: str, new: str, objects: Sequence[SchemaObject]) -> None:
        body = objects[0].statements[0].partition(" (\n")[2]
        self._catalogue.create_object(replace(objects[0], statements=(f"CREATE TABLE {table_name(new)} (\n{body}",)))

    def exchange(self, tables: Exchange) -> None:
        """Without the right to lock tables, the last edits reach the new table only just after the RENAME."""
        old, replaced, new, final = map(table_name, (tables.old, tables.replaced, tables.new, tables.final))
        objects = self._catalogue.schema_objects()
        self._keep_comments(tables.old, tables.new)
        tables.ahead()
        with unavailable_on_error(), self._db.apart() as locker:  # the server ends its lock if it stays silent
            with refused_on_error(self._db), Ignoring(*DENIED):
                locker.run([SHORT_WAIT, f"LOCK TABLES {old} READ"])
            tables.before()
            has_ended = threading.Event()
            opener = threading.Thread(target=_unlock, args=(locker, replaced, has_ended), name="hub switch")
            opener.start()
            try:
                self._run(f"RENAME TABLE {old} TO {replaced}, {new} TO {final}")
            finally:
                has_ended.set()
                opener.join()
        for trigger in (each for each in objects if (each.id.kind, each.id.table) == ("trigger", tables.old)):
            alterations_of(self._catalogue).drop_object(trigger)  # the new table needs its name
        tables.after(tables.added)

    def _keep_comments(self, old: str, new: str) -> None:
        """Give the new table the comments that only the old one has, which a person may have added."""
        with unavailable_on_error():
            before, after = self._tables.require(old), self._tables.require(new)
        clauses = [
            f"MODIFY {_commented(details.column_line(after, name), column.comment)}"
            for name, column in before.columns.items()
            if column.comment not in ("", HOLDS_UTC, HOLDS_UUID) and name in after.columns
            if not after.columns[name].comment
        ]
        if (comment := TABLE_COMMENT.search(before.definition)) and not TABLE_COMMENT.search(after.definition):
            clauses.append(comment[1])
        if clauses:
            self._run(f"ALTER TABLE {after.sql} {', '.join(clauses)}")

    def create_journal(self, name: str, old: Table, columns: Sequence[str]) -> None:
        """The entries that an earlier attempt has repeated stay.  The outer join makes each column nullable."""
        own = f"{self.entry_id} bigint AUTO_INCREMENT PRIMARY KEY, {GAIN} int, {HAD} int, {DONE} int, INDEX ({DONE})"
        rows = f"SELECT {old.quoted(columns)} FROM (SELECT 1 AS {GAIN}) one LEFT JOIN {old.rows} o ON FALSE LIMIT 0"
        table = table_name(name)
        self._run(
            f"CREATE TABLE IF NOT EXISTS {table} ({own}) ENGINE = InnoDB AS {rows}",
            f"DELETE FROM {table} WHERE {DONE} = 0",
        )

    def create_triggers(self, journal: str, old: Relation, columns: Sequence[str]) -> None:
        for event in ENTRIES:
            name, body = table_name(f"{journal}_{event}"), journaling(table_name(journal), old, columns, event)
            alter(self._db, [f"CREATE TRIGGER {name} AFTER {event} ON {old.sql} FOR EACH ROW {body}"], has_body=True)

    def drop_triggers(self, journal: str) -> None:
        for event in ENTRIES:
            self._drop(f"TRIGGER IF EXISTS {table_name(f'{journal}_{event}')}")

    def drop_index(self, name: str, table: str) -> None:
        self._drop(f"INDEX {name.rpartition('.')[2]} ON {table_name(table)}")

    def _drop(self, what: str) -> None:
        """The server may also refuse to drop what does not exist."""
        try:
            self._run(f"DROP {what}")
        except SchemaRefused as error:
            if error.is_passing:
                raise

    def index_terms(
        self, db: SqlRows[Any], table: Relation, columns: Sequence[str], *, are_key: bool
    ) -> dict[str, str]:
        usable = (
            n for n in columns if are_key or db.kind_of(table, n) != "other" or table.columns[n].type == "decimal"
        )
        terms = {name: table.quote(name) for name in list(usable)[:INDEXED_MAX]}
        for name in terms:
            room = INDEX_CHARACTERS // len(terms)
            if db.kind_of(table, name) in ("text", "bytes"):
                terms[name] += f"({min(table.columns[name].length or room, room)})"
        return terms

    def index_condition(self, db: SqlRows[Any], table: Relation, name: str, value: Any) -> str:
        return f"{table.quote(name)} <=> {db.literal(table, name, value)}"

    def digest_of(self, db: SqlRows[Any], table: Table, columns: Sequence[str]) -> str:
        values = ", ".join(f"IFNULL(SHA2(CAST({db.selection(table, name)} AS BINARY), 224), '')" for name in columns)
        return f"SHA2(CONCAT_WS(',', {values}), 224)"

    def carried(self, db: SqlRows[Any], value: Any, old: tuple[Table, str], new: tuple[Table, str]) -> str:
        """The value's bytes are in the old column's character set.  The server converts it."""
        return db.literal(*old, value)

    def _run(self, *statements: str) -> None:
        alter(self._db, statements)

    def _in_sql(self, resource: str) -> str:
        return table_name(resource)

    def _key_values(self, table: Relation, key: dict[str, str]) -> dict[str, Any]:
        return dict(zip(key, KeyColumns(table, list(key)).stored(key), strict=True))


def _commented(line: str, comment: str) -> str:
    """Add a comment to a column's definition.  MariaDB takes none after the column's check."""
    found = tokens(line, lexicon_of(""))
    end = len(line) if (check := find(found, "CHECK")) is None else found[check].start
    return f"{line[:end]} COMMENT {text_literal(comment)} {line[end:]}"


def _unlock(locker: Database, replaced: str, has_ended: threading.Event) -> None:
    """End the lock once the RENAME waits for it.  A session that fails has lost its lock too."""
    with suppress(pymysql.MySQLError, Unavailable):
        while not (has_ended.is_set() or locker.query(WAITING.format(text_literal(replaced)))):
            has_ended.wait(LOOK_SECONDS)
        locker.run(["UNLOCK TABLES"])
