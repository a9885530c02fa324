"""Reads whole rows with their cascades, and puts them back.

A value is kept in its storage class.  Text that is not UTF-8 is kept as a list of its bytes, to tell it from a blob.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from typing import Any

from crdtsync.hub.connector import TransactionRefused, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.dialect import (
    ACTIONS,
    CONSTANT,
    KEYS_AT_ONCE,
    Address,
    ForeignKey,
    Refused,
    Row,
    SqlRows,
    Table,
    Unreadable,
)
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.layout import Layout, NoTable, layout_of
from crdtsync.hub.connectors.sqlite.writer import rejection
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

FOREIGN_KEYS = """
    SELECT m.name, f.id, f.on_delete, f."from", f."to" FROM sqlite_master m, pragma_foreign_key_list(m.name) f
    WHERE m.type = 'table' AND m.rootpage AND f."table" = ? COLLATE NOCASE ORDER BY m.name, f.id, f.seq
"""
COLUMNS = 'SELECT name, "notnull", dflt_value, pk FROM pragma_table_xinfo(?)'


class SQLiteRows(SqlRows):
    def __init__(self, database: Database, flows: Sequence[Flow]) -> None:
        self._database, self._flows = database, flows
        self._db: Transaction
        self._layouts: dict[Address, Layout] = {}
        self._tables: dict[Address, Table] = {}

    @contextmanager
    def session(self) -> Iterator[None]:
        with self._database.reading() as db:
            self._use(db)
            yield

    def _use(self, db: Transaction) -> None:
        self._db = db
        # SQLite's own reading of a decimal can be off by a bit.
        db.connection.create_function("crdtsync_real", 1, float.fromhex, deterministic=True)

    # -- tables

    def table_of(self, resource: str) -> Table:
        address = _address(resource)
        if address not in self._tables:
            layout = self._layouts[address] = layout_of(self._db, resource)
            required = {name for name, not_null, _, rank in self._db.rows(COLUMNS, resource) if not_null or rank}
            key = next((list(index) for index in layout.unique if index.keys() <= required), [])
            nullable, name = set(layout.columns) - required, quote(resource)
            self._tables[address] = Table(
                address, resource, name, name, layout.columns, key, layout.generated, nullable
            )
        return self._tables[address]

    def table(self, address: Address) -> Table:
        query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
        try:
            return self._tables.get(address) or self.table_of(self._db.one(query, address[1]) or address[1])
        except NoTable:
            raise Unreadable(f"{self._db.file_name} has no table {address[1]}.") from None

    def resources(self) -> dict[Address, str]:
        return {_address(flow.resource): flow.resource for flow in self._flows}

    def foreign_keys_to(self, table: Table) -> list[ForeignKey]:
        """One that names no columns refers to the primary key."""
        keys = []
        for (child, _, action), group in groupby(self._db.rows(FOREIGN_KEYS, table.label), lambda row: row[:3]):
            columns, referenced = zip(*(row[3:] for row in group), strict=True)
            if None in referenced:
                primary = "SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk"
                referenced = tuple(name for (name,) in self._db.rows(primary, table.label))
            spellings = {name.lower(): name for name in table.columns}
            names = [spellings[name.lower()] for name in referenced if name.lower() in spellings]
            if len(names) == len(columns):  # otherwise SQLite refuses every deletion
                keys.append(ForeignKey(_address(child), child, columns, table.rows, names, ACTIONS.get(action, "none")))
        return keys

    # -- reading

    def find(self, flow: Flow, table: Table, writes: Sequence[Write]) -> Iterable[tuple[int, Row]]:
        names = sql.key_columns(flow)
        given = [[values.key_text(write.key_data[name]) for name in names] for write in writes]
        usable = [index for index, key in enumerate(given) if _is_unicode("".join(key))]
        same = " AND ".join(f"t.{quote(name)} = v.column{number + 2}" for number, name in enumerate(names))
        columns = ", ".join(f"t.{quote(name)}" for name in table.columns)
        places, found = [table.columns.index(name) for name in names], []
        for some in chunks(usable, KEYS_AT_ONCE):
            keys = ", ".join(f"({at}, {', '.join(map(_text, given[at]))})" for at in some)
            select = f"SELECT v.column1, {columns} FROM (VALUES {keys}) v JOIN {table.rows} t ON {same}"
            for index, *row in self.read(table, select):
                # A write leaves the row of a key alone that only a collation takes for the same.
                parts = zip(given[index], (row[place] for place in places), strict=True)
                if all(ours == theirs or isinstance(theirs, int | float) for ours, theirs in parts):
                    found.append((index, row))
        return found

    def read(self, table: Table, statement: str) -> Iterator[Row]:
        connection = self._db.connection
        connection.text_factory = _kept_text
        try:
            with closing(connection.execute(statement)) as cursor:
                yield from map(list, cursor)
        except sqlite3.OperationalError as error:
            if not str(error).startswith(("no such", "unknown function")):  # one that only the application defines
                raise
            raise Unreadable(f"The hub cannot read all of {table.label}: {error}.") from None
        finally:
            connection.text_factory = values.text

    def data(self, table: Table, resource: str, row: Row) -> dict[str, Any]:
        plain = [value[0] if type(value) is list else value for value in row]
        return values.record(table.columns, plain, self._layouts[table.address].kinds)

    # -- writing

    @contextmanager
    def attempt(self, flow: Flow) -> Iterator[None]:
        is_joined = self._database.joined is not None
        with self._database.writing() as db:
            self._use(db)
            try:
                yield
                if not is_joined:
                    db.commit()  # which checks the deferred constraints
            except (sqlite3.IntegrityError, sqlite3.DataError) as error:
                result = rejection(error)
                if is_joined and not db.connection.in_transaction:  # a trigger has rolled all of it back
                    raise TransactionRefused(result.reason, curable=result.curable) from None
                raise Refused(result) from None

    def run(self, statements: Iterable[str]) -> None:
        """A table's own ON CONFLICT REPLACE would delete the row that is in the way."""
        for statement in statements:
            verb, _, rest = statement.partition(" ")
            self._db.execute(statement if verb == "DELETE" else f"{verb} OR ABORT {rest}")

    # -- SQL

    def literal(self, table: Table, name: str, value: Any) -> str:
        if value is None:
            return "NULL"
        if isinstance(value, float):
            return f"crdtsync_real('{value.hex()}')"
        if isinstance(value, bytes):
            return f"X'{value.hex()}'"
        if isinstance(value, list):
            return f"CAST(X'{value[0].hex()}' AS TEXT)"
        return _text(value) if isinstance(value, str) else f"{value:d}"

    def has_value(self, table: Table, name: str, value: Any) -> str:
        return f"{quote(name)} = {self.literal(table, name, value)} COLLATE BINARY"

    def has_default(self, table: Table, name: str) -> str:
        ((default, rank),) = (row[2:] for row in self._db.rows(COLUMNS, table.label) if row[0] == name)
        if default is None:
            return "1" if rank else "0"  # SQLite numbers the rows
        return f"{quote(name)} = {default}" if CONSTANT.fullmatch(default) else "1"

    def one_row(self, table: Table, condition: str) -> str:
        return f"_rowid_ = (SELECT _rowid_ FROM {table.rows} WHERE {condition} LIMIT 1)"


def _address(name: str) -> Address:
    """SQLite ignores the case of ASCII letters in names."""
    return "", name.encode().lower().decode()


def _kept_text(raw: bytes) -> str | list[bytes]:
    text = values.text(raw)
    return text if isinstance(text, str) else [text]


def _is_unicode(text: str) -> bool:
    return text.encode(errors="replace").decode() == text


def _text(text: str) -> str:
    """A statement cannot hold the character NUL."""
    return " || char(0) || ".join(map(sql.literal, text.split("\0")))
