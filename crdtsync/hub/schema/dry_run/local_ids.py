"""Gives rows with local ids the keys that a start would give them.

The hub's own code sets the tables up.  A database's pair table is only read, and new pairs go into a temporary file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from typing import Any

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Connector
from crdtsync.hub.rules.ids.existing import Result, TemporaryPairs
from crdtsync.hub.rules.ids.matching import Tally
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


class PlannedTables(Tables):
    """`tables_of` returns those of another system.  Rows that are in doubt count as different ones."""

    def __init__(
        self, config: HubConfig, store: State, connector: Connector, tables_of: Callable[[str], PlannedTables]
    ) -> None:
        super().__init__(config, store, connector)
        self._tables_of = tables_of
        self._temporary: dict[str, TemporaryPairs] = {}  # by entity
        self._marked: set[str] = set()  # the entities that this plan has set up
        self._present: dict[str, bool] = {}  # by entity, whether its table exists
        self.tallies: dict[str, dict[str, Tally]] = {}  # by entity and other system

    def close(self) -> None:
        for pairs in self._temporary.values():
            pairs.close()

    def logged_pairs(self, entity: str) -> Pairs | None:
        return self.pairs(entity)

    def pair_existing_rows(self) -> None:
        """It fills `tallies`."""
        for entity, table in self.local.items():
            if self._has_rows_to_pair(table):
                self.pairs(entity)

    def paired_earlier(self) -> set[str]:
        """The entities whose local ids a hub has recorded in the database.  Their rows are not compared again."""
        return {entity for entity in self.local if self._has_table(entity) and Tables._has_mark(self, entity)}

    def with_ids(self, resource: str, rows: list[dict[str, Any]]) -> list[dict[str, Any] | None]:
        """Key columns with the database's ids in place of the hub's keys.  None where a key has no id there."""
        table = self.columns[resource]
        found: list[dict[str, Any] | None] = list(rows)
        for column, entity in (table.references | {table.id: table.flow.entity}).items():
            if rows and column in rows[0] and (pairs := self.pairs(entity)) is not None:
                ids, _ = pairs.ids({row[column] for row in rows})
                found = [row | {column: str(ids[row[column]])} if row and row[column] in ids else None for row in found]
        return found

    def _has_table(self, entity: str) -> bool:
        if entity not in self._present:
            self._present[entity] = super()._has_table(entity)
        return self._present[entity]

    def _has_integer_key(self, table: IdColumns) -> bool:
        """A table that a start would create has one."""
        return not self._has_table(table.flow.entity) or super()._has_integer_key(table)

    def _new_pairs(self, table: IdColumns) -> Pairs:
        entity, stored = table.flow.entity, super()._new_pairs(table)
        if self._has_table(entity) and super()._has_mark(entity):
            return stored
        if entity not in self._temporary:
            self._temporary[entity] = TemporaryPairs(stored)
        return self._temporary[entity]

    def _has_mark(self, entity: str) -> bool:
        return entity in self._marked or (self._has_table(entity) and super()._has_mark(entity))

    def _is_set_up(self, pairs: Pairs) -> bool:
        entity = pairs.flow.entity
        return entity in self._marked or (self._has_table(entity) and super()._is_set_up(pairs))

    def _set_up(self, found: Mapping[Pairs, Iterable[list[Pair]]]) -> None:
        for pairs, pages in found.items():
            for page in pages:
                pairs.add(page)
            self._marked.add(pairs.flow.entity)

    def _pair_twins(self, table: IdColumns, pairs: Pairs) -> None:
        """They would go into the database's own pair table, so a plan counts such rows as new."""

    def _require_answers(self, entities: Iterable[str]) -> None:
        pass

    def _neighbour(self, system: str, stack: ExitStack) -> Tables:
        return self._tables_of(system)

    def _accepts(self, results: Mapping[str, Result]) -> bool:
        self.tallies |= {entity: result.tallies for entity, result in results.items()}
        return True
