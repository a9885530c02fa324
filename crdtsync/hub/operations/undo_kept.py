"""Selects the kept rows that an undo puts back, and those that a history lists.  `hub/stages/kept/` has the rows."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from itertools import groupby

from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.records.claims import table_id
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.stages.kept import jobs, pages
from crdtsync.hub.stages.kept.pages import Entry, Name, Page
from crdtsync.hub.store.state import State

# A record's row can have been kept several times.  Its last deletion counts, since the row was there until then, and
# the first time that it was overwritten.
SCHEMA = """
CREATE TABLE revived (entity TEXT, key TEXT, version INT, PRIMARY KEY (entity, key));
CREATE TABLE kept (place TEXT, key TEXT, is_deletion INT, stamp TEXT, system TEXT, page TEXT,
    PRIMARY KEY (place, key, is_deletion));
"""
CHOOSE = """
INSERT INTO kept VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET stamp = excluded.stamp, page = excluded.page
WHERE (excluded.stamp > stamp) = is_deletion
"""
CLOCKS_APART = 300  # s by which the node that runs a system may be behind the one that merges


def selected(store: State, selection: Selection) -> Iterator[tuple[Name, Page, list[Entry]]]:
    """The kept rows that match, oldest first.  Those that follow their records match only by the id of their page."""
    id = selection.change
    if selection.fields or selection.transaction or selection.correlation or (id and not is_id(id)):
        return
    names = (name for name in pages.names(store) if id or not name.follows)
    in_period = (name for name in names if selection.since <= name.time <= selection.until)
    for name, page in pages.load_all(store, sorted(in_period, key=lambda name: name.stamp)):
        if id in ("", page.id) and selection.system in ("", page.system) and selection.entity in ("", page.entity):
            yield name, page, [entry for entry in page.entries if selection.key in ("", entry.key)]


def is_id(text: str) -> bool:
    return text.startswith(pages.ID_PREFIX)


class KeptRows:
    """Those of one plan, in its database."""

    def __init__(self, store: State, hub: Description, db: sqlite3.Connection) -> None:
        self._store, self._hub, self._db = store, hub, db
        self._revived_since: dict[str, float] = {}  # by entity, the first commit time of what is undone
        self.selected = 0  # rows that were destroyed without a change of their record
        self.as_of = 0.0  # the time of the last of those
        db.executescript(SCHEMA)

    @property
    def is_empty(self) -> bool:
        return self._db.execute("SELECT 1 FROM kept").fetchone() is None

    def add_selected(self, selection: Selection, as_of: float, skip: Callable[[str, str, str, str], None]) -> None:
        """`skip` gets the entity, the key, no field and the reason for what is left alone."""
        systems = {flow.system for flow in self._hub.flows}
        for name, page, entries in selected(self._store, selection):
            if name.time > as_of or not entries:
                continue
            self.selected, self.as_of = self.selected + len(entries), max(self.as_of, name.time)
            returned = pages.returned(self._store, name)
            records = load_published(self._store, page.entity, [entry.key for entry in entries])
            for entry, record in zip(entries, records, strict=True):
                if entry.key in returned:
                    skip(page.entity, entry.key, "", "already undone")
                elif page.system not in systems:
                    skip(page.entity, entry.key, "", f"the hub file has no flow of {page.system} any more")
                elif name.follows and not record.exists:
                    skip(page.entity, entry.key, "", "its record is deleted; undo that")
                else:
                    self._choose(name, page, entry)

    def note_revived(self, entity: str, key: str, version: int, committed: float) -> None:
        """The undo takes back a change with which flows may have deleted the record's rows, from this version on."""
        self._db.execute("REPLACE INTO revived VALUES (?, ?, ?)", (entity, key, version))
        self._revived_since[entity] = min(committed, self._revived_since.get(entity, committed))

    def add_revived(self) -> None:
        """It can be called again, for the deletions that flows have delivered meanwhile."""
        query = "SELECT 1 FROM revived WHERE entity = ? AND key = ? AND version <= ?"
        for entity, since in self._revived_since.items():
            for table in {table_id(flow) for flow in self._hub.writers(entity)}:
                names = (name for name in pages.names(self._store, table) if name.time >= since - CLOCKS_APART)
                for name, page in pages.load_all(self._store, names):
                    for entry in page.entries:
                        # A node that has read a record's creation together with its deletion has no version of it.
                        version = entry.version or int(name.time * 1e6)
                        if entry.is_deletion and self._db.execute(query, (entity, entry.key, version)).fetchone():
                            self._choose(name, page, entry)

    def _choose(self, name: Name, page: Page, entry: Entry) -> None:
        self._db.execute(CHOOSE, (name.table, entry.key, entry.is_deletion, name.stamp, page.system, str(name)))

    def _by_page(self) -> Iterator[tuple[str, Name, list[str]]]:
        """(system, page, keys)"""
        rows = self._db.execute("SELECT system, page, key FROM kept ORDER BY system, page, key")
        for (system, page), group in groupby(rows, lambda row: row[:2]):
            yield system, Name.parse(page), [key for *_, key in group]

    def effects(self) -> list[Effect]:
        """By system and table, the rows that come back: `create` for deleted ones, and `change` for overwritten."""
        effects: dict[tuple[str, bool, str, str], Effect] = {}

        def add(effect: Effect, example: str, rows: int) -> None:
            place = (effect.system, effect.is_cascade, effect.table, effect.action)
            effects.setdefault(place, effect).add(example, rows)

        for system, name, keys in self._by_page():
            if (page := pages.load(self._store, name)) is None:
                continue
            wanted = set(keys)
            for entry in (entry for entry in page.entries if entry.key in wanted):
                add(Effect(system, page.table, "create" if entry.is_deletion else "change"), entry.key, 1)
                for table, count in entry.cascade.items():
                    add(Effect(system, table, "create", is_cascade=True), f"{entry.key}: {count:,} of them", count)
        return [effects[place] for place in sorted(effects)]

    def queue(self, undo: str) -> None:
        for system, name, keys in self._by_page():
            jobs.add(self._store, jobs.Job(jobs.system_id(system), undo, name), keys)
