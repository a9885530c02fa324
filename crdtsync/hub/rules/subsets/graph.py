"""Computes the members of many subsets at once, in a temporary SQLite database.

Ownership spreads from parents to children, and membership from children to parents.  A row has a label for each site
that owns or needs it.  The labels are kept up to date by deleting and rederiving: whatever may have rested on a changed
row is cleared, and set again if it has another cause.  So a change costs as much as the rows and sites that it reaches,
and rows that refer to each other do not keep each other.
"""

from __future__ import annotations

import sqlite3
import weakref
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from crdtsync.hub.store.state import short_digest

EVERY_SITE = "*"  # the label of a row whose table is not divided, and of the rows that it refers to
MATCHES, IS_LOCAL, IS_OWN, IS_MEMBER = KINDS = range(4)  # of label
# The sites for which a reference leads to no parent, each between two spaces.
BARRED = """(SELECT coalesce(group_concat(' ' || site || ' ', ''), '') FROM bar
    WHERE bar.child = reference.child AND bar.name = reference.name) AS barred"""
SCHEMA = f"""
    PRAGMA journal_mode = OFF;
    PRAGMA automatic_index = OFF;
    CREATE TABLE address (parent INT, name TEXT, PRIMARY KEY (parent, name)) WITHOUT ROWID;
    CREATE INDEX parents ON address (name);
    CREATE TABLE reference (child INT, name TEXT, follows INT, PRIMARY KEY (child, name, follows)) WITHOUT ROWID;
    CREATE INDEX children ON reference (name, follows);
    CREATE TABLE bar (child INT, name TEXT, site TEXT, PRIMARY KEY (child, name, site)) WITHOUT ROWID;
    CREATE INDEX bars ON bar (name);
    CREATE VIEW needed AS SELECT child AS start, parent AS end, {BARRED} FROM reference CROSS JOIN address USING (name);
    CREATE VIEW needing AS
        SELECT parent AS start, child AS end, {BARRED} FROM address CROSS JOIN reference USING (name);
    CREATE VIEW followed AS SELECT child AS start, parent AS end, '' AS barred
        FROM reference CROSS JOIN address USING (name) WHERE follows = 1;
    CREATE VIEW following AS SELECT parent AS start, child AS end, '' AS barred
        FROM address CROSS JOIN reference USING (name) WHERE follows = 1;
    CREATE TABLE node (id INTEGER PRIMARY KEY, entity TEXT, key TEXT, digest TEXT, UNIQUE (entity, key));
    CREATE TABLE label (node INT, kind INT, site TEXT, PRIMARY KEY (node, kind, site)) WITHOUT ROWID;
    CREATE INDEX members ON label (site, node) WHERE kind = {IS_MEMBER};
"""
FOLLOWERS = """
    WITH RECURSIVE found (id) AS (
        SELECT child FROM reference WHERE name = ? AND follows = 1
        UNION SELECT end FROM found CROSS JOIN following ON start = id)
    SELECT entity, key FROM found CROSS JOIN node USING (id)
"""

Sites = set[str]
Name = tuple[str, str]  # the entity and the key of a record


class Node(NamedTuple):
    """What the graph knows of a row."""

    matches: tuple[str, ...]  # the sites whose conditions it meets, or `EVERY_SITE`
    creator: str  # the site at which it was entered, if its table follows others
    addresses: list[str]  # by which others may refer to it
    references: list[tuple[str, bool]]  # the addresses of its parents, and whether it follows each
    bars: tuple[tuple[str, str], ...] = ()  # some of those addresses, each with a site that does not get that parent


class Reach(NamedTuple):
    """What a change of a row would add to the graph."""

    addresses: set[str]
    references: set[str]
    dangling: set[str]  # those of the references that lead to no row
    # The new parents, and the rows that have the addresses, would newly follow, or are barred from them.
    rows: set[Name]
    barred: dict[Name, str]  # the last of those, each with the site that has made it refer to the address


class Graph:
    """Only one thread at a time may use it."""

    def __init__(self, has_left: Callable[[str, Name], bool] = lambda _site, _name: False) -> None:
        """A row without a parent belongs to the site that has entered it, unless it `has_left` that site."""
        self._has_left = has_left
        self._db = sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._db.close)
        self._db.executescript(SCHEMA)
        self._run = self._db.execute
        self._cached: dict[int, list[Sites]] = {}  # the labels that an update has looked at, by row and kind

    def sites_of(self, entity: str, key: str) -> Sites:
        """Return the sites that have the row as a member."""
        query = f"SELECT site FROM node, label ON node = id WHERE entity = ? AND key = ? AND kind = {IS_MEMBER}"
        return {site for (site,) in self._run(query, (entity, key))}

    def is_member(self, site: str, entity: str, key: str) -> bool:
        return not self.sites_of(entity, key).isdisjoint((site, EVERY_SITE))

    def members(self, site: str) -> Iterator[Name]:
        query = f"SELECT entity, key FROM label CROSS JOIN node ON id = node WHERE site = ? AND kind = {IS_MEMBER}"
        for label in (site, EVERY_SITE):
            yield from self._run(query, (label,)).fetchall()

    def addresses_of(self, entity: str, key: str) -> set[str]:
        query = "SELECT name FROM node CROSS JOIN address ON parent = id WHERE entity = ? AND key = ?"
        return {name for (name,) in self._run(query, (entity, key))}

    def rows_at(self, address: str) -> list[Name]:
        query = "SELECT entity, key FROM address CROSS JOIN node ON id = parent WHERE name = ?"
        return self._run(query, (address,)).fetchall()

    def rows_referring_to(self, address: str) -> list[Name]:
        query = "SELECT DISTINCT entity, key FROM reference CROSS JOIN node ON id = child WHERE name = ?"
        return self._run(query, (address,)).fetchall()

    def is_barred(self, site: str, address: str) -> bool:
        return bool(self._run("SELECT 1 FROM bar WHERE name = ? AND site = ? LIMIT 1", (address, site)).fetchone())

    def barred_pairs(self, address: str) -> list[tuple[str, Name, Name]]:
        """Return each site with a child and a parent that only a bar on this address keeps apart."""
        query = """SELECT site, c.entity, c.key, p.entity, p.key FROM address CROSS JOIN bar USING (name)
            CROSS JOIN node AS c ON c.id = child CROSS JOIN node AS p ON p.id = parent WHERE name = ?"""
        return [(row[0], row[1:3], row[3:]) for row in self._run(query, (address,))]

    def reach(self, site: str, entity: str, key: str, node: Node) -> Reach:
        """Return what it would add if this site gave a row that state.  It changes nothing."""
        (id,) = self._run("SELECT id FROM node WHERE entity = ? AND key = ?", (entity, key)).fetchone() or (None,)
        had = {name for (name,) in self._run("SELECT name FROM reference WHERE child = ?", (id,))}
        references = {name for name, _ in node.references} - had
        addresses = set(node.addresses) - self.addresses_of(entity, key)
        named = {name: self.rows_at(name) for name in references | addresses}
        rows = {row for some in named.values() for row in some}

        may_be_own = site in node.matches or any(follows and name in references for name, follows in node.references)
        query = f"SELECT 1 FROM label WHERE node = ? AND kind = {IS_OWN} AND site = ?"
        is_adopted = may_be_own and not self._run(query, (id, site)).fetchone()
        for address in node.addresses if is_adopted else addresses:
            rows.update(self._run(FOLLOWERS, (address,)))
        query = "SELECT entity, key, site FROM bar CROSS JOIN node ON id = child WHERE name = ?"
        barred = {row[:2]: row[2] for address in sorted(addresses) for row in self._run(query, (address,))}
        dangling = {name for name in references if not named[name]}
        return Reach(addresses, references, dangling, rows.union(barred) - {(entity, key)}, barred)

    def update(self, entity: str, nodes: Mapping[str, Node | None]) -> dict[Name, Sites]:
        """Take the present state of some rows.  Returns the sites for which a row has become a member, or ceased to."""
        changed: set[int] = set()
        children: set[int] = set()
        parents: set[int] = set()
        for key, node in nodes.items():
            self._replace(entity, key, node, changed, children, parents)
        owners = self._spread(IS_OWN, changed | children, set(), self._owners, "following", "followed")
        moves = self._spread(IS_MEMBER, changed | parents | owners.keys(), changed, self._needers, "needed", "needing")
        name = "SELECT entity, key FROM node WHERE id = ?"
        named = {self._run(name, (id,)).fetchone(): sites for id, sites in moves.items()}
        gone = [(entity, key) for key, node in nodes.items() if node is None]
        self._db.executemany("DELETE FROM node WHERE entity = ? AND key = ?", gone)
        self._cached.clear()
        return named

    def _replace(
        self, entity: str, key: str, node: Node | None, changed: set[int], children: set[int], parents: set[int]
    ) -> None:
        """Store a row if it has changed, and add it to `changed`, with the relatives that may have rested on it."""
        digest = None if node is None else short_digest(repr(node))
        found = self._run("SELECT id, digest FROM node WHERE entity = ? AND key = ?", (entity, key)).fetchone()
        id, earlier = found or (None, None)
        if digest == earlier:
            return
        node = node or Node((), "", [], [])
        id = self._run("INSERT OR REPLACE INTO node VALUES (?, ?, ?, ?)", (id, entity, key, digest)).lastrowid
        assert id is not None
        changed.add(id)
        had: set[str] = set()
        if not found:
            self._cached[id] = [set() for _ in KINDS]
        else:
            parents.update(end for end, _ in self._step("needed", id, set()))
            had.update(name for (name,) in self._run("SELECT name FROM address WHERE parent = ?", (id,)))
            self._run("DELETE FROM address WHERE parent = ?", (id,))
            self._run("DELETE FROM reference WHERE child = ?", (id,))
            self._run("DELETE FROM bar WHERE child = ?", (id,))
            self._run(f"DELETE FROM label WHERE node = ? AND kind < {IS_OWN}", (id,))
        self._add(id, MATCHES, node.matches)
        self._add(id, IS_LOCAL, [node.creator] if node.creator else ())
        self._db.executemany("INSERT OR IGNORE INTO reference VALUES (?, ?, ?)", [(id, *e) for e in node.references])
        self._db.executemany("INSERT OR IGNORE INTO address VALUES (?, ?)", [(id, name) for name in node.addresses])
        for bar in node.bars:
            self._run("INSERT OR IGNORE INTO bar VALUES (?, ?, ?)", (id, *bar))
        for name in had.symmetric_difference(node.addresses):
            following = self._run("SELECT child FROM reference WHERE name = ? AND follows = 1", (name,))
            children.update(child for (child,) in following)

    def _owners(self, id: int) -> Sites:
        matching, local = self._labels(id, MATCHES) - {EVERY_SITE}, self._labels(id, IS_LOCAL)
        query = "SELECT entity, key FROM node WHERE id = ? AND NOT EXISTS (SELECT 1 FROM followed WHERE start = ?)"
        orphan = local and self._run(query, (id, id)).fetchone()
        return matching | {site for site in local if not self._has_left(site, orphan)} if orphan else matching

    def _needers(self, id: int) -> Sites:
        return self._labels(id, IS_OWN) | self._labels(id, MATCHES)

    def _spread(
        self,
        kind: int,
        doubted: set[int],
        changed: set[int],
        causes: Callable[[int], Sites],
        onward: str,
        backward: str,
    ) -> dict[int, Sites]:
        """Clear the labels that may have rested on the doubted rows, and set those again that have a cause.

        A row has a label for one of its `causes`, or from a row that leads `onward` to it.  Returns the differences.
        """
        cleared: dict[int, Sites] = defaultdict(set)
        stack = [(id, set(self._labels(id, kind))) for id in doubted]
        while stack:
            id, sites = stack.pop()
            if sites and (lost := (sites & self._labels(id, kind)) - causes(id)):
                rows = [(id, kind, site) for site in lost]
                self._db.executemany("DELETE FROM label WHERE node = ? AND kind = ? AND site = ?", rows)
                self._labels(id, kind).difference_update(lost)
                cleared[id] |= lost
                stack += self._step(onward, id, lost)

        source = f"FROM {backward} CROSS JOIN label ON node = end AND kind = {kind} WHERE start = ?"
        source += " AND NOT instr(barred, ' ' || site || ' ')"
        for id in doubted | cleared.keys():
            if kind == IS_OWN or id in changed:
                inherited = {site for (site,) in self._run(f"SELECT DISTINCT site {source}", (id,))}
            else:  # a parent can have a million children, and the first one that still needs it is enough
                query = f"SELECT 1 {source} AND site = ? LIMIT 1"
                inherited = {site for site in cleared.get(id, ()) if self._run(query, (id, site)).fetchone()}
            stack.append((id, causes(id) | inherited))
        for id in changed:  # its new parents lack the labels that it has kept
            if kept := set(self._labels(id, kind)):
                stack += self._step(onward, id, kept)

        added: dict[int, Sites] = defaultdict(set)
        while stack:
            id, sites = stack.pop()
            if sites and (gained := sites - self._labels(id, kind)):
                self._add(id, kind, gained)
                added[id] |= gained
                stack += self._step(onward, id, gained)
        return {id: sites for id in cleared.keys() | added.keys() if (sites := cleared[id] ^ added[id])}

    def _labels(self, id: int, kind: int) -> Sites:
        if id not in self._cached:
            self._cached[id] = [set() for _ in KINDS]
            for each, site in self._run("SELECT kind, site FROM label WHERE node = ?", (id,)):
                self._cached[id][each].add(site)
        return self._cached[id][kind]

    def _add(self, id: int, kind: int, sites: Collection[str]) -> None:
        if sites:
            self._labels(id, kind).update(sites)
            self._db.executemany("INSERT INTO label VALUES (?, ?, ?)", [(id, kind, site) for site in sites])

    def _step(self, view: str, id: int, sites: Sites) -> list[tuple[int, Sites]]:
        """Return the rows to which a row leads, each with those of the sites for which it does."""
        rows = self._run(f"SELECT end, barred FROM {view} WHERE start = ?", (id,))
        return [(end, sites.difference(barred.split()) if barred else sites) for end, barred in rows]
