"""Tells that a file which the hub only writes has gone back to an earlier state.

Each batch stamps the file with a growing number, which the hub notes.  A file with a lower one was restored.  The next
batch records that as the file's epoch, before its own stamp hides it.
"""

from __future__ import annotations

import threading
import time

from xxhash import xxh3_64_hexdigest

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite.database import Transaction

NOTE = "stamp"

_noting = threading.Lock()  # each flow writes in a thread of its own


class WriteStamps:
    def __init__(self, notes: Notes, system: str) -> None:
        self._notes, self._name = notes, f"crdtsync_{system}_writes"

    def committed(self) -> int:
        """The stamp that every transaction which begins after this call must find."""
        return self._notes.get(NOTE) or 0

    def epoch(self, db: Transaction, table: str, expected: int) -> str:
        """The table's entry in the catalogue shows that it was altered or replaced."""
        query = "SELECT rowid, rootpage, sql FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
        return xxh3_64_hexdigest(repr((db.rows(query, table), self._read(db, expected)[0])).encode())

    def _read(self, db: Transaction, expected: int) -> tuple[int, int]:
        rows = db.rows(f"SELECT epoch, stamp FROM {quote(self._name)}") if db.has(self._name) else []
        epoch, stamp = rows[0] if rows else (0, 0)
        return (expected, expected) if stamp < expected else (epoch, stamp)

    def stamp(self, db: Transaction) -> int:
        """Pass the result to `confirm` once the transaction is committed."""
        epoch, last = self._read(db, self.committed())
        stamp = max(last + 1, time.time_ns())
        db.execute(f"CREATE TABLE IF NOT EXISTS {quote(self._name)} (epoch, stamp)")
        db.execute(f"REPLACE INTO {quote(self._name)} (rowid, epoch, stamp) VALUES (1, ?, ?)", (epoch, stamp))
        return stamp

    def confirm(self, stamp: int) -> None:
        with _noting:
            self._notes.put(NOTE, max(stamp, self.committed()))
