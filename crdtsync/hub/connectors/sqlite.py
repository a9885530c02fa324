"""SQLite: triggers record changes in a table that the hub follows, and the hub writes by upsert.

The change table has untyped columns `v0`, `v1`, ..., so every value keeps its storage class.  Each of its rows names
the columns that it holds.  SQLite has one writer at a time, so the sequence is in commit order and serves as both
version and position.
"""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from datetime import time as time_of_day
from functools import cached_property, lru_cache
from typing import Annotated, Any

from crdtsync.hub import jsontext
from crdtsync.hub.connector import IDLE_SECONDS, Connector, Event, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.sql import literal, quote, quoted
from crdtsync.hub.spec import Flow, Table
from crdtsync.hub.units import Seconds

PAGE_ROWS = 1000
PRUNE_SECONDS = 1.0
FIXED_COLUMNS = "seq INTEGER PRIMARY KEY AUTOINCREMENT, op TEXT, at REAL, own INTEGER DEFAULT 0, layout TEXT"
NOW = "round((julianday('now') - 2440587.5) * 86400, 3)"
RESCAN = "rescan"  # the `op` of a row that stands for changes that were not recorded
KINDS = {"JSON": "json", "BOOL": "boolean", "BOOLEAN": "boolean"}  # declared types that SQLite has no storage class for


class Settings(Table, kw_only=True):
    path: Annotated[str, about("The database file, relative to the hub file. The hub does not create it.")]
    timeout: Annotated[Seconds, about("How long to wait for another writer's lock.")] = Seconds(10)
    check_interval: Annotated[Seconds, about("How often to look for a commit, with `PRAGMA data_version`.")] = Seconds(
        0.01
    )

    def __post_init__(self) -> None:
        if not self.path or self.path == ":memory:":
            raise ValueError("`path` must name a database file")


@dataclass
class Layout:
    """The columns of a table."""

    columns: list[str]
    kinds: dict[str, str]  # of the columns that are decoded
    address: list[str]  # the row id, or the primary key of a table that has none
    generated: set[str]

    def writable(self, data: dict[str, Any]) -> dict[str, Any]:
        """The values of a record as SQLite takes them."""
        names = (name for name in data if name not in self.generated)
        return {name: _storable(data[name], self.kinds.get(name)) for name in names}


class SQLite(Connector):
    Settings = Settings
    marks_own_writes = True

    @cached_property
    def db(self) -> sqlite3.Connection:
        path = self.folder / self.settings.path
        if not path.is_file():
            raise Unavailable(f"The database {path} does not exist. Create it, or correct `path`.")
        self.inode = path.stat().st_ino
        db = sqlite3.connect(path, timeout=self.settings.timeout, isolation_level=None, check_same_thread=False)
        db.text_factory = _text
        db.execute("PRAGMA foreign_keys = ON")
        return db

    @property
    def changes(self) -> str:
        return f"crdtsync_{self.system.name}_changes"

    def close(self) -> None:
        if db := self.__dict__.pop("db", None):
            db.close()

    @contextmanager
    def _transaction(self, kind: str = "DEFERRED") -> Iterator[None]:
        with self._errors(), self.db:
            self.db.execute(f"BEGIN {kind}")
            yield

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            raise Unavailable(f"SQLite cannot use {self.settings.path}: {error}.") from None

    def _require_same_file(self) -> None:
        """An open connection goes on using a file that was moved, where the application no longer looks."""
        path = self.folder / self.settings.path
        if not path.is_file() or path.stat().st_ino != self.inode:
            raise Unavailable(f"The database {path} was removed or replaced. The hub opens it again.")

    def _one(self, query: str, *parameters: Any) -> Any:
        rows = self.db.execute(query, parameters).fetchall()
        return rows[0][0] if rows else None

    def _columns(self, table: str) -> list[tuple[str, str, int]]:
        query = "SELECT name, upper(type), pk FROM pragma_table_xinfo(?) WHERE hidden != 1"
        return self.db.execute(query, (table,)).fetchall()

    def _layout(self, table: str) -> Layout:
        query = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE AND rootpage"
        if not self._one(query, table):
            raise Unavailable(f"{self.settings.path} has no table {table!r}. Create it, or correct `resource`.")
        columns = self._columns(table)
        try:
            self.db.execute(f"SELECT _rowid_ FROM {quote(table)} LIMIT 0")
            address = ["_rowid_"]
        except sqlite3.OperationalError:
            address = [name for name, _, rank in sorted(columns, key=lambda column: column[2]) if rank]
        kinds = {name: KINDS[declared] for name, declared, _ in columns if declared in KINDS}
        generated = self.db.execute("SELECT name FROM pragma_table_xinfo(?) WHERE hidden", (table,))
        return Layout([name for name, _, _ in columns], kinds, address, {name for (name,) in generated})

    def _sequence(self) -> int:
        """The number of the latest change, or 0."""
        if not self._one("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'"):
            return 0
        return self._one("SELECT seq FROM sqlite_sequence WHERE name = ?", self.changes) or 0

    def validate(self) -> list[Problem]:
        return [problem for flow in self.flows for problem in sql.flow_problems(flow)]

    def check(self) -> list[Problem]:
        with self._transaction("IMMEDIATE"):  # which fails if the file cannot be written
            found = [problem for flow in self.flows for problem in self._check(flow)]
            if self._one("PRAGMA journal_mode") != "wal":
                message = "The hub's reads briefly block other writers. Run: PRAGMA journal_mode = WAL;"
                found.append(Problem(message, key="path", warning=True))
        return found

    def _check(self, flow: Flow) -> Iterator[Problem]:
        table, keys = flow.resource, sql.key_columns(flow)
        try:
            layout = self._layout(table)
        except Unavailable as error:
            yield Problem(str(error), flow, "resource")
            return
        for key, name in sql.missing_columns(flow, layout.columns):
            fix = f"ALTER TABLE {quote(table)} ADD COLUMN {quote(name)};"
            yield Problem(f"The table {table} has no column {name!r}. Correct `{key}`, or run: {fix}", flow, key)
        unique = [{name for name, _, rank in self._columns(table) if rank}]
        query = 'SELECT name FROM pragma_index_list(?) WHERE "unique" AND NOT partial'
        for (index,) in self.db.execute(query, (table,)).fetchall():
            unique.append({name for (name,) in self.db.execute("SELECT name FROM pragma_index_info(?)", (index,))})
        if set(keys) <= set(layout.columns) and not any(columns and columns <= set(keys) for columns in unique):
            fix = f"CREATE UNIQUE INDEX {quote('_'.join([table, *keys]))} ON {quote(table)} ({quoted(keys)});"
            message = f"The key of {table} is not unique, so several rows can be one record. Run: {fix}"
            yield Problem(message, flow, "key", warning=not flow.outbound)

    # Reading

    def _triggers(self) -> tuple[dict[str, str], int]:
        """The triggers that the inbound flows need, by name, and the most values that one of them records."""
        triggers, width = {}, 0
        for table in dict.fromkeys(flow.resource for flow in self.flows if flow.inbound):
            layout = self._layout(table)
            used = set()
            for flow in (flow for flow in self.flows if flow.inbound and flow.resource == table):
                sql.require_columns(flow, layout.columns)
                used.update(sql.key_columns(flow))
            keys = [name for name in layout.columns if name in used]
            described = literal(json.dumps([table, layout.columns, keys, layout.kinds]))
            # The row is read again, because another trigger may have changed it since NEW was made.
            found = " AND ".join(f"t.{quote(name)} = NEW.{quote(name)}" for name in layout.address)
            row, source = [f"t.{quote(name)}" for name in layout.columns], f" FROM {quote(table)} t WHERE {found}"
            for op, values, rest in (
                ("insert", row, source),
                ("update", [*row, *(f"OLD.{quote(name)}" for name in keys)], source),
                ("delete", [f"OLD.{quote(name)}" for name in layout.columns], ""),
            ):
                name, width = f"{self.changes}:{table}:{op}", max(width, len(values))
                targets = ", ".join(f"v{index}" for index in range(len(values)))
                triggers[name] = (
                    f"CREATE TRIGGER {quote(name)} AFTER {op.upper()} ON {quote(table)} BEGIN "
                    f"INSERT INTO {quote(self.changes)} (op, at, layout, {targets}) "
                    f"SELECT '{op}', {NOW}, {described}, {', '.join(values)}{rest}; END"
                )
        return triggers, width

    def _installed(self) -> dict[str, str]:
        query = "SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND name GLOB ?"
        return dict(self.db.execute(query, (f"{self.changes}:*",)))

    def _install(self, *, first_start: bool) -> None:
        """Bring the change table and the triggers up to date.  Anything that they missed calls for a rescan."""
        with self._transaction():
            if self._columns(self.changes) and self._installed() == self._triggers()[0]:
                return
        with self._transaction("IMMEDIATE"):
            (triggers, width), installed, changes = self._triggers(), self._installed(), quote(self.changes)
            self.db.execute(f"CREATE TABLE IF NOT EXISTS {changes} ({FIXED_COLUMNS})")
            present = {name for name, _, _ in self._columns(self.changes)}
            for column in (f"v{index}" for index in range(width)):
                if column not in present:
                    self.db.execute(f"ALTER TABLE {changes} ADD COLUMN {column}")
            for name in installed:
                self.db.execute(f"DROP TRIGGER {quote(name)}")
            for statement in triggers.values():
                self.db.execute(statement)
            if not first_start and not triggers.items() <= installed.items():
                self.db.execute(f"INSERT INTO {changes} (op) VALUES ('{RESCAN}')")

    def _resume(self, position: int | None) -> int:
        """Where to read on.  Calls for a rescan if the change table does not continue from the position."""
        changes = quote(self.changes)
        with self._transaction("IMMEDIATE"):
            latest = self._sequence()
            pruned: int = (self._one(f"SELECT min(seq) FROM {changes}") or latest + 1) - 1
            if position is None or pruned <= position <= latest:
                return pruned if position is None else position
            if position > latest:  # an older copy of the file: jump past every version that the hub has seen
                self.db.execute(f"UPDATE {changes} SET seq = seq + ?", (jump := max(position, time.time_ns() // 1000),))
                latest += jump
            self.db.execute(f"INSERT INTO {changes} (seq, op) VALUES (?, '{RESCAN}')", (latest + 1,))
            return position

    def stream(self, position: Any) -> Iterator[Page]:
        with self._errors():
            schema = self._one("PRAGMA schema_version")
            self._install(first_start=position is None)
            position = self._resume(position)
            yield Page(position=position)
            pruned, pruned_at = -1, 0.0
            while True:
                seen = self._one("PRAGMA data_version")
                if schema != (schema := self._one("PRAGMA schema_version")):
                    self._install(first_start=False)
                rows = self._changes_after(position, PAGE_ROWS)
                if rows:
                    position = rows[-1][0]
                    events = [_event(row) for row in rows if row[1] != RESCAN]
                    yield Page(events, position, rescan=len(events) < len(rows))
                if pruned != position and time.monotonic() > pruned_at + PRUNE_SECONDS:
                    pruned, pruned_at = position if self._prune(position) else pruned, time.monotonic()
                if not rows and not self._await_commit(seen):
                    yield Page()

    def _changes_after(self, position: int, limit: int = -1) -> list[Any]:
        query = f"SELECT * FROM {quote(self.changes)} WHERE seq > ? ORDER BY seq LIMIT ?"
        return self.db.execute(query, (position, limit)).fetchall()

    def _await_commit(self, seen: int) -> bool:
        """Whether another connection committed within IDLE_SECONDS."""
        deadline = time.monotonic() + IDLE_SECONDS
        while self._one("PRAGMA data_version") == seen:
            if time.monotonic() > deadline:
                self._require_same_file()
                return False
            time.sleep(min(max(self.settings.check_interval, 0.001), IDLE_SECONDS))
        return True

    def _prune(self, position: int) -> bool:
        """Delete the consumed changes, unless that means waiting for another writer."""
        self.db.execute("PRAGMA busy_timeout = 0")
        try:
            self.db.execute(f"DELETE FROM {quote(self.changes)} WHERE seq <= ?", (position,))
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            return False
        finally:
            self.db.execute(f"PRAGMA busy_timeout = {int(self.settings.timeout * 1000)}")
        return True

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        table, total = quote(flow.resource), None
        while True:
            with self._transaction():
                layout, version = self._layout(flow.resource), self._sequence()
                total = self._one(f"SELECT count(*) FROM {table}") if total is None else total
                order, skip = quoted(layout.address), len(layout.address)
                after = f"WHERE ({order}) > ({', '.join('?' * skip)})" if position else ""
                query = f"SELECT {order}, {quoted(layout.columns)} FROM {table} {after} ORDER BY {order} LIMIT ?"
                rows = self.db.execute(query, [*(position or ()), PAGE_ROWS]).fetchall()
            position = list(rows[-1][:skip]) if rows else position
            records = (_record(layout.columns, row[skip:], layout.kinds) for row in rows)
            yield Page([Event(flow.resource, data, version=version, current=True) for data in records], position, total)
            if len(rows) < PAGE_ROWS:
                return

    # Writing

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        try:
            with self._transaction("IMMEDIATE"):
                self._require_same_file()
                layout = self._layout(flow.resource)
                sql.require_columns(flow, layout.columns)
                results = [self._write(flow, layout, write) for write in writes]
                self._commit()
                return results
        except _Refused as error:  # by a deferred constraint, or by one that rolls the transaction back
            if len(writes) == 1:
                return [Result("rejected", str(error))]
            return [result for write in writes for result in self.write(flow, [write])]

    def _commit(self) -> None:
        try:
            self.db.commit()
        except sqlite3.IntegrityError as error:
            raise _Refused(f"SQLite refused the row: {error}.") from None

    def _write(self, flow: Flow, layout: Layout, write: Write) -> Result:
        if reason := sql.unknown_column(flow, write, layout.columns):
            return Result("rejected", reason)
        table, before = quote(flow.resource), self._sequence()
        where, key = " AND ".join(f"{quote(name)} = ?" for name in write.key_data), list(write.key_data.values())

        def stored() -> dict[str, Any] | None:
            rows = self.db.execute(f"SELECT {quoted(layout.columns)} FROM {table} WHERE {where}", key).fetchall()
            return _record(layout.columns, rows[0], layout.kinds) if rows else None

        try:
            old = stored()
            if write.deleted:
                self.db.execute(f"DELETE FROM {table} WHERE {where}", key)
            elif old is None and flow.creates:
                row = layout.writable(write.data) | write.key_data
                marks = ", ".join("?" * len(row))
                self.db.execute(f"INSERT OR ABORT INTO {table} ({quoted(row)}) VALUES ({marks})", [*row.values()])
            elif old is not None and (row := layout.writable(write.changed)):
                assignments = ", ".join(f"{quote(name)} = ?" for name in row)
                self.db.execute(f"UPDATE OR ABORT {table} SET {assignments} WHERE {where}", [*row.values(), *key])
        except (sqlite3.IntegrityError, sqlite3.DataError, UnicodeError) as error:
            reason = f"SQLite refused the row: {error}."
            if not self.db.in_transaction:
                raise _Refused(reason) from None
            return Result("rejected", reason)
        new, version = stored(), self._sequence()
        if version > before and (touched := new or old):
            self._mark_own(flow.resource, {name: touched[name] for name in write.key_data}, before)
        if new is None:
            return Result()
        return Result(event=Event(flow.resource, new, version=version, current=True, own=version > before))

    def _mark_own(self, table: str, key: dict[str, Any], before: int) -> None:
        """What the application's triggers did to other rows in response remains the application's edit."""
        for event in (_event(row) for row in self._changes_after(before)):
            if event.resource == table and all(event.data.get(name) == value for name, value in key.items()):
                self.db.execute(f"UPDATE {quote(self.changes)} SET own = 1 WHERE seq = ?", (event.version,))


class _Refused(Exception):
    """A row of a batch failed the complete transaction."""


_parsed_layout = lru_cache(maxsize=256)(json.loads)


def _event(row: Sequence[Any]) -> Event:
    sequence, op, at, own, layout, *values = row
    table, columns, keys, kinds = _parsed_layout(layout)
    data, previous = _record(columns, values, kinds), None
    if op == "update":
        old = _record(keys, values[len(columns) :], kinds)
        previous = old if any(data[name] != value for name, value in old.items()) else None
    return Event(table, data, op == "delete", time=at, version=sequence, own=bool(own), previous=previous, type=op)


def _record(columns: Sequence[str], values: Sequence[Any], kinds: dict[str, str]) -> dict[str, Any]:
    data = dict(zip(columns, values, strict=False))
    for name, kind in kinds.items():
        value = data.get(name)
        if kind == "boolean" and value in (0, 1):
            data[name] = bool(value)
        elif kind == "json" and isinstance(value, str):
            try:
                data[name] = jsontext.loads(value)
            except ValueError:  # SQLite does not enforce declared types, so it stays text
                pass
    return data


def _text(raw: bytes) -> str | bytes:
    """SQLite accepts text that is not UTF-8.  It is read as bytes, so that it does not stop the stream."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw


def _storable(value: Any, kind: str | None) -> Any:
    if value is None:
        return None
    if kind == "json" or isinstance(value, list | dict):
        return jsontext.dumps(value).decode()
    if isinstance(value, str | bytes | float) or (isinstance(value, int) and -(1 << 63) <= value < 1 << 63):
        return value
    if isinstance(value, datetime):
        return value.isoformat(" ")  # as SQLite's own functions write it
    if isinstance(value, date | time_of_day):
        return value.isoformat()
    return value.total_seconds() if isinstance(value, timedelta) else str(value)
