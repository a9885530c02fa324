"""Gives a hub file the names that migrations have since given to its tables and columns.

A table or a column keeps its *first name* in the hub: in the names of flows and fields, and in all stored state.  Only
what a flow says to its database changes.  So a rename moves no record, and every policy stays with its field.  The file
may use either name.
"""

from __future__ import annotations

import dataclasses
import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.config.flow_groups import DATABASES, default_name
from crdtsync.hub.kit.expressions import with_roots
from crdtsync.hub.spec import Addition, Entity, Field, Flow, HubConfig, Naming
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

T = TypeVar("T")

NAMINGS = state.ROOT + "additions/names/"  # + system: a list of `Naming`
MIGRATING = (*DATABASES, "mariadb")  # the types of the systems whose migrations the hub notices
TRACKED = (*MIGRATING, "delta")  # of those that can have namings


class Followed(NamedTuple):
    """The migrations that a hub has followed, without which its file no longer fits the databases."""

    namings: Sequence[Naming] = ()
    endings: Sequence[Addition] = ()  # the entities that have ended, and their successors
    unprepared: Collection[str] = ()  # the ended entities that another node still runs; see `store/successors.py`
    resumable: Collection[str] = ()  # the ended entities that go on with their ids if their tables return


FindFollowed = Callable[[HubConfig], Followed]  # for a command, from the hub that has run a file


def can_follow_migrations(config: HubConfig, system: str) -> bool:
    """Whether the hub can alter and drop the tables that it has created in a system."""
    return config.systems[system].type in TRACKED


def stored_namings(store: State, system: str) -> list[Naming]:
    return msgspec.convert(store.rows.get(NAMINGS + system, []), list[Naming])


def namings_in(stores: Sequence[State], config: HubConfig) -> list[Naming]:
    """Return the namings in a hub's store, and then in those of its partitions.

    Only the partitions know the names in the tables that they only write.
    """
    found: dict[tuple[str, str, str], Naming] = {}
    for naming in (each for store in stores for system in config.systems for each in stored_namings(store, system)):
        found.setdefault((naming.system, naming.entity, naming.first_resource), naming)
    return list(found.values())


def store_namings(store: State, system: str, namings: Sequence[Naming]) -> None:
    store.rows.put(NAMINGS + system, msgspec.to_builtins(namings))


def naming_of(flow: Flow, namings: Sequence[Naming]) -> Naming | None:
    """Find the naming of a flow, whether it is as the file has it or as `with_namings` has made it."""
    own = (each for each in namings if (each.system, each.entity) == (flow.system, flow.entity))
    return next((each for each in own if flow.first_resource in (each.first_resource, *each.resources)), None)


def name_beside(resource: str, entity: str) -> str:
    """Return the name under which a new copy of a table is filled.  Any hub takes it for a migration tool's."""
    schema, dot, name = resource.rpartition(".")
    return f"{schema}{dot}_{name.encode()[:40].decode(errors='ignore')}_{zlib.crc32(entity.encode()):014d}_new"


def is_beside(flow: Flow) -> bool:
    """Return whether the flow fills a new copy, which is yet to take the place of the old table."""
    return bool(flow.first_names) and flow.resource == name_beside(flow.first_resource, flow.entity)


def _namings_beside(config: HubConfig, stored: Sequence[Naming]) -> list[Naming]:
    """A new copy starts as if its table had been renamed.  The switch is then a rename like any other."""
    places = {(system, each.entity) for each in config.additions for system in each.beside}
    flows = (each for each in config.flows if (each.system, each.entity) in places and not naming_of(each, stored))
    return [Naming.of(flow).with_resource(name_beside(flow.resource, flow.entity)) for flow in flows]


def with_namings(config: HubConfig, namings: Sequence[Naming], later: Collection[str] = ()) -> HubConfig:
    """`config` has none yet, and is from before the `later` entities.  Raises ConfigError."""
    stored, namings = list(namings), [*namings, *_namings_beside(config, namings)]
    if not namings:
        return config
    by_entity: dict[str, list[Naming]] = {}
    for naming in namings:
        by_entity.setdefault(naming.entity, []).append(naming)
    entities = {name: _entity(each, by_entity.get(name, ())) for name, each in config.entities.items()}
    earlier = (each for each in namings if each.entity not in later)
    left = {(each.system, each.first_resource) for each in earlier if each.resource != each.first_resource}
    flows = []
    for written in config.flows:
        entity, own = entities[written.entity], by_entity.get(written.entity, [])
        flow = replace(written, fields=entity.fields, foreign_keys=entity.foreign_keys)
        if found := naming_of(flow, own):
            flow = _renamed(flow, found, own)
        elif (flow.system, flow.resource) in left and config.systems[flow.system].type in TRACKED:
            flow.first_names = {"resource": f"{flow.resource}/{flow.entity}"}  # another table has had this name
        _withhold(flow, config.without_additions.entities.get(flow.entity), own)
        flows.append(flow)
    _refuse_second_entities(config, flows)
    file = config.without_additions
    return dataclasses.replace(config, entities=entities, flows=flows, namings=stored, original=file)


def _refuse_second_entities(config: HubConfig, flows: Sequence[Flow]) -> None:
    """To `hub init`, and to a reader of the file, a table under its new name seems to have no entity."""
    local = [flow for flow in flows if flow.inbound and config.entities[flow.entity].ids == "local"]
    renamed = {(flow.system, flow.resource): flow for flow in local if flow.resource != flow.first_resource}
    for flow in local:
        if (first := renamed.get((flow.system, flow.resource), flow)).entity != flow.entity:
            raise ConfigError(
                f"{config.where('entities', flow.entity)}: The table {flow.resource} is the former "
                f"{first.first_resource} of the entity {first.entity}, whose rows another entity would double. Take "
                f"{flow.entity} out of the file, with the `foreign_keys` to it.",
                changed="",
            )


def _first_names(namings: Sequence[Naming]) -> dict[str, str]:
    """By a column's present name, unless that is the first name of another."""
    firsts = {first for naming in namings for first in naming.columns}
    return {column: first for each in namings for first, column in each.columns.items() if column not in firsts}


def _by_first_name(values: Mapping[str, T], firsts: Mapping[str, str]) -> dict[str, T]:
    """What the file says under the present name counts more."""
    as_first = {name: value for name, value in values.items() if name not in firsts}
    return as_first | {firsts[name]: value for name, value in values.items() if name in firsts}


def _entity(entity: Entity, namings: Sequence[Naming]) -> Entity:
    if not (firsts := _first_names([each for each in namings if not each.is_mapped])):
        return entity
    fields = _by_first_name(entity.fields, firsts)
    for name, first in firsts.items():
        if name in entity.fields and first in entity.fields:
            unset, later = msgspec.structs.asdict(Field()), msgspec.structs.asdict(entity.fields[name])
            fields[first] = replace(entity.fields[first], **{k: v for k, v in later.items() if v != unset[k]})
    references, loose = _by_first_name(entity.foreign_keys, firsts), _by_first_name(entity.loose_keys, firsts)
    return replace(entity, fields=fields, foreign_keys=references, loose_keys=loose)


def _renamed(flow: Flow, naming: Naming, of_entity: Sequence[Naming]) -> Flow:
    """An entity's `key` is that of all its flows, so it may have the present names of another system."""
    if flow.name == default_name(flow):
        flow.name = default_name(replace(flow, resource=naming.first_resource))
    columns = {} if flow.movements else naming.columns
    first = _with_columns(flow, _first_names(of_entity)) if columns else {}
    present = _with_columns(replace(flow, **first), columns) if columns else {}
    first_names = {"resource": naming.first_resource, **first}
    return replace(flow, resource=naming.resource, **present, first_names=first_names, renamed=dict(columns))


def _with_columns(flow: Flow, names: Mapping[str, str]) -> dict[str, Any]:
    """The keys of a flow that name columns.  The `where` of one that only writes names fields."""
    paths = [with_roots(path, names) for path in flow.key_paths]
    return {
        "key": paths[0] if isinstance(flow.key, str) else paths,
        "map": {field: with_roots(path, names) for field, path in flow.map.items()},
        "where": with_roots(flow.where, names) if flow.inbound else flow.where,
    }


def _withhold(flow: Flow, written: Entity | None, namings: Sequence[Naming]) -> None:
    """A new column beside personal data may be personal too.  A `map` that names its field says that it is wanted."""
    is_restricted = not flow.pii or bool(flow.restriction and flow.restriction.region)
    if flow.outbound and is_restricted and not flow.map:
        firsts = _first_names(namings)
        declared = {firsts.get(name, name) for name in written.fields} if written else set()
        later = sorted({name for naming in namings for name in naming.later_fields})
        flow.withheld = [name for name in later if name not in declared]
        flow.cleared = [name for name in later if name in declared]
