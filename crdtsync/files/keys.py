"""Finds rows that share a key.  The keys go to a temporary database, since they may not fit in memory."""

from __future__ import annotations

import hashlib
import sqlite3


class KeyIndex:
    """The row that holds each key.  Its methods raise sqlite3.OperationalError if the disk is full."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute("PRAGMA cache_size = -32768")  # KiB: about a million keys
        self._db.execute("CREATE TABLE keys (key PRIMARY KEY, number, content) WITHOUT ROWID")

    def take(self, key: str, number: int) -> None:
        """Give a key to a row, whichever held it before."""
        self._db.execute("REPLACE INTO keys VALUES (?, ?, NULL)", (_hash(key), number))

    def claim(self, key: str, number: int, content: str = "") -> tuple[int, bool]:
        """Give a key to a row unless another holds it.  Returns the holder, and whether its `content` is the same."""
        entry = (_hash(key), number, content and _hash(content))
        if self._db.execute("INSERT OR IGNORE INTO keys VALUES (?, ?, ?)", entry).rowcount:
            return number, True
        holder, held = self._db.execute("SELECT number, content FROM keys WHERE key = ?", entry[:1]).fetchone()
        return holder, held == entry[2]

    def close(self) -> None:
        self._db.close()


def _hash(text: str) -> bytes:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=16).digest()
