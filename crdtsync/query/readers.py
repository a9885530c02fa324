"""The connections that run queries, and the limits that they run under.

The compiler emits nothing but a `select` over the index's tables. Independently of that, a reader's connection refuses
to write, to attach a file and to run a pragma.

SQLite's own memory limit would apply to the whole process, which belongs to the application. So the length of one value
is limited instead, and the result is counted as it is read.
"""

from __future__ import annotations

import re
import sqlite3
import threading
import time
from collections.abc import Sequence

import msgspec

from crdtsync.errors import CrdtsyncError, QueryTimeout, QueryTooLarge
from crdtsync.query.callbacks import PATTERN_MAX, Callbacks
from crdtsync.query.compiler import Plan
from crdtsync.query.database import Database
from crdtsync.query.decimals import Cell
from crdtsync.query.results import Rows
from crdtsync.query.tokens import error_at
from crdtsync.support.clock import monotonic
from crdtsync.support.placeholders import bindings

IDLE_MAX = 8  # connections that are kept for the next queries
TICK = 0.02  # s between two looks at the deadlines of running queries
IDLE_TICKS = 50  # without a query, after which the watchdog's thread ends
BUFFERS_MIN = 8  # a value may have at most this part of the memory limit
LENGTH_MAX = 2**31 - 1
ROW_BYTES, CELL_BYTES = 200, 60  # that Python needs besides the contents
MMAP_BYTES = 1 << 30
ALLOWED = frozenset(
    (
        sqlite3.SQLITE_SELECT,
        sqlite3.SQLITE_READ,
        sqlite3.SQLITE_FUNCTION,
        sqlite3.SQLITE_RECURSIVE,
        sqlite3.SQLITE_TRANSACTION,
    )
)
_pack = msgspec.msgpack.Encoder().encode


class NeedsWide(Exception):
    """The query has to be compiled for wide decimals and run again."""


def timed_out(seconds: float, doing: str = "running") -> QueryTimeout:
    """Return the error for a query that has used up its time."""
    return QueryTimeout(f"The query was still {doing} after {seconds:g} s.")


class Reader:
    """One connection. Between `begin` and `end` it sees the index as it was at `begin`."""

    def __init__(self, database: Database, bytes_max: int) -> None:
        self.connection = connection = database.connect()
        self.deadline = 0.0
        self.begun = False
        self._bytes_max = bytes_max
        self._buffers = 0  # for which the length of a value is limited
        self._callbacks = Callbacks(connection)
        self._cursor = connection.cursor()
        for pragma in ("query_only = on", "temp_store = file", f"mmap_size = {MMAP_BYTES}"):
            connection.execute(f"pragma {pragma}")
        # The first use of each declares a table, which the authorizer would take for a write.
        connection.execute("select 1 from json_each('[]'), json_tree('[]')").fetchall()
        connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        connection.setlimit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_MAX)
        connection.set_authorizer(lambda action, *_: sqlite3.SQLITE_OK if action in ALLOWED else sqlite3.SQLITE_DENY)

    def begin(self) -> None:
        """Take a snapshot."""
        self._cursor.execute("begin")
        self._cursor.execute("select 1 from sqlite_schema limit 0").fetchall()
        self.begun = True

    def end(self) -> None:
        """Release the snapshot."""
        self.connection.rollback()
        self.begun = False

    def run(self, plan: Plan, cells: Sequence[Cell], timeout: float) -> Rows:
        """Return the result of a query. Raises NeedsWide, QueryError, QueryTimeout, QueryTooLarge and sqlite3.Error."""
        callbacks, columns = self._callbacks, plan.columns
        callbacks.met_wide = False
        if plan.buffers != self._buffers:
            self._buffers = plan.buffers
            self.connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self._length_max())
        rows, room, overhead = Rows(), self._bytes_max, ROW_BYTES + CELL_BYTES * len(columns)
        rows.columns = columns
        try:
            for row in self._cursor.execute(plan.sql, bindings(cells)):
                room -= overhead + len(_pack(row))
                if room < 0:
                    raise QueryTooLarge(f"The result needs more than {self._bytes_max:,} bytes of memory.")
                rows.append(dict(zip(columns, row)))  # noqa: B905 - `strict` takes a third of this line's time
        except BaseException as error:
            self._cursor.close()  # ends the statement
            self._cursor = self.connection.cursor()
            if isinstance(error, sqlite3.Error) and (ours := self._translated(error, plan, timeout)) is not None:
                raise ours from None
            raise
        if callbacks.met_wide and not plan.wide:
            raise NeedsWide
        for name, read in plan.readers:
            if monotonic() > self.deadline:
                raise timed_out(timeout)
            try:
                for found in rows:
                    found[name] = read(found[name])
            except (ValueError, RecursionError):
                problem = f"The JSON in the column {name!r} is nested too deeply, or has a number that is too long"
                raise error_at(plan.statement.text, plan.statement.select.at, problem) from None
        return _explained(rows, plan) if plan.statement.explain else rows

    def _length_max(self) -> int:
        """Return the size of one value at which all that the query can hold at once fit into the memory limit."""
        return min(self._bytes_max // max(BUFFERS_MIN, self._buffers), LENGTH_MAX)

    def _translated(self, error: sqlite3.Error, plan: Plan, timeout: float) -> CrdtsyncError | NeedsWide | None:
        """Return what SQLite's error means, or None if it is not the query's fault."""
        code, message = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF, str(error)
        problem, self._callbacks.problem = self._callbacks.problem, ""
        if code == sqlite3.SQLITE_INTERRUPT:
            return timed_out(timeout)
        if code == sqlite3.SQLITE_TOOBIG:
            return QueryTooLarge(f"A value or a row of the query has more than {self._length_max():,} bytes.")
        if code == sqlite3.SQLITE_FULL:  # a reader writes nothing but temporary files
            hint = "Sort or group fewer rows, or free space in TMPDIR."
            return QueryTooLarge("The disk has no room for the temporary files of the query.", hint=hint)
        if code not in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_MISMATCH):
            return None
        if not plan.wide and (self._callbacks.met_wide or message == "integer overflow"):
            return NeedsWide()
        message = problem or _with_names(message[:200], plan)
        called = [at for name, at in plan.calls.items() if re.search(rf"\b{name}\(\)|function: {name}$", message)]
        at = called[0] if called else plan.statement.select.at
        return error_at(plan.statement.text, at, message[:1].upper() + message[1:])


def _with_names(text: str, plan: Plan) -> str:
    """Replace the generated names in SQLite's text by those of the query."""
    return re.sub(r"\w+", lambda word: plan.names.get(word[0], word[0]), text)


def _explained(rows: Rows, plan: Plan) -> Rows:
    """Return SQLite's plan as one indented line for each step."""
    depths, lines = {0: -1}, []
    for row in rows:
        depths[row["id"]] = depth = depths.get(row["parent"], -1) + 1
        step = re.sub(r" \((c\d+|key|ANY)\b.*?\)(?= LEFT-JOIN|$)", "", row["detail"])
        lines.append(["  " * depth + _with_names(step, plan)])
    return Rows.of(["plan"], lines)


class Readers:
    """Lends out readers, and interrupts the queries that run past their deadline. Thread-safe."""

    def __init__(self, database: Database, bytes_max: int) -> None:
        self._database, self._bytes_max = database, bytes_max
        self._lock = threading.Lock()
        self._idle: list[Reader] = []
        self._busy: set[Reader] = set()
        self._watchdog: threading.Thread | None = None
        self._quiet_ticks = 0
        self._closed = False

    def take(self, deadline: float) -> Reader:
        """Return a reader that sees the index as it is now. No write may be in progress."""
        with self._lock:
            reader = self._idle.pop() if self._idle else Reader(self._database, self._bytes_max)
            if not reader.begun:
                reader.begin()
            reader.deadline, self._quiet_ticks = deadline, 0
            if self._watchdog is None:
                watchdog = threading.Thread(target=self._watch, name="crdtsync-query-limits", daemon=True)
                watchdog.start()
                self._watchdog = watchdog
            self._busy.add(reader)
        return reader

    def give_back(self, reader: Reader) -> None:
        """Take a reader back. It keeps its snapshot for the next query, unless there has been a write."""
        with self._lock:
            self._busy.remove(reader)
            if len(self._idle) >= IDLE_MAX or self._closed:
                reader.connection.close()
                return
            if not reader.begun or not reader.connection.in_transaction:
                reader.end()
            self._idle.append(reader)

    def outdate(self) -> None:
        """Give up the snapshots, because the index is about to be written. Running queries keep theirs to their end."""
        with self._lock:
            for reader in self._idle:
                if reader.begun:
                    reader.end()
            for reader in self._busy:
                reader.begun = False

    def close(self) -> None:
        """Interrupt the running queries, wait for them, and close all connections."""
        with self._lock:
            self._closed = True
            for reader in self._idle:
                reader.connection.close()
            self._idle.clear()
            watchdog = self._watchdog
        if watchdog is not None:
            watchdog.join()

    def _watch(self) -> None:
        # A progress handler would need the GIL all the time, and could not tell a slow step from a fast one.
        while True:
            time.sleep(TICK)
            with self._lock:
                for reader in self._busy:
                    if self._closed or monotonic() > reader.deadline:
                        reader.connection.interrupt()
                self._quiet_ticks += 1
                if not self._busy and (self._closed or self._quiet_ticks > IDLE_TICKS):
                    self._watchdog = None
                    return
