"""What a request takes out, and the file that remains."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from crdtsync.hub.config import added
from crdtsync.hub.config.editor import FileEditor
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.config.sites import office
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import sites
from crdtsync.hub.store.inventory import decisions, former_places, retirement
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.inventory.former_places import FormerPlace
from crdtsync.hub.store.inventory.leftovers import Needs, leftovers
from crdtsync.hub.store.inventory.usage import Usage
from crdtsync.hub.store.state import State


@dataclass(frozen=True)
class Request:
    """Without `tables`, `systems` and `unused`, it is for the whole hub."""

    tables: Sequence[str] = ()  # by their own names or those of their entities
    systems: Sequence[str] = ()
    unused: bool = False  # all that has left the file
    urls: Sequence[str] = ()  # of databases that have left the file
    insecure: bool = False  # for those
    force: bool = False  # go on without what cannot be delivered or reached

    @property
    def is_whole(self) -> bool:
        return not (self.tables or self.systems or self.unused)


@dataclass(frozen=True)
class Part:
    """What goes from one system."""

    system: str
    usage: Usage
    kept_flows: list[Flow]
    tables: Collection[str] | None  # None stands for all that those flows do not need

    @property
    def is_whole(self) -> bool:
        return not self.kept_flows

    def select(self, objects: Sequence[HubObject]) -> list[HubObject]:
        needs = Needs(self.kept_flows, self.usage)
        return [each for each in objects if not needs.include(each) and self._is_asked_for(each, needs)]

    def _is_asked_for(self, found: HubObject, needs: Needs) -> bool:
        if self.is_whole or self.tables is None:
            return True
        return not found.table or found.table in self.tables or (found.serves_reading and not needs.reads)

    def remaining_usage(self) -> Usage:
        left_out = [] if self.tables is None else [each for each in self.usage.tables if each.name not in self.tables]
        return Usage(self.usage.type, left_out, self.usage.is_recorded).including(usages.tables_of(self.kept_flows))


class Scope:
    """Raises NotFound, Rejected and ConfigError.  It changes nothing until `edit_flows` is called."""

    def __init__(self, file: HubConfig, store: State | None, request: Request) -> None:
        self._store, self._request = store, request
        is_retired = store is not None and retirement.is_retired(store)
        if not request.is_whole and (store is None or is_retired):
            raise Rejected("Only the whole hub can be removed, since it has no state or is being removed already.")
        self.config = file if store is None else added.with_additions(file, store)
        if store is not None and (other := usages.other_file(self.config, store)):
            raise Rejected(
                f"The hub at this node runs {other}, which has other flows than {file.path}.",
                hint="Name that file, or pass the node of this one with --node.",
            )
        self.usages = self._usages()
        self.entities = self._entities()  # that go from all systems
        self._editor: FileEditor | None = None
        self.kept_flows = [] if request.is_whole else self._kept_flows()
        self.parts = list(self._parts())
        self.former_places = self._former_places()
        self.spared = self._spare_local_ids()

    def _usages(self) -> dict[str, Usage]:
        if self._store is not None:
            return usages.load_all(self._store)
        tables = {name: usages.tables_of(self.config.flows_of(name)) for name in self.config.systems}
        return {name: Usage(self.config.systems[name].type, tables[name], is_recorded=False) for name in tables}

    def _entities(self) -> set[str]:
        tables = [each for usage in self.usages.values() for each in usage.tables if each.entity]
        tables += usages.tables_of(self.config.flows)
        entities = {*self.config.entities, *(each.entity for each in tables)}
        found = set()
        for name in self._request.tables:
            meant = self._present_entities(name) or {name} & entities
            meant = meant or {each.entity for each in tables if each.resource == name}
            meant = meant or self._removed_entities(name)
            if not meant:
                raise NotFound(f"The hub has no table or entity {name!r}.", hint=f"It has: {_listed(entities)}.")
            if len(meant) > 1:
                raise Rejected(f"Several entities have a table {name!r}.", hint=f"Name one: {_listed(meant)}.")
            found |= meant
        for name in set(self._request.systems) - {*self.config.systems, *self.usages}:
            names = _listed({*self.config.systems, *self.usages})
            raise NotFound(f"The hub has no system {name!r}.", hint=f"It has: {names}.")
        return found

    def _present_entities(self, name: str) -> set[str]:
        """They come before former ones: a table that was copied again keeps the name of its earlier entity."""
        flows = self.config.flows
        return {name} & self.config.entities.keys() or {flow.entity for flow in flows if flow.resource == name}

    def _removed_entities(self, name: str) -> set[str]:
        """Return the one that has had this name or this table, so that a request can be repeated."""
        if (store := self._store) is None:
            return set()
        if name in (entities := decisions.entities(store)):
            return {name}
        for entity in entities:
            if any(link == f"{each.system}.{name}" for link, each in decisions.load(store, entity).holders.items()):
                return {entity}
        return set()

    def _kept_flows(self) -> list[Flow]:
        """Return the flows that the file has without the entities and systems that go."""
        entities = sorted(self.entities & self.config.entities.keys())
        systems = [name for name in self._request.systems if name in self.config.systems]
        if not (entities or systems):
            return self.config.flows
        self._refuse_untranslated_references()
        self._refuse_parts_of_sagas({*entities}, {*systems})
        assert self._store is not None and self.config.written is not None
        _require_writable(self.config)
        editor = self._editor = FileEditor(self.config.path, self.config.written.environment)
        additions = [each for each in self.config.additions if each.entity not in entities]
        editor.write_additions([each for each in additions if each.system in systems])  # or they would go with it
        for name in entities:
            for flow in self.config.flows_about(name):
                editor.note_known_tables(flow.system, [flow.resource])
            editor.remove_entity(name)
        replaced = {name for each in self.config.additions if each.entity in entities for name in each.replaces}
        for name in sorted(replaced & editor.config.entities.keys()):  # or `hub init` would think that it has the table
            editor.remove_entity(name)
        for name in systems:
            editor.remove_flows_of(name)
        additions = [each for each in additions if each.system not in systems]
        joined = [site for _, site in sorted(sites.load_all(self._store).items()) if site.state == "joined"]
        edited = office.with_sites(editor.check(), joined, sites.office_nodes(self._store) if joined else ())
        return added.extended(edited, additions, self.config.namings).flows

    def _spare_local_ids(self) -> list[str]:
        """A system without flows loses its pairs of ids, and can then never be used again under its name.

        Returns those that `unused` therefore passes over.  Raises Rejected if the request cannot do without them.
        """
        request = self._request
        unasked = (name for name in self.whole_systems if not (request.is_whole or name in request.systems))
        spared = [name for name in unasked if self._has_had_local_ids(name)]
        self.parts = [part for part in self.parts if part.system not in spared]
        if spared and (request.tables or not (self.parts or self.former_places)):
            raise Rejected(
                f"That would leave {spared[0]} without a table, and its local ids would go for good.",
                hint=f"If you want that, add --system {spared[0]}, or remove the whole hub.",
            )
        return spared

    def _has_had_local_ids(self, system: str) -> bool:
        """Return whether a system has had local ids and is still in the file, so that its tables may come back."""
        if any(flow.has_local_ids for flow in self.config.flows_of(system)):
            return True
        if self._store is None or system not in self.config.systems or not is_database(self.config, system):
            return False
        stored = decisions.Stored(self._store)
        return any(stored.of(each.entity).has_local_ids for each in self.usages[system].tables if each.entity)

    def _refuse_parts_of_sagas(self, entities: set[str], systems: set[str]) -> None:
        for name, saga in self.config.sagas.items():
            if needed := entities & {name, saga.entity} or systems.intersection(saga.systems):
                raise Rejected(
                    f"The saga {name} needs {_listed(needed)}.",
                    hint=f"Change or remove [sagas.{name}] in the file, and run `crdtsync hub reload` first.",
                )

    def _refuse_untranslated_references(self) -> None:
        for child, parent in self.references():
            if self.config.entities[parent].ids == "local":
                raise Rejected(
                    f"{child} refers to {parent}, whose ids differ between the databases. Without {parent}, those "
                    "references would lead to the wrong rows.",
                    hint=f"Remove both: add --table {child}",
                )

    def references(self) -> Iterator[tuple[str, str]]:
        """(child, parent) for each entity that stays and refers to one that goes."""
        for name, entity in self.config.entities.items():
            typed = (parent for key in entity.loose_keys.values() for parent in key.entities.values())
            parents = self.entities.intersection([*entity.foreign_keys.values(), *typed])
            yield from ((name, parent) for parent in sorted(parents) if name not in self.entities)

    def losing_their_model(self) -> list[str]:
        """The systems that stay, and have followed the migrations of one that goes."""
        staying = {flow.system for flow in self.kept_flows}
        following = (flow.system for flow in self.config.flows if flow.table_like in self._request.systems)
        return sorted(staying.intersection(following))

    def _parts(self) -> Iterator[Part]:
        request = self._request
        left = leftovers(self._store, self.kept_flows) if self._store else []
        unused = {each.system for each in left if not each.former_address and self.reaches(each.system)}
        for name, usage in self.usages.items():
            kept = [flow for flow in self.kept_flows if flow.system == name]
            tables = {each.name for each in usage.tables if each.entity in self.entities}
            if request.is_whole or name in request.systems or (request.unused and name in unused):
                yield Part(name, usage, kept, None)
            elif tables and not usage.is_removed:
                yield Part(name, usage, kept, tables)

    def reaches(self, system: str) -> bool:
        """Return whether this command undoes the hub's objects in a system.  Another site has to do that itself."""
        return reaches(self.config, system, None) if system in self.config.systems else not self.config.site

    def _former_places(self) -> list[FormerPlace]:
        request, places = self._request, former_places.load_all(self._store) if self._store else []
        places = [each for each in places if self.reaches(each.system)]
        return [each for each in places if request.is_whole or request.unused or each.system in request.systems]

    def leaving(self, flows: Sequence[Flow]) -> list[Flow]:
        """Those of some flows that need what goes."""
        parts = {part.system: part for part in self.parts}
        of_parts = (flow for flow in flows if flow.system in parts)
        return [flow for flow in of_parts if parts[flow.system].select([_need_of(flow)])]

    @property
    def whole_systems(self) -> list[str]:
        return [part.system for part in self.parts if part.is_whole]

    @property
    def edits_file(self) -> bool:
        return self._editor is not None

    def edit_flows(self) -> None:
        """A table that a migration has brought is not in the file, so the state notes that it is no longer new."""
        if self._editor is not None and self._store is not None:
            self._editor.save()
            for each in self.config.additions:
                if each.entity in self.entities:
                    added.KnownTables(self.config, self._store, each.system).add_table_of(each)

    def edit_systems(self) -> bool:
        """Returns whether the file has changed."""
        systems = [name for name in self._request.systems if name in self.config.systems]
        if not systems or self._editor is None:
            return False
        editor = FileEditor(self._editor.path, self._editor.environment)
        for name in systems:
            editor.remove_system(name)
        return editor.save()


def _require_writable(config: HubConfig) -> None:
    if not os.access(config.path, os.W_OK):
        raise Rejected(
            f"This command has to edit {config.path}, and may not write to that file.",
            hint="Make that edit yourself once the hub has caught up. Run `crdtsync hub reload`, and then this again.",
        )


def _need_of(flow: Flow) -> HubObject:
    return HubObject("", "", flow.resource or flow.entity, serves_reading=flow.inbound)


def _listed(names: Collection[str]) -> str:
    return ", ".join(sorted(names))
