"""The table in which triggers record changes, and the epoch that tells one history of the file from another.

The change table has untyped columns `v0`, `v1`, ..., so every value keeps its storage class.  Each of its rows names
the columns that it holds.  SQLite has one writer at a time, so the sequence is in commit order and serves as version.

A backup has the same epoch as the file, and after a restore the sequence can grow past the hub's position again.  So a
position also has the time of its change, which no other history gives to that number.  The epoch table keeps number and
time of the last change that was pruned.
"""

from __future__ import annotations

import json
import secrets
import time
from functools import lru_cache
from typing import Any, Literal, NamedTuple

from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.database import Row, Transaction

FIXED_COLUMNS = "seq INTEGER PRIMARY KEY AUTOINCREMENT, op TEXT, at REAL, own INTEGER DEFAULT 0, layout TEXT"
NOW = "round((julianday('now') - 2440587.5) * 86400, 3)"
ROW_OPS = ("insert", "update", "delete")
GAP = "rescan"  # the `op` of a row that stands for changes that were not recorded
NO_GAP = "[]"  # the `layout` of such a row if it takes the place of a change that was discarded
# How the reasons of the gaps end during which the triggers have recorded every write.
ALTERED = "The columns or the key of the table {} have changed."
RENAMED = " was renamed to {}."
# The reasons of the gaps after which a table may still be being loaded.
MOVED = "Another table has taken the place of the table {}."
REBUILT = "The table {} was built again, or the hub's triggers on it were dropped."
JUMP_MIN = 10**9  # scans and writes have seen versions beyond the stream's position

parsed_layout = lru_cache(maxsize=256)(json.loads)


class Position(NamedTuple):
    """It is stored as a list.  Release 0.2 stored the number alone."""

    seq: int
    epoch: str = ""
    milliseconds: int = 0  # the time of that change

    @classmethod
    def of(cls, stored: Any) -> Position:
        return cls(stored) if isinstance(stored, int) else cls(*stored)

    def after(self, change: Row) -> Position:
        return Position(change[0], self.epoch, _milliseconds(change[2]))


class ChangeTable:
    """Gives access to one system's change table within one transaction."""

    def __init__(self, db: Transaction, system: str) -> None:
        self.db, self.system, self.name = db, system, f"crdtsync_{system}_changes"
        self.table, self._epoch_name = quote(self.name), f"crdtsync_{system}_epoch"
        self.exists = db.has(self.name)

    def create(self, width: int) -> None:
        """Make sure that it exists, with room for so many values."""
        columns = [f"v{index}" for index in range(width)]  # at once, since each ALTER TABLE reads the whole schema
        self.db.execute(f"CREATE TABLE IF NOT EXISTS {self.table} ({', '.join([FIXED_COLUMNS, *columns])})")
        self.db.execute(f"CREATE TABLE IF NOT EXISTS {quote(self._epoch_name)} (seq, epoch, milliseconds)")
        self.exists = True
        present = {name for (name,) in self.db.rows("SELECT name FROM pragma_table_info(?)", self.name)}
        for column in columns:
            if column not in present:
                self.db.execute(f"ALTER TABLE {self.table} ADD COLUMN {column}")

    # -- changes

    def latest(self) -> int:
        """The number of the latest change, or 0.  A statement that ends by OR FAIL leaves `sqlite_sequence` behind."""
        if not self.exists:
            return 0
        counted = "SELECT seq FROM sqlite_sequence WHERE name = ?"
        query = f"SELECT max(0, coalesce(({counted}), 0), coalesce((SELECT max(seq) FROM {self.table}), 0))"
        return int(self.db.one(query, self.name))

    def page_after(self, seq: int) -> tuple[list[Row], bool]:
        return self.db.page(f"SELECT * FROM {self.table} WHERE seq > ? ORDER BY seq", (seq,))

    def time_after(self, seq: int) -> float | None:
        """When the next change was made."""
        at: float | None = self.db.one(f"SELECT at FROM {self.table} WHERE seq > ? ORDER BY seq LIMIT 1", seq)
        return at

    def add_gap(self, reason: str, resource: str = "", kind: Literal["lost", "emptied"] = "lost") -> None:
        insert = f"INSERT INTO {self.table} (op, at, layout) VALUES ('{GAP}', {NOW}, ?)"
        self.db.execute(insert, (json.dumps([resource, reason, kind]),))

    def last_gap(self) -> int:
        return self.db.one(f"SELECT max(seq) FROM {self.table} WHERE op = '{GAP}'") or 0

    def mark_own(self, seq: int) -> None:
        self.db.execute(f"UPDATE {self.table} SET own = 1 WHERE seq = ?", (seq,))

    def mark_own_inserts(self, table: str, after: int, count: int) -> list[int] | None:
        """Mark a table's changes after a number, if they are so many inserts.  Returns their numbers, or else None.

        A table that is not followed has none.
        """
        later = f"FROM {self.table} WHERE seq > ?"
        kinds = self.db.rows(f"SELECT DISTINCT op, layout {later}", after) if self.exists else []
        found = [(op, layout) for op, layout in kinds if op in ROW_OPS and parsed_layout(layout)[0] == table]
        if not found:
            return []
        numbers = [
            seq for (seq,) in self.db.rows(f"SELECT seq {later} AND layout = ? ORDER BY seq", after, found[0][1])
        ]
        if [op for op, _ in found] != ["insert"] or len(numbers) != count:
            return None
        self.db.execute(f"UPDATE {self.table} SET own = 1 WHERE seq > ? AND layout = ?", (after, found[0][1]))
        return numbers

    def discard(self, seq: int) -> None:
        """The row stays, because a hole in the sequence means that changes were lost."""
        self.db.execute(f"UPDATE {self.table} SET op = '{GAP}', layout = '{NO_GAP}' WHERE seq = ?", (seq,))

    # -- history

    def pruned(self) -> Position | None:
        """The position up to which the changes have been deleted."""
        if not self.db.has(self._epoch_name):
            return None
        rows = self.db.rows(f"SELECT seq, epoch, milliseconds FROM {quote(self._epoch_name)}")
        return Position(*rows[0]) if rows else None

    def has_replayed_dump(self) -> bool:
        """Whether a dump was run over the existing tables.  That adds its epoch, and the rows deleted since."""
        return self.db.has(self._epoch_name) and self.db.one(f"SELECT count(*) FROM {quote(self._epoch_name)}") > 1

    def _before_first(self) -> int:
        first = self.db.one(f"SELECT min(seq) FROM {self.table} WHERE seq > 0") if self.exists else None
        return self.latest() if first is None else int(first) - 1

    def relation_to(self, position: Position) -> Literal["continues", "lost", "restored"]:
        """Whether the file's history is the one that the position is from, and still reaches back to it."""
        if not position.epoch:
            if position.seq > self.latest():
                return "restored"
            return "continues" if self._before_first() <= position.seq else "lost"
        pruned = self.pruned()
        if pruned is None or pruned.epoch != position.epoch or self.has_replayed_dump():
            return "restored"
        if not self.exists or pruned.seq > position.seq:  # the latter if the hub's own state is from a backup
            return "lost"
        if pruned == position:
            return "continues" if self.latest() >= position.seq else "lost"
        if found := self.db.rows(f"SELECT seq, op, at FROM {self.table} WHERE seq = ?", position.seq):
            return "continues" if position.after(found[0]) == position else "restored"
        if self._before_first() == position.seq < self.latest():  # somebody has removed only what the hub had read
            return "continues"
        return "lost" if self.latest() >= position.seq else "restored"

    def ends_early(self, position: Position) -> bool:
        """Whether changes were made after a position, and none of them is left."""
        return self.latest() > position.seq and not self.page_after(position.seq)[0]

    def goes_on_after(self, position: Position) -> bool:
        """Return whether a position's history has lost only its start, so that the numbers of the rest still hold."""
        return self.relation_to(position) == "lost" and position.seq <= self._before_first() < self.latest()

    def prune(self, position: Position) -> None:
        """Delete the changes up to a position."""
        self.db.execute(f"DELETE FROM {self.table} WHERE seq <= ?", (position.seq,))
        latest = max(self.latest(), position.seq)
        self.db.execute("DELETE FROM sqlite_sequence WHERE name = ?", (self.name,))
        self.db.execute("INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)", (self.name, latest))
        self.db.execute(f"DELETE FROM {quote(self._epoch_name)}")
        self.db.execute(f"INSERT INTO {quote(self._epoch_name)} VALUES (?, ?, ?)", position)

    def begin_at(self, seq: int | None, *, new_epoch: bool = False) -> Position:
        """Make a position of a number.  None stands for the one before the oldest change."""
        seq = self._before_first() if seq is None else seq
        pruned, following = self.pruned(), self.time_after(seq)
        epoch = secrets.token_hex(8) if pruned is None or new_epoch else pruned.epoch
        position = Position(seq, epoch, _milliseconds(following or self.db.one(f"SELECT {NOW}")) - 1)
        self.prune(position)
        return position

    def begin_again(self, position: Position, *, new_epoch: bool) -> Position:
        """Go on in a table that does not continue from a position, with higher versions than the hub has seen.

        Changes that are no later than the position came with the backup.  Read again, they would pass for new edits.
        """
        if self.has_replayed_dump():  # verification tells its rows from new ones
            inserts = "op = 'insert' AND NOT own"
            self.db.execute(f"UPDATE {self.table} SET op = '{GAP}', layout = '{NO_GAP}' WHERE {inserts}")
        old = f"SELECT max(seq) FROM {self.table} WHERE round(at * 1000) <= ?"
        self.db.execute(f"DELETE FROM {self.table} WHERE seq <= coalesce(({old}), 0)", (position.milliseconds,))
        start = max(position.seq + JUMP_MIN, self.latest() + JUMP_MIN, time.time_ns() // 1000)
        self.db.execute(f"UPDATE {self.table} SET seq = seq + ?", (start - self._before_first(),))
        return self.begin_at(start, new_epoch=new_epoch)


def _milliseconds(seconds: float | None) -> int:
    return round((seconds or 0) * 1000)


def event_of(change: Row, kinds: dict[str, str] | None = None) -> Event:
    """The values are decoded by the given `kinds` of the columns, or else by those that the trigger has recorded."""
    seq, op, at, own, layout, *recorded = change
    table, columns, keys, recorded_kinds = parsed_layout(layout)
    kinds = recorded_kinds if kinds is None else kinds
    data = values.record(columns, recorded, kinds)
    event = Event(table, data, op == "delete", time=at, version=seq, own=bool(own), type=op)
    if op == "update":
        old = values.record(keys, recorded[len(columns) :], kinds)
        event.previous = old if any(data[name] != value for name, value in old.items()) else None
        if (counters := recorded[len(columns) + len(keys) :]) and counters[0] is not None:
            names = [columns[number] for number in counters[::2] if number is not None]
            event.old = values.record(names, counters[1::2], kinds)
    return event


def gap_of(change: Row) -> Gap:
    if not change[4]:
        return Gap("Changes were made while no trigger recorded them.")
    resource, reason, kind = json.loads(change[4])
    is_replaced = reason in (MOVED.format(resource), REBUILT.format(resource))
    has_kept_triggers = reason.endswith((ALTERED.format(resource), RENAMED.format(resource)))
    return Gap(reason, kind, resource, is_replaced=is_replaced, is_log_whole=has_kept_triggers)
