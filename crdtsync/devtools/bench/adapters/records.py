"""Records of ten fields: as crdtsync maps, and as rows of a SQLite table.

Each method that returns a loop prepares its arguments first, so the loop holds only the calls that are measured.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crdtsync import Change
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.adapters.sqlite import SqliteNormal
from crdtsync.devtools.bench.datasets import FIELDS, Record
from crdtsync.devtools.bench.timing import CHECKED_READS
from crdtsync.errors import Overloaded

Operation = tuple[str, str | None, str]  # (key, field, value) updates a field; without a field it reads the record

CONSUMER = "bench"
# A rowid table: for rows of 1 kB it is faster than WITHOUT ROWID.
TABLE = f"CREATE TABLE IF NOT EXISTS records (key TEXT PRIMARY KEY, {', '.join(f'{name} TEXT' for name in FIELDS)})"
UPSERT = (
    f"INSERT INTO records VALUES (?{', ?' * len(FIELDS)}) "
    f"ON CONFLICT (key) DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in FIELDS)}"
)
SELECT = f"SELECT {', '.join(FIELDS)} FROM records WHERE key = ?"
UPDATE = {name: f"UPDATE records SET {name} = ? WHERE key = ?" for name in FIELDS}


class EmbeddedRecords(Embedded):
    """A map for each record."""

    title = "crdtsync, embedded, records as maps"

    def load(self, records: Mapping[str, Record]) -> None:
        """Store the records and move them from the memtable to the table on disk."""
        self.writer(records)()
        self.reopen()

    def writer(self, records: Mapping[str, Record]) -> Callable[[], None]:
        """Return a loop that writes each record with one call."""
        node, pairs = self.node, list(records.items())

        def loop() -> None:
            for key, record in pairs:
                node.map(key).update(record)

        return loop

    def loader(self, records: Mapping[str, Record], at_once: int) -> Callable[[], None]:
        """Return a loop that writes the records in atomic batches, retrying under backpressure."""
        node, pairs = self.node, list(records.items())

        def loop() -> None:
            first = 0
            while first < len(pairs):
                with suppress(Overloaded):  # the batch has already waited, and changed nothing
                    with node.batch():
                        for key, record in pairs[first : first + at_once]:
                            node.map(key).update(record)
                    first += at_once

        return loop

    def count(self) -> int:
        """Return the number of records, from the number of rows."""
        return self.rows_held() // len(FIELDS)

    def mixer(self, operations: Sequence[Operation]) -> Callable[[], Iterable[Any]]:
        """Return a loop that runs the operations and returns the last records that it read."""
        node = self.node

        def loop() -> Iterable[Any]:
            last: deque[Any] = deque(maxlen=CHECKED_READS)
            keep = last.append
            for key, field, value in operations:
                if field is None:
                    keep(node.get(key))
                else:
                    node.map(key)[field] = value
            return last

        return loop

    def backlog_reader(self, records: Mapping[str, Record]) -> Callable[[], list[Change]]:
        """Store the records while a consumer is away. Return a loop in which it catches up, committing each batch."""
        self.node.consumer(CONSUMER, records=True, snapshot=False).close()
        self.load(records)

        def loop() -> list[Change]:
            changes: list[Change] = []
            with self.node.consumer(CONSUMER, records=True) as consumer:
                while (batch := consumer.next(timeout=0)) is not None:
                    changes += batch
                    consumer.commit()
            return changes

        return loop

    def stored(self, keys: Iterable[str]) -> list[Record | None]:
        """Return the records under these keys."""
        return [self.node.get(key) for key in keys]


class SqliteRecords(SqliteNormal):
    """A column for each field, cached prepared statements, one transaction for each operation."""

    title = "SQLite, WAL, synchronous=NORMAL, a column per field"

    def connect(self) -> None:
        """Open the connection, and create the table of records."""
        super().connect()
        self.connection.execute(TABLE)
        self.connection.row_factory = sqlite3.Row  # the cheapest form of a record that has its field names
        self.execute = self.connection.cursor().execute

    def load(self, records: Mapping[str, Record]) -> None:
        """Store the records and move them from the WAL to the database file."""
        self.execute("BEGIN")
        self.writer(records)()
        self.execute("COMMIT")
        self.make_durable()

    def writer(self, records: Mapping[str, Record]) -> Callable[[], None]:
        """Return a loop that upserts each record."""
        execute, rows = self.execute, [(key, *record.values()) for key, record in records.items()]

        def loop() -> None:
            for row in rows:
                execute(UPSERT, row)

        return loop

    def loader(self, records: Mapping[str, Record], at_once: int) -> Callable[[], None]:
        """Return a loop that upserts the records in transactions, each with one `executemany`."""
        connection, rows = self.connection, [(key, *record.values()) for key, record in records.items()]

        def loop() -> None:
            for first in range(0, len(rows), at_once):
                connection.execute("BEGIN")
                connection.executemany(UPSERT, rows[first : first + at_once])
                connection.execute("COMMIT")

        return loop

    def count(self) -> int:
        """Return the number of records."""
        return int(self.execute("SELECT count(*) FROM records").fetchone()[0])

    def mixer(self, operations: Sequence[Operation]) -> Callable[[], Iterable[Any]]:
        """Return a loop that runs the operations and returns the last records that it read."""
        execute = self.execute
        bound = [(None, (key,)) if field is None else (UPDATE[field], (value, key)) for key, field, value in operations]

        def loop() -> Iterable[Any]:
            last: deque[Any] = deque(maxlen=CHECKED_READS)
            keep = last.append
            for update, arguments in bound:
                if update is None:
                    keep(execute(SELECT, arguments).fetchone())
                else:
                    execute(update, arguments)
            return last

        return loop

    def stored(self, keys: Iterable[str]) -> list[Record | None]:
        """Return the records under these keys."""
        rows = (self.execute(SELECT, (key,)).fetchone() for key in keys)
        return [None if row is None else dict(row) for row in rows]
