"""Compares one subset's members in the graph with those that are stored, and says why a row has left."""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from crdtsync.hub.rules.subsets.graph import Graph, Node

SCHEMA = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE row (
        entity TEXT, key TEXT, is_live INT DEFAULT 0, is_member INT DEFAULT 0,
        stored INT DEFAULT 0,  -- `is_member` as the store has it, or -1 if that says nothing
        by_edit INT,  -- whether an edit has taken it out.  NULL for a member
        PRIMARY KEY (entity, key)) WITHOUT ROWID;
    CREATE INDEX unstored ON row (entity, key) WHERE is_member != stored;
"""
NOTE_ROW = """
    INSERT INTO row (entity, key, is_live, by_edit) VALUES (:entity, :key, :is_live, :is_edit)
    ON CONFLICT DO UPDATE SET is_live = :is_live, by_edit = CASE WHEN NOT is_member THEN coalesce(by_edit, :is_edit) END
"""
NAMED = "entity = ? AND key = ?"


class Move(NamedTuple):
    """A row has become a member, or has ceased to be one."""

    entity: str
    key: str
    is_member: bool
    exists: bool
    by_edit: bool  # an edit has taken it out, rather than another condition or a backfill


class Moves:
    """Only one thread at a time may use it."""

    def __init__(self, system: str, graph: Graph) -> None:
        self._system, self._graph, self._db = system, graph, sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._db.close)
        self._db.executescript(SCHEMA)

    def note_stored(self, entity: str, keys: Iterable[str], *, is_certain: bool) -> None:
        """Take the rows that the store has as members.  One that is not certain makes a move in any case."""
        rows = ((entity, key, 1 if is_certain else -1) for key in keys)
        self._db.executemany("INSERT OR REPLACE INTO row (entity, key, stored) VALUES (?, ?, ?)", rows)

    def update(
        self, entity: str, nodes: Mapping[str, Node | None], entered: Iterable[str] = (), *, is_edit: bool = True
    ) -> None:
        """Take the present state of some rows, by key.  None stands for one that does not exist.

        The rows that were `entered` in the subset's system begin there, so a new one that is no member has to leave.
        The rows that this takes out remember whether it `is_edit`, for their moves.
        """
        run_all = self._db.executemany
        new_here = [(entity, key) for key in entered if not self._is(entity, key, "is_live")]
        shared = {"entity": entity, "is_edit": is_edit}
        run_all(NOTE_ROW, (shared | {"key": key, "is_live": node is not None} for key, node in nodes.items()))
        moved = ((self._graph.is_member(self._system, *name), name) for name in self._graph.update(entity, nodes))
        rows = ((is_member, None if is_member else is_edit, *name) for is_member, name in moved)
        run_all(f"UPDATE row SET is_member = ?, by_edit = ? WHERE {NAMED}", rows)
        run_all(f"UPDATE row SET stored = -1 WHERE {NAMED} AND NOT is_member", new_here)
        self._forget_deleted((entity, key) for key, node in nodes.items() if node is None)

    def is_outside(self, entity: str, key: str) -> bool:
        """Return whether it knows the row, and that is no member."""
        return self._is(entity, key, "is_live AND NOT is_member")

    def has_departures(self) -> bool:
        """Return whether any of the `unstored` moves takes an existing row out of the subset."""
        query = "SELECT 1 FROM row WHERE is_member != stored AND is_live AND NOT is_member LIMIT 1"
        return self._db.execute(query).fetchone() is not None

    def unstored(self, most: int) -> list[Move]:
        """Return some of the moves that the store lacks.  They come again until `note_moves` has got them."""
        query = "SELECT entity, key, is_member, is_live, by_edit IS 1 FROM row WHERE is_member != stored LIMIT ?"
        return list(map(Move._make, self._db.execute(query, (most,))))

    def note_moves(self, moves: Sequence[Move]) -> None:
        self._db.executemany(f"UPDATE row SET stored = is_member WHERE {NAMED}", (each[:2] for each in moves))
        self._forget_deleted(each[:2] for each in moves if not each.exists)

    def _is(self, entity: str, key: str, condition: str) -> bool:
        return bool(self._db.execute(f"SELECT 1 FROM row WHERE {NAMED} AND {condition}", (entity, key)).fetchone())

    def _forget_deleted(self, names: Iterable[tuple[str, str]]) -> None:
        self._db.executemany(f"DELETE FROM row WHERE {NAMED} AND NOT stored", names)
