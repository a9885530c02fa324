"""Finds the rows that foreign keys would delete or change with some others.

The walk asks for the children of many rows at once, one foreign key at a time.  It notes what it has reached in a
temporary SQLite file, so a cascade of any size takes little memory, and a cycle ends.  A row is known by its key.  In a
table without one it is known by all its values, and has a number of copies.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any

from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE, ForeignKey, Row, SqlRows, Unreadable
from crdtsync.hub.connectors.sql.tables import Address, Table
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks

PAGE_ROWS, PAGE_BYTES = 500, 256 << 10
# `place` is the table's, and `owner` the deletion's that has reached the row first.  `referring` lists the columns of
# the foreign key that did.  `cleared` is the same if that changes the row, and empty if it deletes it.  `via` has, by
# resource, the nearest row on the way that is in a flow's table.  `query` has found the row; 0 for a deletion's own.
SCHEMA = """
CREATE TABLE reached (place INT, id BLOB, cleared TEXT, owner INT, via TEXT, query INT, referring TEXT, row BLOB,
    copies INT DEFAULT 1, is_open INT, UNIQUE (place, id, cleared));
CREATE INDEX open_rows ON reached (place) WHERE is_open;
BEGIN;
"""
ADD = """
INSERT INTO reached (place, id, cleared, owner, via, query, referring, row, is_open) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (place, id, cleared) DO UPDATE SET copies = copies + (query = excluded.query),
    via = json_patch(excluded.via, via)
"""
DROP_NEEDLESS_CHANGES = """
DELETE FROM reached AS changed WHERE cleared != ''
    AND EXISTS (SELECT 1 FROM reached WHERE place = changed.place AND id = changed.id AND cleared = '')
"""
COUNTS = """
SELECT owner, place, sum(copies) FROM (SELECT min(owner) owner, place, max(copies) copies FROM reached WHERE query
    GROUP BY place, id) GROUP BY owner, place
"""
IN_ORDER = """
SELECT owner, place, cleared, referring, via, row, copies FROM reached WHERE query
ORDER BY cleared != '', place, owner, referring, via, rowid
"""


@dataclass
class _Node:
    """A table that a cascade can reach."""

    table: Table
    keys: list[ForeignKey]  # that act when one of its rows is deleted
    columns: list[str]  # that the walk reads
    place: int = 0  # parents come first, where there is no cycle


@dataclass
class Reached:
    """Rows of one table that one deletion reaches."""

    owner: int
    table: Table
    referring: list[str]  # the columns of the foreign key by which it does
    cleared: list[str]  # the same if they are set to NULL or their default; empty if the rows are deleted
    records: dict[str, dict[str, Any]]  # as in `CascadedRows`
    resource: str
    rows: list[Row] = field(default_factory=list)


def acting_keys(db: SqlRows[Any], table: Table) -> list[ForeignKey]:
    return [key for key in db.foreign_keys_to(table) if key.on_delete != "none"]


def referring_rows(
    db: SqlRows[Any], table: Table, parents: Mapping[str, Row], child: Table, columns: Mapping[str, str]
) -> Iterator[tuple[str, Row]]:
    """Yield the whole rows that refer to some parents, each with its parent's name.  Raises Unreadable."""
    names, width = {codec.pack(values): name for name, values in parents.items()}, len(columns)
    for keys in chunks([values for values in parents.values() if None not in values], KEYS_AT_ONCE):
        for row in list(db.read(child, _children(db, table, table.rows, keys, child, columns, child.columns))):
            if (name := names.get(codec.pack(row[:width]))) is not None:
                yield name, row[width:]


def _children(
    db: SqlRows[Any],
    table: Table,
    rows: str,
    keys: Sequence[Row],
    child: Table,
    columns: Mapping[str, str],
    selected: Iterable[str],
) -> str:
    """Return a query for the parent's values and the child's.  The server compares them, since collations matter."""
    referenced = list(columns.values())
    named = ", ".join(
        f"{table.quote(n)} AS crdtsync_r{i}, {db.selection(table, n)} AS crdtsync_v{i}"
        for i, n in enumerate(referenced)
    )
    parents = f"SELECT {named} FROM {rows} WHERE {db.any_of(table, referenced, keys)}"
    refers = " AND ".join(f"p.crdtsync_r{number} = c.{table.quote(name)}" for number, name in enumerate(columns))
    values = ", ".join([*(f"p.crdtsync_v{i}" for i in range(len(columns))), db.selections(child, selected)])
    return f"SELECT {values} FROM ({parents}) p JOIN {child.rows} c ON {refers}"


class Cascade:
    """Follows some deletions in one table through its foreign keys.  Close it after use."""

    def __init__(self, db: SqlRows[Any], table: Table, doomed: Iterable[tuple[int, Row]], *, reads_all: bool) -> None:
        """`doomed` are whole rows, each with the number of its deletion.  Only with `reads_all` are there `pages`."""
        self._db, self._reads_all = db, reads_all
        self._resources: Mapping[Address, str] = db.resources() if reads_all else {}
        self._nodes: dict[Address, _Node] = {}
        self._order: list[_Node] = []
        self._hidden: set[tuple[int, str]] = set()  # deletions, with tables in which they may reach unseen rows
        self._queries = 0
        root = self._visit(table)
        for place, node in enumerate(self._order):
            node.place = place
        self._file = sqlite3.connect("", isolation_level=None)
        self._file.executescript(SCHEMA)
        places = table.places(root.columns)
        self._add(root, None, ((owner, "{}", [row[place] for place in places]) for owner, row in doomed))
        while self._expand_next():
            pass
        self._file.execute(DROP_NEEDLESS_CHANGES)

    def close(self) -> None:
        self._file.close()

    def counts(self) -> dict[int, Counter[str]]:
        """By deletion and table.  One that the role cannot read counts as at least one row."""
        counts: dict[int, Counter[str]] = defaultdict(Counter)
        for owner, place, count in self._file.execute(COUNTS):
            counts[owner][self._order[place].table.label] += count
        for owner, label in self._hidden:
            counts[owner][label] = max(counts[owner][label], 1)
        return counts

    def pages(self) -> Iterator[Reached]:
        """The deleted rows, parents first, and then the changed ones."""
        for (owner, place, cleared, referring, via), group in groupby(self._file.execute(IN_ORDER), lambda e: e[:5]):
            table, records, columns = self._order[place].table, self._records(via), json.loads(referring)
            resource = "" if cleared else self._resources.get(table.address, "")
            page, size = None, 0
            for *_, packed, copies in group:
                row = codec.unpack(packed)
                if page is None:
                    own = {resource: self._db.data(table, resource, row)} if resource else {}
                    page, size = Reached(owner, table, columns, columns if cleared else [], records | own, resource), 0
                page.rows += [row] * copies
                size += len(packed)
                if resource or len(page.rows) >= PAGE_ROWS or size >= PAGE_BYTES:
                    yield page
                    page = None
            if page is not None:
                yield page

    def _records(self, via: str) -> dict[str, dict[str, Any]]:
        records = {}
        for resource, rowid in json.loads(via).items():
            place, row = self._file.execute("SELECT place, row FROM reached WHERE rowid = ?", (rowid,)).fetchone()
            records[resource] = self._db.data(self._order[place].table, resource, codec.unpack(row))
        return records

    # -- the walk

    def _visit(self, table: Table) -> _Node:
        """Note a table and all below it."""
        keys = acting_keys(self._db, table)
        needed = {*table.key, *(name for key in keys for name in key.referenced)}
        columns = [name for name in table.columns if self._reads_all or not table.key or name in needed]
        node = self._nodes[table.address] = _Node(table, keys, columns)
        for key in keys:
            if key.child not in self._nodes:
                try:
                    self._visit(self._db.table(key.child))
                except Unreadable:
                    continue  # `_follow` counts it
        self._order.insert(0, node)
        return node

    def _add(self, node: _Node, key: ForeignKey | None, rows: Iterable[tuple[int, str, Row]]) -> None:
        """`rows` come with their `owner` and `via`."""
        places = [node.columns.index(name) for name in node.table.key or node.columns]
        referring = json.dumps(list(key.columns)) if key else ""
        cleared = referring if key and key.on_delete == "change" else ""
        is_open, query, pack = bool(node.keys) and not cleared, self._queries, codec.pack
        entries = (
            (node.place, pack([row[at] for at in places]), cleared, owner, via, query, referring, pack(row), is_open)
            for owner, via, row in rows
        )
        self._file.executemany(ADD, entries)

    def _expand_next(self) -> bool:
        """Add the children of some rows.  False if all rows have theirs."""
        first = self._file.execute("SELECT min(place) FROM reached WHERE is_open").fetchone()[0]
        if first is None:
            return False
        node = self._order[first]
        query = "SELECT rowid, owner, via, row FROM reached WHERE is_open AND place = ? LIMIT ?"
        resource, referenced = self._resources.get(node.table.address), {n for k in node.keys for n in k.referenced}
        parents, rowids = [], []
        for rowid, owner, via, row in self._file.execute(query, (first, KEYS_AT_ONCE)):
            values = {n: v for n, v in zip(node.columns, codec.unpack(row), strict=True) if n in referenced}
            parents.append((owner, json.dumps(json.loads(via) | {resource: rowid}) if resource else via, values))
            rowids.append((rowid,))
        self._file.executemany("UPDATE reached SET is_open = 0 WHERE rowid = ?", rowids)
        for key in node.keys:
            self._follow(node.table, key, parents)
        return True

    def _follow(self, table: Table, key: ForeignKey, parents: Sequence[tuple[int, str, dict[str, Any]]]) -> None:
        wanted = [(owner, via, [values.get(name) for name in key.referenced]) for owner, via, values in parents]
        wanted = [each for each in wanted if None not in each[2]]
        child, is_hidden = self._nodes.get(key.child), key.hides_rows
        if child is not None and wanted:
            origins, width = {codec.pack(values): (owner, via) for owner, via, values in wanted}, len(key.referenced)
            columns, keys = dict(zip(key.columns, key.referenced, strict=True)), [each[2] for each in wanted]
            query = _children(self._db, table, key.parent_rows, keys, child.table, columns, child.columns)
            found = self._db.read(child.table, query)
            rows = ((*origin, row[width:]) for row in found if (origin := origins.get(codec.pack(row[:width]))))
            self._queries += 1
            try:
                self._add(child, key, rows)
            except Unreadable:
                is_hidden = True
        if is_hidden or child is None:
            self._hidden.update((owner, key.label) for owner, _, _ in wanted)
