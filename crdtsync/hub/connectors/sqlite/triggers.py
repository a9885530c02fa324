"""The SQL of the triggers that record the changes of a table.

SQLite refuses to drop a column that a trigger could not do without.  So wherever these triggers name a column, a
subquery offers NULL under the same name, to which the name resolves once the column is gone.  A flow's key needs that
too, except for its columns in the primary key, which SQLite never drops.

INSERT OR REPLACE removes the rows in its way without firing delete triggers.  Where such a row can have another key, a
trigger notes that key before the statement, and a deletion is recorded if the key is gone afterwards.  The notes are
rows of the change table with negative numbers.

An update has the new row, the old key, and for each counter the number of its column and its old value.

Of a table without a key, a note or a deletion has the whole row, and an update is a deletion and an insert.  A note
alone proves no deletion there either: the triggers outlive a dropped index until the hub has renewed them.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Sequence

from crdtsync.hub.connectors.sql import literal, quote, quoted
from crdtsync.hub.connectors.sqlite.change_table import NOW
from crdtsync.hub.connectors.sqlite.layout import Layout

DROPPABLE_MAX = 900  # columns; SQLite limits the depth of a join's condition to 1,000
NOTES_MAX = 1 << 16  # for each table


class Triggers:
    def __init__(self, change_table: str, layout: Layout, keys: list[str], counters: Sequence[str]) -> None:
        self.layout, self.keys = layout, keys
        self.width = len(layout.columns) + len(keys) + 2 * len(counters)  # the most values that one of them records
        self._counters = counters
        self._permanent = set(keys) & set(layout.primary_key)
        self.description = self.describe(list(layout.columns))
        self._prefix = f"{change_table}:{layout.name}:"
        self._changes = quote(change_table)
        self._table = quote(layout.name)
        indexes = (dict(zip(index.columns, index.collations, strict=True)) for index in layout.indexes)
        self._other_indexes = [index for index in indexes if not keys or any(index.get(k) != "BINARY" for k in keys)]
        self._deleted = keys or list(layout.columns)  # the columns that a deletion has
        self._first_note = -(zlib.crc32(layout.name.encode()) + 1) * NOTES_MAX
        self._is_note = f"seq BETWEEN {self._first_note} AND {self._first_note + NOTES_MAX - 1}"

    def name(self, suffix: str) -> str:
        return self._prefix + suffix

    def statements(self) -> dict[str, str]:
        """CREATE TRIGGER, by the trigger's name."""
        old_keys = [self._old(name) for name in self.keys]
        replaced = self._record_replaced() if self._other_indexes else []
        bodies = {
            "insert": ("AFTER INSERT", [*replaced, self._record_row("insert", [])]),
            "update": ("AFTER UPDATE", [*replaced, self._record_row("update", [*old_keys, *self._old_counters()])]),
            "delete": ("AFTER DELETE", [self._record("delete", self.describe(self.keys), old_keys, "")]),
        }
        if not self.keys:
            old_row = [f"(SELECT OLD.{quote(name)})" for name in self._deleted]
            deletion = self._record(
                "delete", self.description, old_row, f" FROM (SELECT {_nulls(self._deleted)}) AS old"
            )
            bodies["update"] = ("AFTER UPDATE", [*replaced, deletion, self._record_row("insert", [])])
            bodies["delete"] = ("AFTER DELETE", [deletion])
        if self._other_indexes:
            bodies["before-insert"] = ("BEFORE INSERT", self._note_rivals(""))
            bodies["before-update"] = ("BEFORE UPDATE", self._note_rivals(f" AND NOT ({self._is_row('OLD')})"))
        if self._other_indexes and self.keys:
            is_recorded = same_key(_slots(self.keys), old_keys)
            bodies["delete"][1].append(f"DELETE FROM {self._changes} WHERE {self._is_note} AND {is_recorded}")
        return {
            self.name(suffix): f"CREATE TRIGGER {quote(self.name(suffix))} {when} ON {self._table} "
            f"BEGIN {'; '.join(body)}; END"
            for suffix, (when, body) in bodies.items()
        }

    def _old_counters(self) -> Iterable[str]:
        for name in self._counters:
            yield str(list(self.layout.columns).index(name))
            yield self._old(name)

    def _old(self, name: str) -> str:
        value = f"OLD.{quote(name)}"
        return value if name in self._permanent else f"(SELECT (SELECT {value}) FROM (SELECT {_nulls([name])}) AS old)"

    def _droppable(self, columns: Iterable[str]) -> list[str]:
        return [name for name in columns if name not in self._permanent]

    def describe(self, columns: list[str], kinds: dict[str, str] | None = None) -> str:
        """Return the SQL literal that is recorded with a change.  The `kinds` are by default the present ones."""
        kinds = self.layout.kinds if kinds is None else kinds
        return literal(json.dumps([self.layout.name, columns, self.keys, kinds]))

    def _is_row(self, which: str) -> str:
        return " AND ".join(f"t.{quote(name)} = {which}.{quote(name)}" for name in self.layout.locator)

    def _record(self, op: str, description: str, values: list[str], source: str) -> str:
        return (
            f"INSERT INTO {self._changes} (op, at, layout, {', '.join(_slots(values))}) "
            f"SELECT '{op}', {NOW}, {description}, {', '.join(values)}{source}"
        )

    def _record_row(self, op: str, more: list[str]) -> str:
        """The row is read again, because another trigger may have changed it since NEW was made."""
        source = f" FROM {self._table} t"
        if droppable := self._droppable(self.layout.columns)[:DROPPABLE_MAX]:
            # Selecting from a table lets SQLite flatten the subquery, instead of building it for each row.
            source += f" NATURAL LEFT JOIN (SELECT {_nulls(droppable)} FROM {self._changes} WHERE seq = 0)"
        row = [quote(name) for name in self.layout.columns]
        return self._record(op, self.description, [*row, *more], f"{source} WHERE {self._is_row('NEW')}")

    def _note_rivals(self, but_not_itself: str) -> list[str]:
        """An ignored statement leaves its notes behind, so they are cleared first.

        They may also be those of a REPLACE whose trigger runs this statement, so keys that are gone are recorded.
        """
        notes = [self._note(number, index, but_not_itself) for number, index in enumerate(self._other_indexes)]
        deletions, clearing = self._record_replaced()
        return [deletions, clearing, *notes] if self.keys else [clearing, *notes]

    def _note(self, number: int, index: dict[str, str], but_not_itself: str) -> str:
        equal = _equal_in(index, [f"NEW.{quote(name)}" for name in index])
        rival = f"FROM {self._table} t WHERE {equal}{but_not_itself}"
        droppable = dict.fromkeys([*index, *self._droppable(self.keys)]) if self.keys else self._deleted
        columns = (f"t.{quote(name)}" if name in self._permanent else quote(name) for name in self._deleted)
        keys = ", ".join(f"(SELECT {column} {rival})" for column in columns)
        return (
            f"INSERT INTO {self._changes} (seq, {quoted(_slots(self._deleted))}) "
            f"SELECT {self._first_note + number}, {keys} "
            f"FROM (SELECT {_nulls(droppable)}) AS new WHERE EXISTS (SELECT 1 {rival})"
        )

    def _record_replaced(self) -> list[str]:
        noted = [f"note.{slot}" for slot in _slots(self._deleted)]
        remains = self._has_row(same_key(self.keys, noted), self.keys) if self.keys else self._still_collides(noted)
        source = f" FROM {self._changes} note WHERE note.{self._is_note} AND NOT {remains}"
        deletions = self._record("delete", self.describe(self._deleted), noted, source)
        return [deletions, f"DELETE FROM {self._changes} WHERE {self._is_note}"]

    def _still_collides(self, noted: list[str]) -> str:
        """A condition that a row besides the new one has a note's values in the index that the note was made for."""
        values, cases = dict(zip(self._deleted, noted, strict=True)), []
        for number, index in enumerate(self._other_indexes):
            rival = f"{_equal_in(index, [values[name] for name in index])} AND NOT ({self._is_row('NEW')})"
            cases.append(f"WHEN {self._first_note + number} THEN {self._has_row(rival, index)}")
        return f"CASE note.seq {' '.join(cases)} END"

    def _has_row(self, condition: str, columns: Iterable[str]) -> str:
        found = f"EXISTS (SELECT 1 FROM {self._table} t WHERE {condition})"
        droppable = self._droppable(columns)
        return f"EXISTS (SELECT 1 FROM (SELECT {_nulls(droppable)}) WHERE {found})" if droppable else found


def same_key(columns: Iterable[str], values: Iterable[str]) -> str:
    """A condition that ignores neither case nor padding, and can still use an index that does."""
    pairs = zip(map(quote, columns), values, strict=True)
    return " AND ".join(f"{column} = {value} AND {column} = {value} COLLATE BINARY" for column, value in pairs)


def _equal_in(index: dict[str, str], values: list[str]) -> str:
    pairs = zip(index.items(), values, strict=True)
    return " AND ".join(f"{quote(name)} = {value} COLLATE {quote(collation)}" for (name, collation), value in pairs)


def _slots(values: list[str]) -> list[str]:
    return [f"v{index}" for index in range(len(values))]


def _nulls(columns: Iterable[str]) -> str:
    return ", ".join(f"NULL AS {quote(name)}" for name in columns)
