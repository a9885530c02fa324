"""Keeps the triggers in step with the tables and the flows, and notes a gap for whatever they may have missed.

After the triggers the hub creates a view that lists the tables with a digest of their definitions.  The catalogue keeps
its objects in the order of their creation, so a trigger that comes after the view was dropped and created again, as by
a migration tool or the reload of a table's dump.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from xxhash import xxh3_64_hexdigest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import literal, quote
from crdtsync.hub.connectors.sqlite.change_table import (
    ALTERED,
    MOVED,
    REBUILT,
    RENAMED,
    ROW_OPS,
    ChangeTable,
    event_of,
    parsed_layout,
)
from crdtsync.hub.connectors.sqlite.layout import Layout, layout_of
from crdtsync.hub.connectors.sqlite.migrations import (
    KEPT_IDENTITY,
    RECORDING,
    description_in,
    recorded_tables,
    rename_unread_changes,
    with_identity,
)
from crdtsync.hub.connectors.sqlite.triggers import Triggers, same_key
from crdtsync.hub.spec import Flow
from crdtsync.support.placeholders import bindings, placeholder

NOT_FOLLOWED = ""  # in place of the digest of a table that has had triggers, or could not get them


class Installed(NamedTuple):
    place: int  # in the catalogue
    table: str
    statement: str


class Installation:
    """What the inbound flows need, and what the file has.  Raises Unavailable if there is nothing to read."""

    def __init__(self, changes: ChangeTable, flows: Sequence[Flow]) -> None:
        self._changes, self._db, self._view = changes, changes.db, f"crdtsync_{changes.system}_tables"
        self._resources = list(dict.fromkeys(flow.resource for flow in flows))
        self._have_been_renamed = {flow.resource for flow in flows if flow.first_names}
        self.blocked: dict[str, str] = {}
        self.with_unique_keys = set(self._resources)  # the tables in which every flow's key is unique
        self.needed = self._needed(flows)
        self.width = max((triggers.width for triggers in self.needed.values()), default=0)  # of the change table
        # A copy's lost column is filled again only after the stream has read the changes from before the drop.
        copies = (flow.resource for flow in flows if flow.table_like)
        if self.blocked and not self.needed and not any(map(self._db.has, copies)):
            raise Unavailable(next(iter(self.blocked.values())))
        query = "SELECT name, rowid, tbl_name, sql FROM sqlite_master WHERE type = 'trigger' AND name GLOB ?"
        self._installed = {name: Installed(*rest) for name, *rest in self._db.rows(query, f"{changes.name}:*")}
        self._view_place = self._db.one("SELECT rowid FROM sqlite_master WHERE name = ?", self._view)
        # None in a file of release 0.2, which had no view.
        self._digests: dict[str, str] | None = None
        if self._view_place:
            self._digests = json.loads(self._db.one(f"SELECT * FROM {quote(self._view)}"))

    def _needed(self, flows: Sequence[Flow]) -> dict[str, Triggers]:
        layouts, used = {}, {resource: set[str]() for resource in self._resources}
        for flow in flows:
            try:
                layout = layout_of(self._db, flow.resource)
                sql.require_columns(flow, layout.columns)
            except Unavailable as error:
                self.blocked[flow.name] = str(error)
            else:
                layouts[flow.resource] = layout
                used[flow.resource].update(sql.key_columns(flow))
                if layout.index_within(sql.key_columns(flow)) is None:
                    self.with_unique_keys.discard(flow.resource)
        needed = {}
        for table, layout in layouts.items():
            keys = [name for name in layout.columns if name in used[table]]
            counters = sql.counter_columns((flow for flow in flows if flow.resource == table), layout.columns)
            needed[table] = Triggers(self._changes.name, layout, keys, counters)
        return needed

    def _statements(self) -> dict[str, str]:
        return {name: text for each in self.needed.values() for name, text in each.statements().items()}

    def has_needed_triggers(self) -> bool:
        installed = {name: KEPT_IDENTITY.sub("", trigger.statement) for name, trigger in self._installed.items()}
        return installed == self._statements()

    def renew(self, *, note_gaps: bool, keeps_identities: bool = False) -> None:
        """Create the change table and the triggers, unless they are as they should be."""
        self._changes.create(self.width)
        statements = self._statements()
        digests = dict.fromkeys([*(self._digests or ()), *self._resources], NOT_FOLLOWED)
        digests |= {table: _digest(each.description, each.layout) for table, each in self.needed.items()}
        renamed = self._follow_renames()
        reasons = {table: reason for table, triggers in self.needed.items() if (reason := self._missed(triggers))}
        reasons |= {table: f"The table {old}{RENAMED.format(table)}" for table, old in renamed.items()}
        if not reasons and self.has_needed_triggers() and digests == self._digests:
            return
        for table in self._resources:
            if (table in reasons and table not in renamed) or table not in self.needed:
                self._discard_doubtful(table, is_same_table=reasons.get(table) == ALTERED.format(table))
        for recorded in recorded_tables(self._changes) if keeps_identities else ():
            name = f"{self._changes.name}:{recorded.recorded_name}:insert"
            statements[name] = with_identity(statements[name], recorded.identity)
        for name in self._installed:
            self._db.execute(f"DROP TRIGGER {quote(name)}")
        self._db.execute(f"DROP VIEW IF EXISTS {quote(self._view)}")
        for statement in statements.values():
            self._db.execute(statement)
        self._db.execute(f"CREATE VIEW {quote(self._view)} AS SELECT {literal(json.dumps(digests))} AS digests")
        for table, reason in reasons.items() if note_gaps else ():
            has_rows = self._db.has_rows(table)
            self._changes.add_gap(reason, table, "lost" if has_rows else "emptied")  # a reload may follow

    def _follow_renames(self) -> dict[str, str]:
        """Give the unread changes the names that the flows have now.  Returns the renamed tables' earlier names."""
        resources, renamed = {table.lower(): table for table in self.needed}, {}
        for table in list(recorded_tables(self._changes)):
            if (resource := resources.get(table.name.lower())) is None:
                continue
            if resource != table.recorded_name and resource in self._have_been_renamed:
                renamed[resource] = table.recorded_name
            has_new_names = resource == table.recorded_name and list(table.columns) != list(table.columns.values())
            if resource in renamed or has_new_names:
                rename_unread_changes(self._changes, table, resource)
        return renamed

    def _missed(self, triggers: Triggers) -> str:
        """Why the table may have changed without a record of it, or an empty string."""
        table = triggers.layout.name
        if self._digests is not None and table not in self._digests:  # a new flow, which has its backfill
            return ""
        if self._digests is not None and self._digests[table] == NOT_FOLLOWED:
            return f"The changes of the table {table} were not recorded for some time."
        found = [self._installed[name] for name in map(triggers.name, ROW_OPS) if name in self._installed]
        if self._has_moved(table):
            return MOVED.format(table)
        if len(found) < len(ROW_OPS) or any(self._view_place and each.place > self._view_place for each in found):
            return REBUILT.format(table)
        if self._digests is None:
            is_same = triggers.description in found[0].statement
        else:
            is_same = self._digests[table] == _digest(_with_recorded_kinds(triggers, found[0]), triggers.layout)
        return "" if is_same and not self._has_new_unique_index(table) else ALTERED.format(table)

    def _has_new_unique_index(self, table: str) -> bool:
        """The triggers miss the rows that REPLACE removes for an index which they do not know."""
        query = 'SELECT 1 FROM pragma_index_list(?) JOIN sqlite_master m USING (name) WHERE "unique" AND m.rowid > ?'
        return bool(self._view_place and self._db.rows(query, table, self._view_place))

    def _has_moved(self, table: str) -> bool:
        """Triggers stay with a table that is renamed."""
        found = (self._installed.get(f"{self._changes.name}:{table}:{op}") for op in ROW_OPS)
        return any(trigger and trigger.table.lower() != table.lower() for trigger in found)

    def _discard_doubtful(self, table: str, *, is_same_table: bool) -> None:
        """Unread changes may be those of a table that no longer had this name, such as an old copy being emptied.

        If it has only been altered, they are all true, unless they name their rows by a former key.
        """
        has_moved, seq, more = self._has_moved(table), 0, True
        while more:
            rows, more = self._changes.page_after(seq)
            for row in rows:
                seq, op, _, own, layout, *_ = row
                if own or op not in ROW_OPS or parsed_layout(layout)[0] != table:
                    continue
                deleted = event_of(row).data if op == "delete" else {}
                if is_same_table and deleted.keys() == set(self.needed[table].keys):
                    continue
                if self._may_exist(table, deleted, has_moved) if op == "delete" else has_moved:
                    self._changes.discard(seq)

    def _may_exist(self, table: str, deleted: dict[str, object], has_moved: bool) -> bool:
        """Whether the table may have a row that was recorded as deleted."""
        if table not in self.needed:
            return has_moved or not self._db.has(table)
        if not (keys := self.needed[table].keys):  # its rows are counted again anyway
            return False
        if not deleted.keys() >= set(keys):  # it was recorded under another key, so only verification can find the row
            return True
        where = same_key(keys, map(placeholder, range(len(keys))))
        query = f"SELECT 1 FROM {quote(table)} WHERE {where} LIMIT 1"
        return bool(self._db.execute(query, bindings(map(deleted.get, keys))).fetchall())


def is_current(changes: ChangeTable, flows: Sequence[Flow]) -> bool:
    """Return whether the file has the triggers that the present tables of these inbound flows need."""
    try:
        return bool(flows) and changes.exists and Installation(changes, flows).has_needed_triggers()
    except Unavailable:
        return False


def _with_recorded_kinds(triggers: Triggers, for_inserts: Installed) -> str:
    """Return the table's present description, with the kinds that an installed trigger records.

    Kinds say only how the hub decodes a value.  They change with its file, and no row changes with them.
    """
    match = RECORDING.search(for_inserts.statement)
    return triggers.describe(list(triggers.layout.columns), description_in(match)[3] if match else {})


def _digest(description: str, layout: Layout) -> str:
    return xxh3_64_hexdigest((description + layout.definition).encode())
