"""How the tables of a system's flows depend on each other: by its catalogue, and the entities' `foreign_keys`."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.config.ids import column_of, has_local_ids, listed_entities, path_of
from crdtsync.hub.connector import Connector, Write
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition, one_look
from crdtsync.hub.kit.cycles import cycles_in_need
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.spec import Flow, HubConfig


@dataclass(frozen=True)
class Reference:
    """A foreign key, from the rows of one flow to those of another or the same."""

    columns: tuple[str, ...]
    parent: str  # a flow
    referenced: tuple[str, ...]
    nullable: tuple[str, ...]  # of its columns
    cascades: bool  # the deletion of a parent deletes or changes the row
    follows_key: bool = False  # ON UPDATE CASCADE

    def target(self, write: Write) -> dict[str, Any] | None:
        """The referenced columns of the row that a write refers to, if any."""
        values = _values(write, self.columns)
        return None if values is None else dict(zip(self.referenced, values, strict=True))


@dataclass
class Table:
    """Holds the keys and dependencies of one flow's table."""

    key: tuple[str, ...] = ()  # its columns
    references: list[Reference] = field(default_factory=list)
    awaits_foreign_keys: bool = False  # the hub adds them after its first copy, and nothing else checks its references
    unique_keys: list[tuple[str, ...]] = field(default_factory=list)  # but the flow's own key
    nullable: set[str] = field(default_factory=set)
    generated: set[str] = field(default_factory=set)
    referring: set[str] = field(default_factory=set)  # the columns of its foreign keys
    referenced: set[str] = field(default_factory=set)  # the columns that other flows' rows, or its own, refer to
    ancestors: set[str] = field(default_factory=set)  # flows.  It is among them if it is part of a cycle
    cycle: Sequence[str] = ()  # the flows that it is in a cycle with, and itself, if some of their rows need each other
    cascades: list[tuple[str, Reference]] = field(default_factory=list)  # that its deletions set off, with their flows
    followers: list[tuple[str, Reference]] = field(default_factory=list)  # the same for a change of its key
    cascades_by_value: list[tuple[str, Reference]] = field(default_factory=list)  # the `cascades` not via its key


class Tables:
    def __init__(self, config: HubConfig, flows: Sequence[Flow], connector: Connector) -> None:
        """Raises Unavailable.  A table that is missing has only the references of its entity."""
        catalogue = connector.catalogue() if connector.can("catalogue") else None
        with one_look(catalogue):
            definitions = {flow.name: catalogue.table(flow.resource) if catalogue else None for flow in flows}
        by_entity = grouped(flows, lambda flow: flow.entity)
        by_table = grouped(flows, lambda flow: found.name if (found := definitions[flow.name]) else "")
        self._by_table = by_table
        self._tables = {
            each.name: _describe(config, each, definitions[each.name], by_entity, by_table) for each in flows
        }
        for name, table in self._tables.items():
            table.ancestors = self._reachable(name, lambda _: True)
            for reference in table.references:
                self._tables[reference.parent].referenced.update(reference.referenced)
                if reference.cascades:
                    self._tables[reference.parent].cascades.append((name, reference))
                    if not set(self._tables[reference.parent].key).issubset(reference.referenced):
                        self._tables[reference.parent].cascades_by_value.append((name, reference))
                if reference.follows_key:
                    self._tables[reference.parent].followers.append((name, reference))
        needs = {name: [(each.parent, not each.nullable) for each in self[name].references] for name in self._tables}
        for cycle in cycles_in_need(needs):
            for name in cycle:
                self[name].cycle = cycle
        # Parents first.  Within a cycle, the references that cannot be NULL decide.
        self.place = {flow: place for place, flow in enumerate(sorted(self._tables, key=self._rank))}

    def __getitem__(self, flow: str) -> Table:
        return self._tables[flow]

    def _rank(self, flow: str) -> tuple[int, int]:
        required = self._reachable(flow, lambda reference: not reference.nullable)
        return len(self[flow].ancestors | {flow}), len(required | {flow})

    def _reachable(self, flow: str, follows: Callable[[Reference], bool]) -> set[str]:
        found, pending = set[str](), [flow]
        while pending:
            parents = {each.parent for each in self[pending.pop()].references if follows(each)} - found
            found |= parents
            pending += parents
        return found

    def unknown_cascades(self, flow: str, keys: Iterable[tuple[str, tuple[str, ...]]]) -> int:
        """Count those keys of `Catalogue.cascades_from` that reach the table of a flow, and are not described here."""
        known = {(child, reference.columns) for child, reference in self[flow].cascades}
        return len({(child.name, columns) for name, columns in keys for child in self._by_table.get(name, ())} - known)

    def relatives(self, flows: Iterable[str]) -> set[str]:
        """The flows that foreign keys connect with these, in either direction and over any number of steps."""
        found, size = set(flows), 0
        while len(found) > size:
            size = len(found)
            for name, table in self._tables.items():
                if name in found or not found.isdisjoint(table.ancestors):
                    found |= table.ancestors | {name}
        return found

    def dependents(self, flows: Iterable[str]) -> set[str]:
        """These flows, and over any number of steps those whose rows need theirs, or change theirs by a cascade."""
        found, size = set(flows), 0
        while len(found) > size:
            size = len(found)
            for name, table in self._tables.items():
                reached = (child for child, _ in (*table.cascades, *table.followers))
                if not (found.isdisjoint(table.ancestors) and found.isdisjoint(reached)):
                    found.add(name)
        return found

    def neighbours(self, flow: str) -> set[str]:
        """Return the flow, those that its rows need, and those that its deletions or changes of key reach."""
        return {flow, *self[flow].ancestors, *(child for child, _ in self[flow].cascades), *self.followers_of([flow])}

    def reached_by_deletions(self, flow: str) -> list[str]:
        """Return the flows that the cascades of a flow's deletions reach, at any depth."""
        names = [flow]
        for name in names:  # which grows
            names += dict.fromkeys(child for child, _ in self[name].cascades if child not in names)
        is_own_child = any(child == flow for name in names for child, _ in self[name].cascades)
        return names[0 if is_own_child else 1 :]

    def followers_of(self, flows: Iterable[str]) -> set[str]:
        """The flows whose rows a change of these flows' keys may reach, over any number of steps."""
        found, pending = set[str](), list(flows)
        while pending:
            children = {child for child, _ in self[pending.pop()].followers} - found
            found |= children
            pending += children
        return found

    def key_holders(self, flow: str, part: tuple[str, ...] = ()) -> dict[str, list[tuple[int, ...]]]:
        """The other flows whose keys hold this one's, or a `part` of its columns, and change with it.

        Each comes with the positions at which it holds them.
        """
        reached = [(flow, part or self[flow].key)]
        for parent, columns in reached:  # which grows
            for child, reference in self[parent].followers:
                pairs = dict(zip(reference.referenced, reference.columns, strict=False))
                found = child, tuple(pairs[name] for name in columns if name in pairs)
                if len(found[1]) == len(columns) and found not in reached:
                    reached.append(found)
        holders: dict[str, list[tuple[int, ...]]] = {}
        for name, columns in reached:
            if name != flow and columns and set(columns) <= set(self[name].key):
                holders.setdefault(name, []).append(tuple(map(self[name].key.index, columns)))
        return holders

    def cyclic_references(self, flow: str) -> list[Reference]:
        return [each for each in self[flow].references if flow in self[each.parent].ancestors]

    def columns_ahead(self, flow: str) -> list[str]:
        """Those that refer to a table that is written later, and can be NULL."""
        ahead = [each for each in self[flow].references if self.place[each.parent] > self.place[flow]]
        return [name for each in ahead for name in each.nullable]

    def parents_first(self, flow: str, items: list[Item]) -> list[Item]:
        """The items of a table that refers to itself, each after those that it refers to."""
        references = [each for each in self[flow].references if each.parent == flow]
        if not references or len(items) < 2:
            return items
        parents: list[list[int]] = [[] for _ in items]
        for reference in references:
            places = {texts_of(item.write, reference.referenced): place for place, item in enumerate(items)}
            places.pop(None, None)
            for place, item in enumerate(items):
                if (parent := places.get(texts_of(item.write, reference.columns))) is not None:
                    parents[place].append(parent)
        return [items[place] for place in _depth_first(parents)]


def _values(write: Write, columns: Iterable[str]) -> list[Any] | None:
    values = [write.key_data.get(name, write.data.get(name)) for name in columns]
    return None if any(value is None for value in values) else values


def texts_of(write: Write, columns: Iterable[str]) -> tuple[str, ...] | None:
    """A key's values are text, whatever the type of the columns that refer to it."""
    values = _values(write, columns)
    return None if values is None else tuple(map(key_text, values))


def _depth_first(parents: list[list[int]]) -> Iterator[int]:
    """Each place after its parents, except in a cycle.  It uses up the lists."""
    seen: set[int] = set()
    for start in range(len(parents)):
        path = [] if start in seen else [start]
        seen.add(start)
        while path:
            if not parents[path[-1]]:
                yield path.pop()
            elif (parent := parents[path[-1]].pop()) not in seen:
                seen.add(parent)
                path.append(parent)


def _describe(
    config: HubConfig,
    flow: Flow,
    definition: TableDefinition | None,
    by_entity: Mapping[str, list[Flow]],
    by_table: Mapping[str, list[Flow]],
) -> Table:
    table, keys = Table(tuple(map(column_of, flow.key_paths))), set(map(column_of, flow.key_paths))
    found: list[tuple[tuple[str, ...], str, tuple[str, ...]]] = []
    cascading: set[tuple[str, ...]] = set()
    following: set[tuple[str, ...]] = set()
    if definition is not None:
        table.nullable = {column.name for column in definition.columns if column.nullable} - keys
        table.generated = {column.name for column in definition.columns if column.generated}
        table.unique_keys = [each for each in (definition.primary_key, *definition.unique_keys) if set(each) - keys]
        table.awaits_foreign_keys = flow.schema == "whole" and not (definition.foreign_keys or has_local_ids(config))
        for key in definition.foreign_keys:
            table.referring.update(key.columns)
            if key.on_delete not in ("NO ACTION", "RESTRICT"):
                cascading.add(key.columns)
            if key.on_update == "CASCADE":
                following.add(key.columns)
            found += [(key.columns, parent.name, key.referenced) for parent in by_table.get(key.table, ())]
    # A reference that depends on a type counts for each type, which at worst plans a parent that is not needed.
    typed = [
        (name, each) for name, key in config.entities[flow.entity].loose_keys.items() for each in listed_entities(key)
    ]
    for name, entity in (*flow.foreign_keys.items(), *(each for each in typed if each[1] != flow.entity)):
        column = column_of(path_of(config, flow, name))
        table.referring.add(column)
        targets = [other for other in by_entity.get(entity, ()) if len(other.key_paths) == 1]
        if definition is not None and not has_local_ids(config):  # a table that cannot be created holds up no other
            targets = [other for other in targets if other not in by_table.get("", ())]
        found += [((column,), other.name, (column_of(other.key_paths[0]),)) for other in targets]
    for columns, parent, referenced in dict.fromkeys(found):
        nullable = tuple(name for name in columns if name in table.nullable)
        table.references.append(
            Reference(columns, parent, referenced, nullable, columns in cascading, columns in following)
        )
    return table


def first_copy_awaited_by(flow: str, tables: Tables, uncopied: Container[str], ready: Container[str]) -> str:
    """The flow that this one's first copy waits for, if any.

    The tables of a cycle begin together, once all are `ready`: their sources are read, and they may be written.
    """
    for ancestor in sorted(tables[flow].ancestors):
        if ancestor in uncopied and not (flow in tables[ancestor].ancestors and ancestor in ready):
            return ancestor
    return ""
