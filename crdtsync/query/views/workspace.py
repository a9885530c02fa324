"""A temporary SQLite database with the columns that one query reads. SQLite deletes it, also after a crash."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Sequence
from typing import Any

from xxhash import xxh3_128_hexdigest

from crdtsync.query import types
from crdtsync.query.callbacks import Callbacks
from crdtsync.query.compiler import Plan, compile_query
from crdtsync.query.database import CACHE_KIB, check_version
from crdtsync.query.syntax import Statement, TableName
from crdtsync.query.tables import Table
from crdtsync.query.tokens import error_at
from crdtsync.query.types import Kind
from crdtsync.query.views.definition import Definition
from crdtsync.support.placeholders import Bindings, bindings

INSTRUCTIONS = 1_000_000  # of SQLite between two looks at whether to stop
VALUE_BYTES_MAX = 64 << 20
KINDS = types.NUMBERS | types.TEXTS | Kind.BYTES
DIGESTS = "create table digests (name text, key text, digest text, primary key (name, key)) without rowid"

Rows = dict[str, dict[str, Any] | None]  # by key; None if there is no such row


class Workspace:
    """For one thread. A statement raises sqlite3.Error once `is_stopping` returns true."""

    def __init__(self, definition: Definition, is_stopping: Callable[[], bool]) -> None:
        check_version()
        self.connection = connection = sqlite3.connect("", isolation_level=None)
        for pragma in ("journal_mode = off", "automatic_index = off", f"cache_size = -{CACHE_KIB}"):
            connection.execute(f"pragma {pragma}")
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)
        connection.set_progress_handler(is_stopping, INSTRUCTIONS)
        self._callbacks = Callbacks(connection)
        self.tables = {name: Table.create(connection, f"t{at}") for at, name in enumerate(definition.copied)}
        for name, table in self.tables.items():
            table.set_indexes(definition.indexes(name))
        connection.execute(DIGESTS)  # of the rows, by their table's name and their key
        self._plans: dict[tuple[Statement, bool], Plan] = {}
        self._kinds: dict[tuple[str, str], Kind] = {}  # by table and column, as of when it last had a value

    def note_changes(self, name: str, records: Rows) -> Rows:
        """Return those that differ from the stored rows. The caller must `write` them next."""
        execute, listed = self.connection.execute, "name = ? and key in (select value from json_each(?))"
        query = f"select json_group_object(key, digest) from digests where {listed}"
        before = json.loads(execute(query, [name, json.dumps(list(records))]).fetchone()[0])
        digests = {key: digest_of(values) for key, values in records.items() if values is not None}
        if new := {key: digest for key, digest in digests.items() if digest != before.get(key)}:
            execute("insert or replace into digests select ?, key, value from json_each(?)", [name, json.dumps(new)])
        if gone := [key for key in before if key not in digests]:
            execute(f"delete from digests where {listed}", [name, json.dumps(gone)])
        return {key: records[key] for key in (*new, *gone)}

    def write(self, name: str, records: Rows) -> bool:
        """Store rows, and delete those that are None.

        Returns whether a column now holds other kinds of values. That can change what the query makes of all its rows.
        """
        table = self.tables[name]
        version = table.schema_version
        present = [(key, values) for key, values in records.items() if values is not None]
        table.apply(present, [key for key, values in records.items() if values is None])
        if table.schema_version == version:
            return False
        self._plans.clear()
        kinds = {(name, column): each.kinds & KINDS for column, _, each in table.columns() if each.kinds & KINDS}
        is_known = kinds.items() <= self._kinds.items()
        self._kinds |= kinds
        return not is_known

    def bound(self, statement: Statement, keys: Sequence[str], wide: bool = False) -> tuple[Plan, Bindings]:
        """Return a statement's plan, and the parameters with which it runs for these keys. Raises QueryError."""
        if (statement, wide) not in self._plans:
            tables = {TableName(None, name): table for name, table in self.tables.items()}
            self._plans[statement, wide] = compile_query(statement, tables, [types.TEXT], wide, False)
        plan = self._plans[statement, wide]
        return plan, bindings([json.dumps(keys), *plan.constants])

    def rows(self, statement: Statement, keys: Sequence[str], wide: bool = False) -> list[dict[str, Any]]:
        """Run a statement. Raises QueryError if the query or the values are at fault, and otherwise sqlite3.Error."""
        plan, parameters = self.bound(statement, keys, wide)
        self._callbacks.met_wide, self._callbacks.problem = False, ""
        try:
            cells = self.connection.execute(plan.sql, parameters).fetchall()
        except sqlite3.Error as error:
            if error.sqlite_errorcode not in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG):
                raise
            if not plan.wide and (self._callbacks.met_wide or str(error) == "integer overflow"):
                return self.rows(statement, keys, wide=True)
            problem = self._callbacks.problem or str(error)[:200]
            raise error_at(statement.text, statement.select.at, problem[:1].upper() + problem[1:]) from None
        if self._callbacks.met_wide and not plan.wide:
            return self.rows(statement, keys, wide=True)
        rows = [dict(zip(plan.columns, row, strict=True)) for row in cells]
        try:
            for name, read in plan.readers:
                for row in rows:
                    row[name] = read(row[name])
        except (ValueError, RecursionError):
            raise error_at(statement.text, statement.select.at, "A value of the result cannot be read") from None
        return rows


def digest_of(values: dict[str, Any]) -> str:
    """Return a text that changes with a row's values."""
    return xxh3_128_hexdigest(repr(list(values.values())).encode(errors="backslashreplace"))
