"""Sorts the changes that an undo has to consider by record, in a SQLite database, and follows renames."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from crdtsync.hub.kit import codec
from crdtsync.hub.store.logs.change_log import Change, Entry

# `arrived` is the version with which a row's record got its present key, or the row's own version if that is later.
SCHEMA = """
DROP TABLE IF EXISTS changes;
CREATE TABLE changes (key TEXT, arrived INT, is_rename INT, id TEXT, committed REAL, selected INT, change BLOB);
CREATE INDEX by_key ON changes (key, arrived);
"""
LAST_RENAME = "SELECT coalesce(max(arrived), 0) FROM changes WHERE key = ? AND arrived <= ? AND is_rename"
ANY_VERSION = (1 << 63) - 1
_decode_change = codec.decoder(Change)


class ChangesByRecord:
    """Holds each record's changes from its first selected one on, under its present key, for one entity."""

    def __init__(self, db: sqlite3.Connection, entity: str) -> None:
        self._db, self._entity, self._is_empty = db, entity, True
        db.executescript(SCHEMA)

    def add(self, entry: Entry, selected: bool) -> None:
        """In the order of the log."""
        change = entry.change
        if self._is_empty and not selected:
            return
        if change.kind == "rename":
            self._follow(change)
        if selected or self._db.execute("SELECT 1 FROM changes WHERE key = ?", (change.key,)).fetchone():
            row = (change.key, change.version, change.kind == "rename", entry.id, entry.committed, selected)
            self._db.execute("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)", (*row, codec.pack(change)))
            self._is_empty = False

    def _follow(self, rename: Change) -> None:
        """The old key may have had another record before this one, and in a swap it has the next one already."""
        (first,) = self._db.execute(LAST_RENAME, (rename.other_key, rename.other_version)).fetchone()
        self._db.execute(
            "UPDATE changes SET key = ?, arrived = ? WHERE key = ? AND arrived BETWEEN ? AND ?",
            (rename.key, rename.version, rename.other_key, first, rename.other_version),
        )

    def keys(self) -> Iterator[str]:
        return (key for (key,) in self._db.execute("SELECT DISTINCT key FROM changes ORDER BY key"))

    def of(self, key: str) -> Iterator[tuple[Entry, bool]]:
        """(change, whether it is selected) of the record that has a key now."""
        query = "SELECT id, committed, selected, change FROM changes WHERE key = ? AND arrived >= ? ORDER BY rowid"
        for id, committed, selected, change in self._db.execute(query, (key, self._arrival(key))):
            yield Entry(id, self._entity, committed, _decode_change(change)), bool(selected)

    def has_displaced(self, key: str) -> bool:
        """Whether a deleted record with selected changes has lost this key to another."""
        query = "SELECT 1 FROM changes WHERE key = ? AND arrived < ? AND selected"
        return self._db.execute(query, (key, self._arrival(key))).fetchone() is not None

    def _arrival(self, key: str) -> int:
        return int(self._db.execute(LAST_RENAME, (key, ANY_VERSION)).fetchone()[0])
