"""Local ids in a file.  The hub is its only writer while it inserts, so it can choose ids as SQLite would.

Without AUTOINCREMENT, a new row gets the highest id plus one, which may be that of a deleted row.  Triggers note when
that happens, so that the new row becomes a new record.  A row that is inserted with an explicit id is no such case.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import Drawn, Numbering
from crdtsync.hub.connectors.sql import literal, quote
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.spec import Flow

AUTOINCREMENT = re.compile(r"\bKEY\b[^,]*\bAUTOINCREMENT\b", re.IGNORECASE)
UNNUMBERED = -1  # the id that a trigger sees before SQLite has chosen one


class SQLiteNumbering(Numbering):
    for_update = ""
    takes_ids = True

    def __init__(self, database: Database, system: str) -> None:
        self._database, self._system = database, system
        self._freed, self._reused = f"crdtsync_{system}_freed", f"crdtsync_{system}_reused"

    def query(self, statement: str) -> list[Any]:
        transaction = self._database.reading if statement.startswith("SELECT") else self._database.writing
        with transaction() as db:
            return db.rows(statement)

    def has_table(self, resource: str) -> bool:
        with self._database.reading() as db:
            return db.has(resource)

    def version(self, flow: Flow) -> int:
        with self._database.reading() as db:
            return ChangeTable(db, self._system).latest() + 1

    def reserve(self, flow: Flow, highest: int) -> int:
        with self._database.writing() as db:
            counted = _counted(db, flow.resource)
            if counted is not None and counted < highest:
                db.execute("DELETE FROM sqlite_sequence WHERE name = ? COLLATE NOCASE", (flow.resource,))
                name = "SELECT name FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
                db.execute(f"INSERT INTO sqlite_sequence VALUES (({name}), ?)", (flow.resource, highest))
            return counted or 0

    def draw_up_to(self, flow: Flow, highest: int, rows: Sequence[Mapping[str, Any]]) -> Drawn:
        ((highest_row,),) = self.query(f"SELECT max({quote(sql.key_columns(flow)[0])}) FROM {quote(flow.resource)}")
        given = max(self.reserve(flow, highest), highest_row or 0, self.highest_freed(flow))
        return Drawn(range(given + 1, highest + 1))

    def take(self, flow: Flow, count: int, above: int) -> list[int]:
        with self._database.reading() as db:
            counted = _counted(db, flow.resource) or 0
        first = max(above, counted, self.highest_freed(flow)) + 1
        return list(range(first, first + count))

    def stores_next_id(self, flow: Flow) -> bool:
        with self._database.reading() as db:
            return _counted(db, flow.resource) is not None

    def highest_freed(self, flow: Flow) -> int:
        query = f"SELECT highest FROM {quote(self._freed)} WHERE resource = ?"
        with self._database.reading() as db:
            return int((db.has(self._freed) and db.one(query, flow.first_resource)) or 0)

    def reuses(self, flow: Flow, ids: Collection[int]) -> list[tuple[int, int]]:
        select = f"SELECT id, since FROM {quote(self._reused)} WHERE resource = ? AND id"
        with self._database.reading() as db:
            if not (db.has(self._reused) and db.rows(f"{select} >= {min(ids)} LIMIT 1", flow.first_resource)):
                return []
            return db.rows(f"{select} IN ({','.join(map(str, ids))})", flow.first_resource)

    def reuses_ids(self, flow: Flow) -> bool:
        with self._database.reading() as db:
            return _reuses_ids(db, flow.resource)

    def note_freed(self, flow: Flow, highest: int) -> None:
        statement = f"UPDATE {quote(self._freed)} SET highest = max(highest, ?), version = ? WHERE resource = ?"
        with self._database.writing() as db:
            db.execute(statement, (highest, ChangeTable(db, self._system).latest(), flow.first_resource))

    def watch(self, flow: Flow) -> None:
        self._database.writing_if_needed(lambda db: self._install(db, flow))

    def _install(self, db: Transaction, flow: Flow) -> None:
        if not (triggers := self.needed_triggers(db, flow)):
            return
        db.execute(f"CREATE TABLE IF NOT EXISTS {quote(self._freed)} (resource PRIMARY KEY, highest, version)")
        columns = "resource, id, since"
        db.execute(f"CREATE TABLE IF NOT EXISTS {quote(self._reused)} ({columns}, PRIMARY KEY ({columns}))")
        if not db.rows(f"SELECT 1 FROM {quote(self._freed)} WHERE resource = ?", flow.first_resource):
            db.execute(f"INSERT INTO {quote(self._freed)} VALUES (?, 0, 0)", (flow.first_resource,))
        for name, statement in triggers.items():
            if db.one("SELECT sql FROM sqlite_master WHERE name = ?", name) != statement:
                db.execute(f"DROP TRIGGER IF EXISTS {quote(name)}")
                db.execute(statement)

    def needed_triggers(self, db: Transaction, flow: Flow) -> dict[str, str]:
        """Return CREATE TRIGGER by the trigger's name.  A table with AUTOINCREMENT needs none."""
        if not _reuses_ids(db, flow.resource):
            return {}
        changes = ChangeTable(db, self._system)
        table, id, freed = quote(flow.resource), quote(sql.key_columns(flow)[0]), quote(self._freed)
        is_ours = f"resource = {literal(flow.first_resource)}"
        counted = f"coalesce((SELECT seq FROM sqlite_sequence WHERE name = {literal(changes.name)}), 0)"
        latest = f"max({counted}, coalesce((SELECT max(seq) FROM {changes.table}), 0))"
        free = f"UPDATE {freed} SET highest = max(highest, OLD.{id}), version = {latest} WHERE {is_ours}"
        # An insert that is ignored leaves its note behind, which serves the next one too.
        is_noted = f"SELECT 1 FROM {quote(self._reused)} r WHERE r.{is_ours} AND r.id = next.id AND since > version"
        reuse = (
            f"INSERT INTO {quote(self._reused)} SELECT resource, next.id, {latest} + 1 "
            f"FROM {freed}, (SELECT coalesce(max({id}), 0) + 1 AS id FROM {table}) next "
            f"WHERE {is_ours} AND next.id <= highest AND NOT EXISTS ({is_noted})"
        )
        bodies = {
            "delete": f"AFTER DELETE ON {table} BEGIN {free}; END",
            "update": f"AFTER UPDATE OF {id} ON {table} WHEN NEW.{id} != OLD.{id} BEGIN {free}; END",
            "insert": f"BEFORE INSERT ON {table} WHEN NEW.{id} = {UNNUMBERED} BEGIN {reuse}; END",
        }
        named = {f"{self._reused}:{flow.first_resource}:{operation}": body for operation, body in bodies.items()}
        return {name: f"CREATE TRIGGER {quote(name)} {body}" for name, body in named.items()}


def _reuses_ids(db: Transaction, table: str) -> bool:
    return db.has(table) and _counted(db, table) is None


def _counted(db: Transaction, table: str) -> int | None:
    """The highest id that a table has had; None unless it has AUTOINCREMENT."""
    entry = db.entry(table)
    if not (entry and entry.kind == "table" and AUTOINCREMENT.search(entry.definition) and db.has("sqlite_sequence")):
        return None
    return int(db.one("SELECT seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE", table) or 0)
