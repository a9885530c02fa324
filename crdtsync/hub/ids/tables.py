"""The tables of one database that have local ids.  Each is set up before its first row is read or written."""

from __future__ import annotations

import logging
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.config.ids import IdColumns, id_columns
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.identity.checks import require_known
from crdtsync.hub.ids import matching, origins
from crdtsync.hub.ids.checks import match_columns, obstacle
from crdtsync.hub.ids.keys import Spelling
from crdtsync.hub.ids.pairs import KEPT, SET_UP, Pair, Pairs, PairTable, lost
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

# By system and entity.  Setting a table up takes long, and the pair table's own lock is held only at the end.
_setting_up: dict[tuple[str, str], threading.RLock] = defaultdict(threading.RLock)
_creating: dict[str, threading.Lock] = defaultdict(threading.Lock)  # by system


class Tables:
    def __init__(self, config: HubConfig, store: State, connector: Connector) -> None:
        assert isinstance(connector, NumbersRows)
        self._config, self._store, self._connector, self._system = config, store, connector, connector.system.name
        self.db = connector.numbering()
        self.pair_table = PairTable(self.db, self._system)
        self.columns = id_columns(config, self._system)  # by resource
        self.local = {table.flow.entity: table for table in self.columns.values() if table.id}  # by entity
        self.generated: set[str] = set()  # the entities whose ids the database generates
        self._pairs: dict[str, Pairs | None] = {}  # by entity
        self._kept: dict[str, range] = {}  # by entity

    def pairs(self, entity: str) -> Pairs | None:
        """None if the database has the hub's keys of the entity.  Call it first outside a transaction."""
        if entity in self.local and entity not in self._pairs:
            self._pairs[entity] = self._open(self.local[entity])
        return self._pairs.get(entity)

    def logged_pairs(self, entity: str) -> Pairs | None:
        """Like `pairs`, for a log.  That can have the changes of a table that has been dropped since."""
        table = self.local.get(entity)
        if table is None or entity in self._pairs or self.db.has_table(table.flow.resource):
            return self.pairs(entity)
        pair_table = self.pair_table if self._has_mark(entity) else None
        return Pairs(self.db, pair_table, table.flow, table.id, self._spelling(entity))

    def _spelling(self, entity: str) -> Spelling:
        return Spelling(self._system, origins.origins_of(self._config, self._store, entity).first == self._system)

    def _open(self, table: IdColumns) -> Pairs | None:
        flow = table.flow
        if not self._has_integer_key(table):
            return None
        origin = origins.origins_of(self._config, self._store, flow.entity)
        spelling = self._spelling(flow.entity)
        pairs = Pairs(self.db, self.pair_table, flow, table.id, spelling)
        noted = f"{state.IDS}{flow.entity}/set-up/{state.digest(flow.link)[:8]}"
        was_set_up = self._store.rows.get(noted)
        if not self._is_set_up(pairs):
            has_old_rows = self._system in origin.shared or self._config.entities[flow.entity].match
            needs_pairs = table.is_written or flow.entity in self._config.extension.paired_entities(self._config)
            if not (needs_pairs or was_set_up or (has_old_rows and not spelling.is_plain)):
                return Pairs(self.db, None, flow, table.id, spelling)
            if was_set_up and pairs.highest_row() is not None:
                raise lost(self._system, flow.resource)
            self._set_up(table, pairs, origin, is_first_time=not was_set_up)
        if not was_set_up:
            self._store.rows.put(noted, True)
        return pairs

    def _has_integer_key(self, table: IdColumns) -> bool:
        """Raises Unavailable if the table needs one."""
        flow = table.flow
        definition = self._connector.catalogue().table(flow.resource)
        if definition is None:
            raise Unavailable(f"The database has no table {flow.resource!r}. Create it, or correct `resource`.")
        if reason := obstacle(self._config, table, definition):
            raise Unavailable(reason)
        (column,) = (column for column in definition.columns if column.name == table.id)
        if column.generated:
            self.generated.add(flow.entity)
        return column.kind == "integer"

    def _is_set_up(self, pairs: Pairs) -> bool:
        sample = self.pair_table.mark(pairs.flow.resource, SET_UP) if self.pair_table.exists() else None
        if sample not in (None, pairs.spelling.key(1)):
            raise Unavailable(
                f"{self.pair_table.name} was filled by a hub in which the row 1 of {pairs.flow.resource} had the key "
                f"{sample}, and here it has {pairs.spelling.key(1)}. Start with an empty data directory, and with "
                "the systems' names and the first inbound flow that that hub had."
            )
        return sample is not None

    # -- existing rows

    def _set_up(self, table: IdColumns, pairs: Pairs, origin: origins.Origins, *, is_first_time: bool) -> None:
        flow = table.flow
        with _creating[self._system]:
            self.pair_table.create()
        with _setting_up[self._system, flow.entity], ExitStack() as stack:
            if self._is_set_up(pairs):
                return
            found: Iterator[list[Pair]] = iter(())
            if pairs.spelling.is_plain or not is_first_time:
                pass
            elif self._system in origin.shared:
                found = ([Pair(id, 0, str(id)) for id in ids] for ids in origins.shared_ids(self._store, table))
            elif self._config.entities[flow.entity].match and pairs.highest_row() is not None:
                found = self._matched(stack, pairs)
            with self._connector.transaction():
                self.pair_table.lock()
                if not self._is_set_up(pairs):
                    for page in found:
                        pairs.add(page)
                    self.pair_table.set_mark(flow.resource, SET_UP, pairs.spelling.key(1))

    def _matched(self, stack: ExitStack, pairs: Pairs) -> Iterator[list[Pair]]:
        """Compare with the first system, those before this one, and any other that is set up already."""
        config, entity = self._config, pairs.flow.entity
        comparison = stack.enter_context(closing(matching.Comparison()))
        systems = list(dict.fromkeys(flow.system for flow in config.flows_about(entity)))
        first = origins.origins_of(config, self._store, entity).first
        for system in systems:
            theirs = [
                each for each in id_columns(config, system, entity).values() if each.id and each.flow.entity == entity
            ]
            if system == self._system or not (theirs and theirs[0].is_read):
                continue
            connector = stack.enter_context(closing(connector_with_state(config, system, self._store)))
            require_known(self._store, connector)
            other = Tables(config, self._store, connector)
            is_earlier = systems.index(system) < systems.index(self._system) or not self.local[entity].is_read
            if system == first or is_earlier or other._has_mark(entity):
                other_pairs = other.pairs(entity)
                assert other_pairs is not None
                comparison.add_theirs(other._natural_keys(other_pairs), other_pairs)
        comparison.add_ours(self._natural_keys(pairs))
        log.info("%s: `match` has paired %d existing rows", pairs.flow.name, comparison.count())
        return comparison.pairs()

    def _has_mark(self, entity: str) -> bool:
        return self.pair_table.exists() and self.pair_table.mark(self.local[entity].flow.resource, SET_UP) is not None

    def _natural_keys(self, pairs: Pairs) -> Iterator[matching.NaturalKeys]:
        columns, references = match_columns(self._config, pairs.flow), self.local[pairs.flow.entity].references
        parents = [self.pairs(references[name]) if name in references else None for name in columns]
        return matching.natural_keys(pairs, columns, parents)

    # -- the first copy

    def note_highest_id(self, entity: str) -> None:
        pairs = self.pairs(entity)
        if pairs is not None and pairs.spelling.is_plain:
            origins.note_highest_id(self._store, entity, pairs.highest_row() or 0)

    def reserve(self, entity: str) -> None:
        """Have an empty table keep the first system's ids free.  Call it outside a transaction."""
        pairs = self.pairs(entity)
        if pairs is None or entity in self._kept or not (highest := origins.highest_id(self._store, entity)):
            return
        with _setting_up[self._system, entity]:
            if (mark := self.pair_table.mark(pairs.flow.resource, KEPT)) is None:
                if pairs.spelling.is_plain or pairs.highest_row() is not None:
                    mark = "0 0"
                else:
                    mark = f"{self.db.reserve(pairs.flow, highest) if entity in self.generated else 0} {highest}"
                self.pair_table.set_mark(pairs.flow.resource, KEPT, mark)
        after, last = map(int, mark.split())
        self._kept[entity] = range(after + 1, last + 1)

    def kept(self, entity: str) -> range:
        """The ids that are free for the records with these plain keys."""
        return self._kept.get(entity, range(0))
