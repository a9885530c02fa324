"""Tells that a file which the hub only writes has gone back to an earlier state.

Each batch stamps the file with a growing number, which the process remembers.  A file with a lower one was restored.
The next batch records that as the file's epoch, before its own stamp hides it.
"""

from __future__ import annotations

import time
from pathlib import Path

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite.database import Transaction

_committed: dict[tuple[Path, str], int] = {}  # shared, since each of the hub's threads has a connector of its own


class WriteStamps:
    def __init__(self, path: Path, system: str) -> None:
        self._key, self._name = (path, system), f"crdtsync_{system}_writes"
        self._stamped = 0

    def committed(self) -> int:
        """The stamp that every transaction which begins after this call must find."""
        return _committed.get(self._key, 0)

    def epoch(self, db: Transaction, expected: int) -> str:
        """The catalogue's version shows a table that was replaced.  Creating the table of stamps does not count."""
        return f"{db.one('PRAGMA schema_version') - db.has(self._name)}:{self._read(db, expected)[0]}"

    def _read(self, db: Transaction, expected: int) -> tuple[int, int]:
        rows = db.rows(f"SELECT epoch, stamp FROM {quote(self._name)}") if db.has(self._name) else []
        epoch, stamp = rows[0] if rows else (0, 0)
        return (expected, expected) if stamp < expected else (epoch, stamp)

    def stamp(self, db: Transaction) -> None:
        """Call `confirm` once the transaction is committed."""
        epoch, stamp = self._read(db, self.committed())
        self._stamped = max(stamp + 1, time.time_ns())
        db.execute(f"CREATE TABLE IF NOT EXISTS {quote(self._name)} (epoch, stamp)")
        db.execute(f"REPLACE INTO {quote(self._name)} (rowid, epoch, stamp) VALUES (1, ?, ?)", (epoch, self._stamped))

    def confirm(self) -> None:
        _committed[self._key] = max(self._stamped, self.committed())
        self._stamped = 0
