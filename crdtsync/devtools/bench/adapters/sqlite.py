"""SQLite in WAL mode, as a well-known embedded store."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

from crdtsync.devtools.bench.adapters.base import Adapter

BUSY = 60.0  # seconds that a writer waits for the database lock
TABLE = "CREATE TABLE IF NOT EXISTS rows (key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID"
PUT = "INSERT INTO rows VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


class Sqlite(Adapter):
    """WAL, synchronous=FULL: one transaction for each call of put_all and of a committer."""

    title = "SQLite, WAL, synchronous=FULL"
    semantics = "one machine, transactions"
    durability = "synced by every transaction (synchronous=FULL)"
    keeps = "disk"
    synchronous = "FULL"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.file = directory / "sqlite.db"
        self.connections: list[sqlite3.Connection] = []
        self.connection = self.connect()
        self.connection.execute(TABLE)

    @classmethod
    def version(cls) -> str:
        """Return the version of this Python's SQLite library."""
        return sqlite3.sqlite_version

    def connect(self) -> sqlite3.Connection:
        """Open a connection with the measured settings."""
        connection = sqlite3.connect(self.file, timeout=BUSY, isolation_level=None, check_same_thread=False)
        self.connections.append(connection)
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute(f"PRAGMA synchronous={self.synchronous}")
        return connection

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
        """Return a function that commits one transaction on a dedicated connection."""
        connection, numbers = self.connect(), count()

        def commit(writes: int) -> None:
            if writes == 1:  # a statement on its own is a transaction, and saves two calls
                connection.execute(PUT, (f"{thread}:{next(numbers)}", "1"))
                return
            connection.execute("BEGIN IMMEDIATE")
            for _ in range(writes):
                connection.execute(PUT, (f"{thread}:{next(numbers)}", "1"))
            connection.execute("COMMIT")

        return commit

    def committed(self) -> int:
        """Return the number of rows."""
        return int(self.connection.execute("SELECT count(*) FROM rows").fetchone()[0])

    def close(self) -> None:
        """Close all connections."""
        for connection in self.connections:
            connection.close()


class SqliteNormal(Sqlite):
    """SQLite without a sync per transaction."""

    title = "SQLite, WAL, synchronous=NORMAL"
    durability = "survives kill -9 when a call returns; synced by the next checkpoint"
    keeps = "process"
    synchronous = "NORMAL"
