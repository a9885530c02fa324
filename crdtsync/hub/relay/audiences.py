"""Says which sites should hold a record.

The sites whose conditions divide the tables in the same way form a *group*, which has one graph.  The graph is not
stored.  A start, a migration and a new condition are one case: the group reads all records of its divided tables again,
and the sites that this concerns wait until it has.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache, partial
from itertools import chain
from typing import Any, Literal

from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.records.members import TableRule
from crdtsync.hub.relay.dangling import Dangling
from crdtsync.hub.rules.privacy.joins import Row
from crdtsync.hub.rules.subsets.applied import applied_rules, note_applied_rules
from crdtsync.hub.rules.subsets.graph import EVERY_SITE, Graph, Name, Node, Reach, Sites
from crdtsync.hub.rules.subsets.orphans import Orphans
from crdtsync.hub.rules.subsets.rows import Filling, RowReader, matches
from crdtsync.hub.rules.subsets.shape import Shape, Shaper, Unusable, origins, stored_tables
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State

KEYS_AT_ONCE = 500
VALUES_CACHED = 4096  # combinations of the conditions' columns, for each of which all conditions are evaluated

Readiness = Literal["ready", "waiting", "unusable"]


class _Group:
    def __init__(self, store: State, shape: Shape, dangling: Dangling, buckets: Mapping[str, State]) -> None:
        self._store, self.shape, self._dangling, self._buckets = store, shape, dangling, buckets
        self.graph = Graph(self._has_left)
        self._orphans: dict[str, Orphans] = {}  # by system, during one update
        self.rules: dict[str, dict[str, TableRule]] = {}  # by system and entity
        self.waiting: Sites = set()  # for `reading` to end
        self.reading: Iterator[dict[Name, Sites]] | None = None

    def configure(self, config: HubConfig, rules: dict[str, dict[str, TableRule]]) -> None:
        self._config, self._reader = config, RowReader(config)
        self._cached_matches = lru_cache(VALUES_CACHED)(self._sites_matching)
        new = {system for system in rules if rules[system] != self.rules.get(system)}
        self.rules, self.waiting = rules, (self.waiting | new) & rules.keys()
        if new:
            self.reading = self._read_all()

    def _has_left(self, system: str, name: Name) -> bool:
        if system not in self.rules:
            return False
        bucket = self._buckets[system]
        if system not in self._orphans:
            shape, held = Shape(self.rules[system], self.shape.joins), partial(_keys_in, bucket)
            self._orphans[system] = Orphans(self._store, self._config, self._reader, self.graph, shape, system, held)
        return any(sites.leaving(bucket, name[0], [name[1]])) or self._orphans[system].has_left(name)

    def _read_all(self) -> Iterator[dict[Name, Sites]]:
        for entity in self.shape.joins:
            prefix = state.merged_prefix(entity)
            for keys in chunks(_keys_in(self._store, entity), KEYS_AT_ONCE):
                yield self.update(entity, dict(zip(keys, self._store.rows.packed(prefix, keys), strict=True)))

    def update(self, entity: str, rows: Mapping[str, bytes | None]) -> dict[Name, Sites]:
        self._orphans.clear()
        nodes = {key: self._node(entity, key, record) for key, record in rows.items()}
        return {name: self.among(labels) for name, labels in self.graph.update(entity, nodes).items()}

    def _node(self, entity: str, key: str, record: bytes | None) -> Node | None:
        node = self._reader.node(self.shape, entity, key, record, self._matching)
        if node is None or not self._dangling.is_noted(node):
            return node
        row = self._reader.row(entity, key, record) or {}
        return self._dangling.with_bars(node, record, self._reader.referring_fields(self.shape, entity, row))

    def reach(self, system: str, entity: str, key: str, values: Mapping[str, Any]) -> Reach:
        node = self._reader.node_of_row(self.shape, entity, self._reader.row_with(entity, key, values), self._matching)
        return self.graph.reach(system, entity, key, node)

    def among(self, labels: Sites) -> Sites:
        return set(self.rules) if EVERY_SITE in labels else labels & self.rules.keys()

    def _matching(self, entity: str, row: Row) -> tuple[str, ...]:
        """The cache has the values in their packed form, since a list has no hash and 1 equals True."""
        values = {field: row.get(field) for field in self.shape.rules[entity].fields.values()}
        return self._cached_matches(entity, codec.pack(values)) if values else ()

    def _sites_matching(self, entity: str, packed: bytes) -> tuple[str, ...]:
        values = codec.unpack(packed)
        return tuple(system for system, rules in self.rules.items() if matches(rules[entity], values))


class Audiences:
    """Only one thread at a time may use it."""

    def __init__(self, store: State) -> None:
        self._store, self.dangling = store, Dangling(store)
        self._groups: dict[str, _Group] = {}  # by a digest of their shape
        self._group_of: dict[str, _Group] = {}  # by system
        self._unshaped: Sites = set()  # they have a condition, and no group
        self.obstacles: dict[str, str] = {}  # for those of them whose condition does not fit the tables, the reason
        self._with_all: dict[str, Sites] = {}  # by entity, the sites that get all its records
        self._entities: dict[str, set[str]] = {}  # by system
        self._filling: Filling | None = None
        self._editions = Counter[str]()
        self.buckets: dict[str, State] = {}  # of the sites, by system

    def configure(self, config: HubConfig, systems: list[str]) -> None:
        """Take the file and the tables as they are now."""
        before = {system: (self._entities[system], self.rules(system)) for system in self._entities}
        self._entities = {system: {flow.entity for flow in config.flows_of(system)} for system in systems}
        self._filling = Filling(config, self._store, self._filling)
        shapes = self._shapes(config, [system for system in systems if config.systems[system].subset])
        self._group_of, groups = {}, {}
        for name, some in grouped(shapes, lambda system: _digest(shapes[system])).items():
            group = self._groups.get(name) or _Group(self._store, shapes[some[0]], self.dangling, self.buckets)
            groups[name] = group
            group.configure(config, {system: shapes[system].rules for system in some})
            self._group_of |= dict.fromkeys(some, group)
        self._groups, self._with_all = groups, {}
        for system in systems:
            for entity in self._entities[system]:
                if not config.systems[system].subset or (
                    system in shapes and not shapes[system].rules[entity].is_divided
                ):
                    self._with_all.setdefault(entity, set()).add(system)
        self._unshaped = {system for system in systems if config.systems[system].subset and system not in shapes}
        for system in systems:
            if self.readiness(system) != "ready" or before.get(system) != (self._entities[system], self.rules(system)):
                self._editions[system] += 1

    def edition(self, system: str) -> int:
        """Return a number that grows whenever the site's records may change in a way that `update` does not report."""
        return self._editions[system]

    def _shapes(self, config: HubConfig, systems: list[str]) -> dict[str, Shape]:
        assert self._filling is not None
        tables, sources = stored_tables(config, self._store) if systems else {}, origins(config)
        namings = grouped(config.namings, lambda naming: naming.system)
        names = {flow.system for flow in sources.values()}
        lacks_names = any(stored_namings(self._store, name) != namings.get(name, []) for name in names)
        if lacks_names or tables.keys() < sources.keys():  # a renamed column would seem to be dropped
            self.obstacles = {system: self.obstacles[system] for system in self.obstacles.keys() & systems}
            earlier = ((system, self._group_of[system]) for system in systems if system in self._group_of)
            return {
                system: Shape(group.rules[system], group.shape.joins)
                for system, group in earlier
                if all(rule.condition == config.systems[system].subset for rule in group.rules[system].values())
                and self._entities[system] <= group.rules[system].keys() <= config.entities.keys()
            }
        shapes, self.obstacles = {}, {}
        shaper = cache(lambda: Shaper(config, self._store, tables, ""))
        for system in systems:
            condition = config.systems[system].subset
            before = {name: rule for name, rule in self.stored_rules(system).items() if rule.condition == condition}
            before = {name: rule for name, rule in before.items() if name in config.entities}
            try:
                shapes[system] = shaper().under(condition).shape(before, self._filling.is_filled)
            except Unusable as error:
                self.obstacles[system] = str(error)
        return shapes

    @property
    def awaits_filling(self) -> bool:
        return self._filling is not None and bool(self._filling.unfilled)

    def may_be_filled(self) -> bool:
        """Return whether a column that has not counted so far may count now."""
        return self._filling is not None and self._filling.may_be_filled()

    # -- the rules

    def stored_rules(self, system: str) -> dict[str, TableRule]:
        return applied_rules(self._store, system, self._entities[system])

    def rules(self, system: str) -> dict[str, TableRule]:
        return self._group_of[system].rules[system] if system in self._group_of else {}

    def store_rules(self, system: str) -> None:
        """Call it once the site has got what follows from them."""
        note_applied_rules(self._store, system, self.rules(system))

    # -- the records

    def readiness(self, system: str) -> Readiness:
        if system in self._unshaped:
            return "unusable" if system in self.obstacles else "waiting"
        return "waiting" if system in self._group_of and system in self._group_of[system].waiting else "ready"

    def read_on(self) -> dict[Name, Sites] | None:
        """Read some more records for the sites that wait.  Returns the moves, or None if no site waits."""
        for group in self._groups.values():
            if group.reading is not None:
                if (moves := next(group.reading, None)) is None:
                    group.reading, group.waiting = None, set()
                return moves or {}
        return None

    def update(self, entity: str, keys: list[str]) -> dict[Name, Sites]:
        """Take changed records.  Returns the sites that hold or have held each, also for the rows that they move."""
        concerned = {(entity, key): set(self._with_all.get(entity, ())) for key in keys}
        groups = [group for group in self._groups.values() if entity in group.shape.joins]
        rows = self._store.rows.packed(state.merged_prefix(entity), keys) if groups else []
        for group in groups:
            for name, moved in group.update(entity, dict(zip(keys, rows, strict=True))).items():
                concerned.setdefault(name, set()).update(moved)
            for key in keys:
                concerned[entity, key] |= group.among(group.graph.sites_of(entity, key))
        return concerned

    def is_linked(self, system: str, entity: str) -> bool:
        """Return whether the entity's rows can bring others into the site's subset."""
        return system in self._group_of and entity in self._group_of[system].shape.joins

    def has_all(self, system: str, entity: str) -> bool:
        return system in self._with_all.get(entity, ())

    def reach(self, system: str, entity: str, key: str, values: Mapping[str, Any]) -> Reach:
        """Return what it would add if the site gave these values to a record of an entity that `is_linked`."""
        return self._group_of[system].reach(system, entity, key, values)

    def lift_bars(self, system: str, entity: str, key: str) -> Iterator[tuple[Name, Sites]]:
        """The site has the row, so it may refer to it.  Yields the records that this moves, with their sites."""
        group = self._group_of[system]
        for address in (each for each in group.graph.addresses_of(entity, key) if self.dangling.has(system, each)):
            self.dangling.remove(system, address)
            for child, names in grouped(group.graph.rows_referring_to(address), lambda name: name[0]).items():
                yield from self.update(child, [name[1] for name in names]).items()

    def is_barred(self, system: str, address: str) -> bool:
        """Return whether any row's reference to the address is barred for the site."""
        return system in self._group_of and self._group_of[system].graph.is_barred(system, address)

    def barred_pairs(self) -> dict[str, list[tuple[Name, Name]]]:
        """Return by site its rows whose missing parents have appeared, each with that parent."""
        found: dict[str, list[tuple[Name, Name]]] = {}
        for group in self._groups.values():
            for system, child, parent in chain.from_iterable(map(group.graph.barred_pairs, self.dangling)):
                if system in group.rules:
                    found.setdefault(system, []).append((child, parent))
        return found

    def sites_of(self, entity: str, key: str) -> Sites:
        groups = (group for group in self._groups.values() if entity in group.shape.joins)
        return self._with_all.get(entity, set()).union(*(e.among(e.graph.sites_of(entity, key)) for e in groups))

    def entities(self, system: str) -> set[str]:
        return self._entities[system]

    def gets(self, system: str, entity: str) -> bool:
        return entity in self._entities[system]

    def has(self, system: str, entity: str, key: str) -> bool:
        """Return whether a record of an entity that the site `gets` is in its subset."""
        if self.has_all(system, entity):
            return True
        return system in self._group_of and self._group_of[system].graph.is_member(system, entity, key)

    def members(self, system: str) -> Iterator[Name]:
        group = self._group_of.get(system)
        whole = (entity for entity in self._entities[system] if self.has_all(system, entity))
        return chain(group.graph.members(system) if group else (), *map(self._all, whole))

    def _all(self, entity: str) -> Iterator[Name]:
        return ((entity, key) for key in _keys_in(self._store, entity))


def _keys_in(store: State, entity: str) -> Iterator[str]:
    prefix = state.merged_prefix(entity)
    return (name.removeprefix(prefix) for name in store.bucket.keys(prefix))


def _digest(shape: Shape) -> str:
    divided = {entity: (rule.fields, rule.followed) for entity, rule in shape.rules.items() if rule.is_divided}
    return state.short_digest(repr((divided, shape.joins)))
