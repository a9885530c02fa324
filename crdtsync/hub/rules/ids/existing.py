"""Pairs the rows that a database had before the hub with those of the other databases.

Parents come first, so that a row's references can be translated before it is compared.  Tables that refer to themselves
or to each other are a *group*.  Its first round ignores those references, and each further round translates them with
the pairs of the round before, until nothing changes.
"""

from __future__ import annotations

import dataclasses
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter

from msgspec.structs import replace

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.config.ids import IdColumns, column_of, holds_rows, id_columns
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.ids.digests import Digest, Digests, Table
from crdtsync.hub.rules.ids.doubts import Doubts
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.known_rows import KnownRows
from crdtsync.hub.rules.ids.matching import Matching, Tally
from crdtsync.hub.rules.ids.pairs import ROWS_AT_ONCE, Keys, Pair, Pairs
from crdtsync.hub.rules.ids.recorded import RecordedTable
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State

ROUNDS_MAX = 12

Translation = Callable[[list[Event], Mapping[str, Pairs]], list[Event]]  # see `Database.rows`


class TemporaryPairs(Pairs):
    """Pairs in a temporary file, which the database's pair table does not have."""

    def __init__(self, like: Pairs) -> None:
        super().__init__(like.db, None, like.flow, like.column, like.spelling)
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE pairs (id INTEGER PRIMARY KEY, key TEXT UNIQUE)")
        self.checksum = 0

    def add(self, pairs: Collection[Pair]) -> None:
        self._file.executemany("INSERT OR IGNORE INTO pairs VALUES (?, ?)", [(pair.id, pair.key) for pair in pairs])
        # The hashes of tuples often have the same sum after two of them have swapped their keys.
        self.checksum += sum(hash(f"{pair.id} {pair.key}") for pair in pairs)

    def keys(self, ids: Collection[int]) -> Keys:
        keys = Keys(self.spelling, ids)
        keys.add(self._having("id", ids))
        return keys

    def _claims(self, keys: Collection[str]) -> list[tuple[str, int]]:
        return [(pair.key, pair.id) for pair in self._having("key", keys)]

    def _having(self, column: str, values: Collection[int] | Collection[str]) -> list[Pair]:
        query = f"SELECT id, key FROM pairs WHERE {column} IN ({{}})"
        pages = (self._file.execute(query.format(",".join("?" * len(some))), some) for some in chunks(values))
        return [Pair(id, 0, key) for page in pages for id, key in page]

    def has_taken(self, keys: Collection[str]) -> set[str]:
        return {key for key, _ in self._claims(keys)}

    def pages(self) -> Iterator[list[Pair]]:
        cursor = self._file.execute("SELECT id, key FROM pairs")
        while rows := cursor.fetchmany(ROWS_AT_ONCE):
            yield [Pair(id, 0, key) for id, key in rows]

    def close(self) -> None:
        self._file.close()


class Database:
    """Reads the tables of a system over a connection of its own.  Its rows need no version, so it waits for no log."""

    def __init__(self, config: HubConfig, store: State, name: str, translate: Translation) -> None:
        self.name, self._translate = name, translate
        flows = [replace(flow, direction="out", own_keys=None) for flow in config.flows_of(name)]
        self._connector = connector_with_state(dataclasses.replace(config, flows=flows, file=None), name, store)
        self._flows = {flow.name: flow for flow in flows}
        self._columns = id_columns(config, name)
        self._config, self._tables = config, dict[str, Table]()

    def close(self) -> None:
        self._connector.close()

    def table(self, entity: str) -> Table:
        if entity not in self._tables:
            flows = (flow for flow in self._config.flows_about(entity) if flow.system == self.name)
            flow = next(flow for flow in flows if holds_rows(self._config, flow))
            if (definition := self._connector.catalogue().table(flow.resource)) is None:
                raise Unavailable(f"{self.name} has no table {flow.resource!r}. Create it, or correct `resource`.")
            columns = self._columns.get(flow.resource) or IdColumns(flow)
            self._tables[entity] = Table(columns, definition)
        return self._tables[entity]

    def rows(self, entity: str, trial: Mapping[str, Pairs]) -> Iterator[Iterator[tuple[Event, Event]]]:
        """Pages of rows, each also with the hub's keys.  `trial` has pairs that replace the database's own."""
        flow = self._flows[self.table(entity).columns.flow.name]
        for page in self._connector.scan(flow, None):
            events = [dataclasses.replace(each, resource=flow.resource) for each in page.events if not each.error]
            yield zip(events, self._translate(events, trial), strict=True)


@dataclass
class Task:
    """One table that is to be paired."""

    pairs: Pairs  # its own, which are empty
    others: list[Database | RecordedTable]  # that have rows of its entity, the one to prefer first
    only_match: bool = False  # by the entity's `match`, and by nothing else


@dataclass
class Result:
    pairs: TemporaryPairs
    tallies: dict[str, Tally] = field(default_factory=dict)  # by the other system


def possible_parents(table: IdColumns, entities: Collection[str]) -> set[str]:
    """Those of some entities to which a table may refer.  A type column can name any, also one that is not listed."""
    return set(entities) if table.typed else {parent for parent in table.parents if parent in entities}


def groups_of(tables: Mapping[str, IdColumns]) -> list[list[str]]:
    """Those entities in groups, parents first."""
    members = {entity: [entity] for entity in tables}  # by the group's first
    while True:
        group_of = {entity: first for first, group in members.items() for entity in group}
        parents = {
            first: [
                group_of[parent]
                for entity in group
                for parent in sorted(possible_parents(tables[entity], tables))
                if group_of[parent] != first
            ]
            for first, group in members.items()
        }
        try:
            return [members[first] for first in TopologicalSorter(parents).static_order()]
        except CycleError as error:
            first, *others = error.args[1][:-1]
            members[first] += [entity for other in others for entity in members.pop(other)]


def ancestors_of(tables: Mapping[str, IdColumns], entity: str, *, only_listed: bool = False) -> set[str]:
    """The entity, and all to which it may refer, directly or not."""
    found, unvisited = {entity}, [entity]
    while unvisited:
        table = tables[unvisited.pop()]
        parents = (tables.keys() & table.parents if only_listed else possible_parents(table, tables)) - found
        found |= parents
        unvisited += parents
    return found


class Pairing:
    """Pairs the rows of one group of entities.  Its results can be read until it is closed."""

    def __init__(self, config: HubConfig, store: State, ours: Database, tasks: Mapping[str, Task]) -> None:
        """`tasks` are by entity."""
        self._config, self._store, self._ours, self._tasks = config, store, ours, tasks
        self._open = ExitStack()

    def close(self) -> None:
        self._open.close()

    def run(self) -> dict[str, Result]:
        """By entity."""
        is_cyclic = any(possible_parents(self._ours.table(entity).columns, self._tasks) for entity in self._tasks)
        results = {entity: self._pair(entity, {}) for entity in self._tasks}
        for _ in range(ROUNDS_MAX if is_cyclic else 0):
            before = {entity: result.pairs for entity, result in results.items()}
            results = {entity: self._pair(entity, before) for entity in self._tasks}
            for pairs in before.values():
                pairs.close()
            if all(results[entity].pairs.checksum == pairs.checksum for entity, pairs in before.items()):
                break
        return results

    def _pair(self, entity: str, before: Mapping[str, Pairs]) -> Result:
        """`before` has the group's pairs of the last round."""
        task = self._tasks[entity]
        result = Result(pairs := self._open.enter_context(closing(TemporaryPairs(task.pairs))))
        trial = before or {name: _unpaired(each.pairs) for name, each in self._tasks.items()}
        for other in task.others:
            unknown = () if before else self._tasks
            digests = Digests(self._config, self._ours.table(entity), other.table(entity), unknown=unknown)
            with closing(Matching(digests)) as matching:
                for rows in digested(self._ours, entity, digests, trial, is_ours=True):
                    taken = pairs.keys([id for id, _, _ in rows]).paired if result.tallies else {}
                    matching.add("ours", [row for row in rows if row[0] not in taken])
                for rows in digested(other, entity, digests, {}, is_ours=False):
                    used = pairs.has_taken([key for _, key, _ in rows]) if result.tallies else set()
                    matching.add("theirs", [row for row in rows if row[1] not in used])
                if isinstance(other, Database):
                    known = KnownRows(self._config, self._store, other.table(entity).columns.flow)
                    known.add_to(matching, digests, pairs.has_taken)
                matching.run(only_match=task.only_match)
                Doubts(self._store, pairs.flow).apply_answers(other.name, matching)
                for page in matching.pairs():
                    pairs.add(page)
                result.tallies[other.name] = matching.tally()
                if not task.only_match:
                    _avoid_keys(pairs, matching.their_keys(f"{pairs.spelling.system}-"))
        return result


def _unpaired(pairs: Pairs) -> Pairs:
    return Pairs(pairs.db, None, pairs.flow, pairs.column, pairs.spelling)


def _avoid_keys(pairs: TemporaryPairs, keys: Iterable[str]) -> None:
    """An earlier database of this name has left these keys in another.  A new row here must not get one of them."""
    for some in chunks(keys, ROWS_AT_ONCE):
        ids = {id for key in some if (id := pairs.spelling.id_in(key)) is not None and key == pairs.spelling.key(id)}
        pairs.add([Pair(id, 0, pairs.spelling.reused_key(id, 1)) for id in sorted(ids)])


def compare_by_key(config: HubConfig, ours: Database, theirs: Database, entity: str) -> Tally | None:
    """For an entity with shared keys.  None if one of the tables is empty."""
    digests = Digests(config, ours.table(entity), theirs.table(entity))
    with closing(Matching(digests)) as matching:
        for side, database in (("ours", ours), ("theirs", theirs)):
            pages = digested(database, entity, digests, {}, is_ours=database is ours)
            if not sum(matching.add(side, rows) for rows in pages):
                return None
        matching.pair_shared_keys()
        return dataclasses.replace(matching.tally(), older=0, last_common_id=None)


def digested(
    database: Database | RecordedTable, entity: str, digests: Digests, trial: Mapping[str, Pairs], *, is_ours: bool
) -> Iterator[list[tuple[int, str, Digest]]]:
    """Pages of a table's rows, as `Matching.add` takes them.  A row without a local id gets a digest of its key."""
    table = database.table(entity).columns
    columns = [(each.ours if is_ours else each.theirs).name for each in digests.fields]
    key = [columns.index(name) for name in map(column_of, table.flow.key_paths) if name in columns]
    for page in database.rows(entity, trial):
        rows = []
        for own, row in page:
            digest = digests.of([row.data.get(name) for name in columns], [own.data.get(name) for name in columns])
            if (id := as_id(own.data.get(table.id)) if table.id else digest.number_for(key)) is not None:
                rows.append((id, str(row.data.get(table.id)), digest))
        yield rows
