"""Compares the foreign keys that a database has given up with those that another still has.

Between the migrations of two databases, one may still cascade a deletion whose rows the other keeps.  Each names
tables by their entities and columns by their fields, so their own names do not matter.  Nothing here calls a system.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.flow_groups import DATABASES
from crdtsync.hub.config.ids import column_of
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.rules.migrations.changes import Change, Kind, Models
from crdtsync.hub.rules.migrations.holds import HoldReader, LostKey
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason

CASCADE = "CASCADE"
REFUSING = ("NO ACTION", "RESTRICT")


class Reference(NamedTuple):
    child: str  # an entity
    fields: tuple[str, ...]
    parent: str  # an entity


def reference_of(key: LostKey) -> Reference:
    return Reference(key.child, key.fields, key.parent)


def _fields(flow: Flow, columns: Iterable[str]) -> tuple[str, ...]:
    mapped = {column_of(path): field for field, path in flow.map.items()}
    return tuple(sorted(mapped.get(column) or flow.first_name(column) for column in columns))


def _effects(table: TableDefinition) -> set[tuple[tuple[str, ...], str, str]]:
    """Return what its foreign keys do.  The parents' names are left out, since a rename changes no key."""
    return {(key.columns, key.on_delete, key.on_update) for key in table.foreign_keys}


class Migration(NamedTuple):
    """What one look has found.  `flows` and `changes` are by the earlier names of the tables."""

    before: Models
    now: Models
    flows: Mapping[str, Sequence[Flow]]
    changes: Mapping[str, Sequence[Change]]

    def present_name(self, table: str) -> str:
        return next((each.name for each in self.changes.get(table, ()) if each.kind is Kind.TABLE_RENAMED), table)

    def actions(self, *, is_earlier: bool) -> dict[Reference, str]:
        """Return the `ON DELETE` of each foreign key between the tables of flows, before the migration or after it."""
        models, found = self.before if is_earlier else self.now, {}
        earlier_names = {name if is_earlier else self.present_name(name): name for name in self.flows}
        for name, earlier in earlier_names.items():
            renames = (each for each in self.changes.get(earlier, ()) if each.kind is Kind.COLUMN_RENAMED)
            formers = {} if is_earlier else {each.name: each.former for each in renames}
            for key in models[name].table.foreign_keys if name in models else ():
                columns = [formers.get(column, column) for column in key.columns]
                for parent in self.flows.get(earlier_names.get(key.table, ""), ()):
                    for child in self.flows[earlier]:
                        found[Reference(child.entity, _fields(child, columns), parent.entity)] = key.on_delete
        return found

    def entities(self) -> set[str]:
        """Return those whose tables exist now."""
        models = {name: self.now.get(self.present_name(name)) for name in self.flows}
        return {flow.entity for name, now in models.items() if now and not now.is_missing for flow in self.flows[name]}


def lost_after(lost: Sequence[LostKey], migration: Migration, copies: Collection[str], time: float) -> list[LostKey]:
    """Return the lost keys of a system after a look.  `copies` are the entities whose tables the hub has created."""
    before, now, entities = (
        migration.actions(is_earlier=True),
        migration.actions(is_earlier=False),
        migration.entities(),
    )
    keys = {reference_of(key): key for key in lost}
    for reference, action in before.items():
        if reference not in now or (action == CASCADE and now[reference] != CASCADE):
            keys.setdefault(reference, LostKey(*reference, action, "", time, reference.child in copies))
    return [
        replace(key, present=now.get(reference, ""))
        for reference, key in keys.items()
        if now.get(reference) not in (key.former, CASCADE) and {key.child, key.parent} <= entities
    ]


class OutdatedCascade(NamedTuple):
    """One that a system has, or has had, although another has given it up."""

    parent: str  # an entity
    reached: list[str]  # the entities whose rows it can delete, at any depth
    sentence: str


class SystemKeys:
    """The foreign keys of one system, as its tracker or its table keeper has last seen them.  Any thread may call."""

    def __init__(self, config: HubConfig, holds: HoldReader, system: str) -> None:
        self._config, self._holds, self._system = config, holds, system
        self._tables: dict[str, tuple[Flow, TableDefinition]] = {}  # by entity
        self._sources: dict[str, tuple[str, ...]] = {}  # by entity, the other systems that it is read from
        self.copies: set[str] = set()  # the entities whose tables the hub has created
        self.changes = 0  # how often a table was found with other foreign keys than before

    @cached_property
    def others(self) -> list[str]:
        """The other databases that are read, and that get this system's deletions."""
        config = self._config
        read = {flow.entity for flow in config.flows_of(self._system) if flow.inbound}
        written = {flow.system for flow in config.flows if flow.entity in read and flow.outbound}
        names = written & {flow.system for flow in config.flows if flow.entity in read and flow.inbound}
        return sorted(name for name in names - {self._system} if config.systems[name].type in DATABASES)

    def note(self, flow: Flow, table: TableDefinition | None, *, is_copy: bool = False) -> None:
        """Take a table as it has just been read.  `is_copy`: the hub has created it."""
        self.copies.update([flow.entity] if is_copy else ())
        earlier = self._tables.get(flow.entity)
        if table is not None and _effects(table) != (_effects(earlier[1]) if earlier else set()):
            self.changes += 1
        if table is None:
            self._tables.pop(flow.entity, None)
        else:
            self._tables[flow.entity] = flow, table

    def reason_to_wait(self, flow: Flow) -> Reason | None:
        """The check of a flow whose deletions could reach rows here that their source keeps.

        As long as the source has any foreign key, it deletes or changes those rows first.
        """
        if (sources := self._sources.get(flow.entity)) is None:
            readers = (each.system for each in self._config.flows_about(flow.entity) if each.inbound)
            sources = self._sources[flow.entity] = tuple(name for name in readers if name != self._system)
        for key in self._holds.lost_keys(sources) if flow.deletes and not flow.dry_run else ():
            is_gone = key.parent == flow.entity and not (key.present or key.is_in_copy)
            if is_gone and self._action(reference_of(key)) not in ("", *REFUSING):
                return conditions.CASCADE.about(key.child)
        return None

    def outdated_cascades(self, since: float) -> list[OutdatedCascade]:
        """Return those that may have deleted rows since a time.  The catalogue is ahead of the log."""
        lost = [(name, key) for name in self.others for key in self._lost_cascades(name) if not key.is_in_copy]
        recent = {reference_of(key) for key in self._lost_cascades(self._system) if key.at > since} if lost else ()
        return [
            OutdatedCascade(
                key.parent,
                self._reached_from(key.child),
                f"{self._system} may have deleted them by a cascade from {key.parent} to {key.child}, which {name} has "
                "given up.",
            )
            for name, key in lost
            if reference_of(key) in recent or self._action(reference_of(key)) == CASCADE
        ]

    def may_cascade_to(self, entities: Iterable[str]) -> bool:
        children = {child for _, child in self._cascades()} | {key.child for key in self._lost_cascades(self._system)}
        return not children.isdisjoint(entities)

    def _lost_cascades(self, system: str) -> list[LostKey]:
        return [key for key in self._holds.of(system).lost_keys if key.former == CASCADE]

    def _action(self, reference: Reference) -> str:
        """Return its `ON DELETE`, or an empty string if the system has no such foreign key."""
        child, parent = self._tables.get(reference.child), self._tables.get(reference.parent)
        if child is None or parent is None:
            return ""
        keys = (key for key in child[1].foreign_keys if key.table == parent[1].name)
        return next((key.on_delete for key in keys if _fields(child[0], key.columns) == reference.fields), "")

    def _cascades(self) -> list[tuple[str, str]]:
        """Return the entities of parent and child for each foreign key that deletes rows."""
        tables = {entity: table for entity, (_, table) in self._tables.copy().items()}
        entities = {table.name: entity for entity, table in tables.items()}
        keys = ((key, child) for child, table in tables.items() for key in table.foreign_keys if key.table in entities)
        return [(entities[key.table], child) for key, child in keys if key.on_delete == CASCADE]

    def _reached_from(self, entity: str) -> list[str]:
        reached, cascades = [entity], self._cascades()
        for each in reached:  # which grows
            reached += {child for parent, child in cascades if parent == each and child not in reached}
        return reached
