"""Gives rows with local ids the keys that a start would give them.

A database's own pair table is only read.  The pairs of a table that a start would have to set up first are made as in
`ids/tables.py`, and kept in a temporary file.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterator
from contextlib import closing
from typing import Any

from crdtsync.hub.config.ids import IdColumns, id_columns
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.core.pages import chunks
from crdtsync.hub.ids import matching, origins
from crdtsync.hub.ids.checks import obstacle
from crdtsync.hub.ids.keys import Spelling
from crdtsync.hub.ids.pairs import Keys, Pair, Pairs
from crdtsync.hub.ids.tables import Tables
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


class TemporaryPairs(Pairs):
    """Of a table that the database's pair table does not have yet."""

    def __init__(self, tables: Tables, table: IdColumns, spelling: Spelling) -> None:
        super().__init__(tables.db, None, table.flow, table.id, spelling)
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE pairs (id INTEGER PRIMARY KEY, key TEXT)")

    def add(self, pairs: Collection[Pair]) -> None:
        self._file.executemany("INSERT INTO pairs VALUES (?, ?)", [(pair.id, pair.key) for pair in pairs])

    def keys(self, ids: Collection[int]) -> Keys:
        queries = (f"SELECT id, key FROM pairs WHERE id IN ({','.join(map(str, some))})" for some in chunks(ids))
        return Keys(self.spelling, [Pair(id, 0, key) for query in queries for id, key in self._file.execute(query)])

    def close(self) -> None:
        self._file.close()


class PlannedTables(Tables):
    """`tables_of` returns those of another system."""

    def __init__(
        self, config: HubConfig, store: State, connector: Connector, tables_of: Callable[[str], PlannedTables]
    ) -> None:
        super().__init__(config, store, connector)
        self._tables_of = tables_of
        self._missing: set[str] = set()  # the entities whose tables do not exist yet

    def close(self) -> None:
        for pairs in self._pairs.values():
            if isinstance(pairs, TemporaryPairs):
                pairs.close()

    def logged_pairs(self, entity: str) -> Pairs | None:
        return self.pairs(entity)

    def with_ids(self, resource: str, rows: list[dict[str, Any]]) -> list[dict[str, Any] | None]:
        """Key columns with the database's ids in place of the hub's keys.  None where a key has no id there."""
        table = self.columns[resource]
        found: list[dict[str, Any] | None] = list(rows)
        for column, entity in (table.references | {table.id: table.flow.entity}).items():
            if rows and column in rows[0] and (pairs := self.pairs(entity)) is not None:
                ids, _ = pairs.ids({row[column] for row in rows})
                found = [row | {column: str(ids[row[column]])} if row and row[column] in ids else None for row in found]
        return found

    def _open(self, table: IdColumns) -> Pairs | None:
        flow, entity = table.flow, table.flow.entity
        origin = origins.origins_of(self._config, self._store, entity)
        spelling = self._spelling(entity)
        definition = self._connector.catalogue().table(flow.resource)
        if definition is None:
            self._missing.add(entity)
            return TemporaryPairs(self, table, spelling)
        if reason := obstacle(self._config, table, definition):
            raise Unavailable(reason)
        if not any(column.name == table.id and column.kind == "integer" for column in definition.columns):
            return None
        if self._has_mark(entity):
            return Pairs(self.db, self.pair_table, flow, table.id, spelling)
        is_shared = flow.system in origin.shared
        if spelling.is_plain or not (is_shared or self._config.entities[entity].match):
            return Pairs(self.db, None, flow, table.id, spelling)
        pairs = TemporaryPairs(self, table, spelling)
        if is_shared:
            for ids in origins.shared_ids(self._store, table):
                pairs.add([Pair(id, 0, str(id)) for id in ids])
        else:
            self._match(pairs, origin.first)
        return pairs

    def _match(self, pairs: TemporaryPairs, first: str) -> None:
        """Compare with the first system, and with those before this one."""
        entity, system = pairs.flow.entity, pairs.flow.system
        systems = list(dict.fromkeys(flow.system for flow in self._config.flows_about(entity)))
        earlier = systems[: systems.index(system)] if self.local[entity].is_read else systems
        with closing(matching.Comparison()) as comparison:
            for name in dict.fromkeys([first, *earlier]):
                tables = id_columns(self._config, name).values() if name not in ("", system) else ()
                if any(each.id and each.is_read and each.flow.entity == entity for each in tables):
                    other = self._tables_of(name)
                    if (theirs := other.pairs(entity)) is not None:
                        comparison.add_theirs(other._natural_keys(theirs), theirs)
            comparison.add_ours(self._natural_keys(pairs))
            for page in comparison.pairs():
                pairs.add(page)

    def _natural_keys(self, pairs: Pairs) -> Iterator[matching.NaturalKeys]:
        return iter(()) if pairs.flow.entity in self._missing else super()._natural_keys(pairs)
