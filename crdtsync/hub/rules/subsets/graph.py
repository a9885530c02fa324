"""Computes the members of a subset from the references between rows, in a temporary SQLite database.

Ownership spreads from parents to children, and membership from children to parents.  Each is kept up to date by
deleting and rederiving: whatever may have rested on a changed row is cleared, and set again if it has another cause.
So a change costs as much as the rows that it reaches, and rows that refer to each other do not keep each other.
"""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from crdtsync.hub.store.state import short_digest

REFERENCES = """
    PRAGMA journal_mode = OFF;
    PRAGMA automatic_index = OFF;
    CREATE TABLE address (parent INT, name TEXT, PRIMARY KEY (parent, name)) WITHOUT ROWID;
    CREATE INDEX parents ON address (name);
    CREATE TABLE reference (child INT, name TEXT, follows INT, PRIMARY KEY (child, name, follows)) WITHOUT ROWID;
    CREATE INDEX children ON reference (name, follows);
    CREATE VIEW needed AS SELECT child AS start, parent AS end FROM reference CROSS JOIN address USING (name);
    CREATE VIEW needing AS SELECT parent AS start, child AS end FROM address CROSS JOIN reference USING (name);
    CREATE VIEW followed AS
        SELECT child AS start, parent AS end FROM reference CROSS JOIN address USING (name) WHERE follows = 1;
    CREATE VIEW following AS
        SELECT parent AS start, child AS end FROM address CROSS JOIN reference USING (name) WHERE follows = 1;
"""
SCHEMA = f"""
    {REFERENCES}
    CREATE TABLE node (
        id INTEGER PRIMARY KEY, entity TEXT, key TEXT,
        digest TEXT,  -- of its `Node`.  NULL if the record does not exist
        matches INT DEFAULT 0, is_local INT DEFAULT 0, is_whole INT DEFAULT 0,
        is_own INT DEFAULT 0, is_member INT DEFAULT 0,
        stored INT DEFAULT 0,  -- `is_member` as the store has it, or -1 if that says nothing
        by_edit INT,  -- whether an edit has taken it out.  NULL for a member
        UNIQUE (entity, key));
    CREATE INDEX unstored ON node (id) WHERE is_member != stored;
    CREATE TABLE doubt (id INTEGER PRIMARY KEY);  -- the nodes that are being computed again
"""


def _spreading(flag: str, cause: str, onward: str, backward: str) -> list[str]:
    """Return the statements that update a flag, which a node has for a `cause`, or from one that leads `onward`."""
    step = f"SELECT node.id FROM reached CROSS JOIN {onward} ON start = reached.id CROSS JOIN node ON node.id = end"
    inherits = f"SELECT 1 FROM {backward} CROSS JOIN node AS it ON it.id = end WHERE start = node.id AND it.{flag}"
    has_lost, in_doubt = f"{flag} AND NOT ({cause})", "SELECT id FROM node WHERE id IN doubt"
    lost = f"WITH RECURSIVE reached AS ({in_doubt} AND {has_lost} UNION {step} WHERE {has_lost})"
    has_gained = f"({cause} OR EXISTS ({inherits}))"
    gained = f"WITH RECURSIVE reached AS ({in_doubt} AND {has_gained} UNION {step} WHERE NOT {flag})"
    return [
        f"{lost} INSERT OR IGNORE INTO doubt SELECT id FROM reached",
        f"UPDATE node SET {flag} = 0 WHERE id IN doubt AND {has_lost}",
        f"{gained} INSERT OR IGNORE INTO doubt SELECT id FROM reached",
        f"{gained} UPDATE node SET {flag} = 1 WHERE id IN reached",
    ]


IS_ORPHAN = "NOT EXISTS (SELECT 1 FROM followed AS up WHERE up.start = node.id)"
OWNERSHIP = _spreading("is_own", f"matches OR (is_local AND {IS_ORPHAN})", "following", "followed")
MEMBERSHIP = _spreading("is_member", "is_own OR is_whole", "needed", "needing")
NOTE_CAUSE = "UPDATE node SET by_edit = CASE WHEN NOT is_member THEN coalesce(by_edit, ?) END WHERE id IN doubt"


class Node(NamedTuple):
    """What the graph knows of a row."""

    matches: bool  # the condition
    is_local: bool  # its table follows others, and it was entered in the subset's system
    is_whole: bool  # its table is not divided
    addresses: list[str]  # by which others may refer to it
    references: list[tuple[str, bool]]  # the addresses of its parents, and whether it follows each


class Move(NamedTuple):
    """A row has become a member, or has ceased to be one."""

    entity: str
    key: str
    is_member: bool
    exists: bool
    by_edit: bool  # an edit has taken it out, rather than another condition or a backfill


class Graph:
    """Only one thread at a time may use it."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._db.close)
        self._db.executescript(SCHEMA)

    def note_stored(self, entity: str, keys: Iterable[str], *, is_certain: bool) -> None:
        """Take the rows that the store has as members.  One that is not certain makes a move in any case."""
        rows = ((entity, key, 1 if is_certain else -1) for key in keys)
        self._db.executemany("INSERT OR REPLACE INTO node (entity, key, stored) VALUES (?, ?, ?)", rows)

    def update(
        self, entity: str, nodes: Mapping[str, Node | None], entered: Iterable[str] = (), *, is_edit: bool = True
    ) -> None:
        """Take the present state of some rows, by key.  None stands for one that does not exist.

        The rows that were `entered` in the subset's system begin there, so a new one that is no member has to leave.
        The rows that this takes out remember whether it `is_edit`, for their moves.
        """
        query = "SELECT 1 FROM node WHERE entity = ? AND key = ? AND digest IS NOT NULL"
        new_here = [(entity, key) for key in entered if not self._db.execute(query, (entity, key)).fetchone()]
        left_parents: list[tuple[int]] = []
        before = self._db.total_changes
        for key, node in nodes.items():
            left_parents += self._replace(entity, key, node)
        if self._db.total_changes == before:
            return
        for statement in OWNERSHIP:
            self._db.execute(statement)
        self._db.executemany("INSERT OR IGNORE INTO doubt VALUES (?)", left_parents)
        for statement in MEMBERSHIP:
            self._db.execute(statement)
        self._db.execute(NOTE_CAUSE, (is_edit,))
        self._db.executemany("UPDATE node SET stored = -1 WHERE entity = ? AND key = ? AND NOT is_member", new_here)
        self._db.execute("DELETE FROM node WHERE id IN doubt AND digest IS NULL AND NOT stored")
        self._db.execute("DELETE FROM doubt")

    def _replace(self, entity: str, key: str, node: Node | None) -> list[tuple[int]]:
        """Store a row, and put it in doubt if it has changed.  Returns the parents that it may have kept as members."""
        run, digest = self._db.execute, None if node is None else short_digest(repr(node))
        found = run("SELECT id, digest, is_member FROM node WHERE entity = ? AND key = ?", (entity, key)).fetchone()
        id, earlier, was_member = found or (None, None, False)
        if digest == earlier:
            return []
        node = node or Node(False, False, False, [], [])
        id = id or run("INSERT INTO node (entity, key) VALUES (?, ?)", (entity, key)).lastrowid
        assert id is not None
        parents = run("SELECT end FROM needed WHERE start = ?", (id,)).fetchall() if was_member else []
        run("UPDATE node SET digest = ?, matches = ?, is_local = ?, is_whole = ? WHERE id = ?", (digest, *node[:3], id))
        run("INSERT OR IGNORE INTO doubt VALUES (?)", (id,))
        run("DELETE FROM reference WHERE child = ?", (id,))
        self._db.executemany("INSERT OR IGNORE INTO reference VALUES (?, ?, ?)", [(id, *e) for e in node.references])
        self._set_addresses(id, set(node.addresses))
        return parents

    def _set_addresses(self, id: int, addresses: set[str]) -> None:
        """The rows that gain or lose their parent by this are in doubt."""
        run = self._db.execute
        had = {name for (name,) in run("SELECT name FROM address WHERE parent = ?", (id,))}
        for name in had ^ addresses:
            run("INSERT OR IGNORE INTO doubt SELECT child FROM reference WHERE name = ? AND follows = 1", (name,))
            if name in had:
                run("DELETE FROM address WHERE parent = ? AND name = ?", (id, name))
            else:
                run("INSERT INTO address VALUES (?, ?)", (id, name))

    def is_outside(self, entity: str, key: str) -> bool:
        """Return whether it knows the row, and that is no member."""
        query = "SELECT 1 FROM node WHERE entity = ? AND key = ? AND digest IS NOT NULL AND NOT is_member"
        return self._db.execute(query, (entity, key)).fetchone() is not None

    def has_departures(self) -> bool:
        """Return whether any of the `moves` takes an existing row out of the subset."""
        query = "SELECT 1 FROM node WHERE is_member != stored AND digest IS NOT NULL AND NOT is_member LIMIT 1"
        return self._db.execute(query).fetchone() is not None

    def moves(self, most: int) -> list[Move]:
        """Return some of those that the store lacks.  They come again until `note_moves` has got them."""
        columns = "entity, key, is_member, digest IS NOT NULL, by_edit IS 1"
        query = f"SELECT {columns} FROM node WHERE is_member != stored LIMIT ?"
        return list(map(Move._make, self._db.execute(query, (most,))))

    def note_moves(self, moves: Sequence[Move]) -> None:
        names = [(each.entity, each.key) for each in moves]
        self._db.executemany("UPDATE node SET stored = is_member WHERE entity = ? AND key = ?", names)
        self._db.executemany("DELETE FROM node WHERE entity = ? AND key = ? AND digest IS NULL", names)
