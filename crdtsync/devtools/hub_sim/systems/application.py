"""What the application does to a database within one transaction.  None of it goes through the hub."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Mapping
from typing import Any

from crdtsync.devtools.hub_sim.systems.engine import TABLES, Engine, Writing, rows_of
from crdtsync.devtools.hub_sim.systems.journal import Row
from crdtsync.hub.connectors.sql import quote, quoted

SPARE_NUMBER, SPARE_TEXT = -(10**9), "~spare"  # from which the values are made that rows have while they make way


class Refused(Exception):
    """A constraint has failed.  Nothing of the transaction has taken effect."""


class Application:
    """A `where` has the values that a row's columns must have.  Values are those that SQLite stores."""

    def __init__(self, engine: Engine, db: Writing, deferred_keys: Collection[str]) -> None:
        self._engine, self._db, self._deferred_keys = engine, db, deferred_keys
        self._dropped_indexes: list[str] = []  # the statements that create them again

    def execute(self, statement: str, *parameters: Any) -> list[tuple[Any, ...]]:
        return self._db.rows(statement, *parameters)

    def rows(self, table: str) -> list[Row]:
        return rows_of(self._db, table)

    def insert(self, table: str, row: Row) -> Row:
        """Returns the row with its generated key and its defaults."""
        marks = ", ".join("?" * len(row))
        statement = f"INSERT INTO {quote(table)} ({quoted(row)}) VALUES ({marks}) RETURNING *"
        cursor = self._write(table, statement, [*row.values()])
        (stored,) = cursor.fetchall()
        return {column[0]: value for column, value in zip(cursor.description, stored, strict=True)}

    def update(self, table: str, where: Row, values: Row) -> int:
        """Returns the number of rows.  A rename is an update of the key."""
        assignments = ", ".join(f"{quote(name)} = ?" for name in values)
        statement = f"UPDATE {quote(table)} SET {assignments} WHERE {_condition(where)}"
        return self._write(table, statement, [*values.values(), *where.values()]).rowcount

    def delete(self, table: str, where: Row) -> int:
        """Returns the number of rows, without those of cascades."""
        return self._db.execute(f"DELETE FROM {quote(table)} WHERE {_condition(where)}", [*where.values()]).rowcount

    def _write(self, table: str, statement: str, parameters: list[Any]) -> sqlite3.Cursor:
        """SQLite cannot defer a unique key.  So its index is dropped once it is in the way, until the commit."""
        try:
            return self._db.execute(statement, parameters)
        except sqlite3.IntegrityError:
            if table not in self._deferred_keys:
                raise
        query = "SELECT name, sql FROM sqlite_master WHERE tbl_name = ? AND sql LIKE 'CREATE UNIQUE INDEX%'"
        for name, definition in self.execute(query, table):
            self.execute(f"DROP INDEX {quote(name)}")
            self._dropped_indexes.append(definition)
        return self._db.execute(statement, parameters)

    def check_deferred_keys(self) -> None:
        """The database calls it before the commit."""
        while self._dropped_indexes:
            self.execute(self._dropped_indexes.pop())

    def swap(self, table: str, column: str, one: Any, other: Any) -> None:
        self.rename(table, column, {one: other, other: one})

    def rename(self, table: str, column: str, new_values: Mapping[Any, Any]) -> None:
        """Give rows new values in a unique column, by their old ones, as in a shift or a swap.

        The rows move in the order given.  Unless the key is deferred, one whose new value is still taken gets a spare
        value, and moves on at the end.
        """
        if table in self._deferred_keys:
            query = f"SELECT _rowid_ FROM {quote(table)} WHERE {quote(column)} = ?"
            moves = [(row_id, new) for old, new in new_values.items() for (row_id,) in self.execute(query, old)]
            for row_id, new in moves:
                self.update(table, {"_rowid_": row_id}, {column: new})
            return
        waiting, parked = dict(new_values), {}
        for number, (old, new) in enumerate(new_values.items()):
            del waiting[old]
            if new in waiting:
                spare = SPARE_NUMBER - number if isinstance(old, int) else f"{SPARE_TEXT}{number}"
                parked[spare] = new
                self.update(table, {column: old}, {column: spare})
            else:
                self.update(table, {column: old}, {column: new})
        for spare, new in parked.items():
            self.update(table, {column: spare}, {column: new})

    def truncate(self, table: str, *, restart_ids: bool = False) -> None:
        """Empty a table and all that refer to it, as TRUNCATE CASCADE does.  The log has none of their rows."""
        self._db.execute("PRAGMA defer_foreign_keys = ON")  # until the commit
        with self._engine.causing("truncate"):
            for name in reversed(self._with_referring(table)):
                self.delete(name, {})
                self._db.truncated.append(name)
                if restart_ids:
                    self.execute("DELETE FROM sqlite_sequence WHERE name = ?", name)

    def _with_referring(self, table: str) -> list[str]:
        query = f'SELECT t.name FROM ({TABLES}) t, pragma_foreign_key_list(t.name) k WHERE k."table" = ?'
        found = [table]
        for parent in found:
            found += dict.fromkeys(child for (child,) in self.execute(query, parent) if child not in found)
        return found


def _condition(where: Row) -> str:
    return " AND ".join(f"{quote(name)} IS ?" for name in where) or "true"
