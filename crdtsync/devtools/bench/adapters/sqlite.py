"""SQLite in WAL mode, as a well-known embedded store."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

from crdtsync.devtools.bench.adapters.base import Adapter

CACHE_KIB = 256 * 1024  # about as much memory as crdtsync takes under sustained writes
TABLE = "CREATE TABLE IF NOT EXISTS rows (key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID"
PUT = "INSERT INTO rows VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


class Sqlite(Adapter):
    """WAL, synchronous=FULL: one transaction for each call of put_all and of a committer."""

    title = "SQLite, WAL, synchronous=FULL"
    semantics = "one process (locking_mode=EXCLUSIVE), transactions"
    durability = "synced by every transaction (synchronous=FULL)"
    keeps = "disk"
    synchronous = "FULL"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._turn = threading.Lock()  # of the threads that share the connection
        self.connect()

    @classmethod
    def version(cls) -> str:
        """Return the version of this Python's SQLite library."""
        return sqlite3.sqlite_version

    def connect(self) -> None:
        """Open the only connection. Like a node, it keeps its files to itself, so no call has to lock them."""
        self.connection = sqlite3.connect(self.directory / "sqlite.db", isolation_level=None, check_same_thread=False)
        self.connection.execute("PRAGMA locking_mode=EXCLUSIVE")  # first, so that the WAL needs no shared memory
        self.connection.execute("PRAGMA journal_mode=WAL")
        self.connection.execute(f"PRAGMA synchronous={self.synchronous}")
        self.connection.execute(f"PRAGMA cache_size=-{CACHE_KIB}")
        self.connection.execute(TABLE)

    def reopen(self) -> float:
        """Close the database, which checkpoints its WAL, and open it again."""
        begin = self.clock()
        self.close()
        seconds = self.clock() - begin
        self.connect()
        return seconds

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Write all keys in one transaction."""
        self.connection.execute("BEGIN IMMEDIATE")
        self.connection.executemany(PUT, ((key, value) for key in keys))
        self.connection.execute("COMMIT")

    def put_record(self, key: str, value: str) -> None:
        """Write one key in its own transaction."""
        self.connection.execute(PUT, (key, value))

    def get_record(self, key: str) -> object:
        """Read one value."""
        row = self.connection.execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchone()
        return row[0] if row else None

    def scan_records(self, key: str, count: int) -> int:
        """Read up to `count` values starting at `key`, and return how many there were."""
        query = "SELECT key, value FROM rows WHERE key >= ? ORDER BY key LIMIT ?"
        return len(self.connection.execute(query, (key, count)).fetchall())

    def make_durable(self) -> bool:
        """Run a checkpoint, unless every transaction is already synced."""
        if self.keeps != "disk":
            self.connection.execute("PRAGMA wal_checkpoint(FULL)")
        return True

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """Return the values."""
        query = "SELECT value FROM rows WHERE key = ?"
        found = {key: self.connection.execute(query, (key,)).fetchone() for key in keys}
        return {key: row[0] if row else None for key, row in found.items()}

    def committer(self, thread: int) -> Callable[[int], None]:
        """Return a function that commits one transaction. Threads take turns, as SQLite has one writer at a time."""
        execute, numbers = self.connection.execute, count()

        def commit(writes: int) -> None:
            with self._turn:
                if writes == 1:  # a statement on its own is a transaction, and saves two calls
                    execute(PUT, (f"{thread}:{next(numbers)}", "1"))
                    return
                execute("BEGIN IMMEDIATE")
                for _ in range(writes):
                    execute(PUT, (f"{thread}:{next(numbers)}", "1"))
                execute("COMMIT")

        return commit

    def committed(self) -> int:
        """Return the number of rows."""
        return int(self.connection.execute("SELECT count(*) FROM rows").fetchone()[0])

    def close(self) -> None:
        """Close the connection."""
        self.connection.close()


class SqliteNormal(Sqlite):
    """SQLite without a sync per transaction."""

    title = "SQLite, WAL, synchronous=NORMAL"
    durability = "survives kill -9 when a call returns; synced by the next checkpoint"
    keeps = "process"
    synchronous = "NORMAL"
