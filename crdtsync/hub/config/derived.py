"""Checks the entities that have `sql`.  The query's modules are loaded only for a file that has one."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import TYPE_CHECKING

from crdtsync.errors import QueryError
from crdtsync.hub.config import described
from crdtsync.hub.config.ids import column_of
from crdtsync.hub.spec import QUERY, Entity, Field, Findings, Flow, HubConfig
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync.query.views.definition import Definition

FOR_EDITED = ("schema", "rules", "ids", "match")  # keys of an entity that concern what systems send
NO_KEY = (
    "Add `key`: the column of the query that identifies a record, or a list. "
    """For a single record of totals, begin with `select 'all' as id`, and write key = "id"."""
)


def definition_of(config: HubConfig, name: str) -> Definition:
    """Raises QueryError."""
    file = config.whole
    return definition_with(file.entities[name], described.table_names(file), file.flows)


def definition_with(entity: Entity, table_names: Mapping[str, str], flows: Iterable[Flow]) -> Definition:
    """The same for a reader of the hub's state, which has no file."""
    from crdtsync.query.views.definition import Definition
    from crdtsync.query.views.names import Schema

    readers = (flow.as_first_named() for flow in flows if flow.inbound and len(flow.key_paths) == 1)
    keys = {flow.entity: flow.key_paths[0].strip('"') for flow in readers}
    return Definition(
        entity.sql, [entity.key] if isinstance(entity.key, str) else entity.key, Schema(table_names, keys)
    )


def sources_of(config: HubConfig, name: str) -> dict[str, list[str]]:
    """The entities that an entity's query reads, if it has one, each with those fields."""
    columns = definition_of(config, name).columns if config.whole.entities[name].sql else {}
    return {table: list(names) for table, names in columns.items()}


def partitioned_sources(file: HubConfig, name: str) -> list[str]:
    """The entities with partitions that an entity's query reads, if it has one."""
    return [table for table in sources_of(file, name) if file.entities[table].is_partitioned]


def held_systems(file: HubConfig, name: str) -> list[str]:
    """The systems that those `partitioned_sources` are read from."""
    sources = partitioned_sources(file, name)
    return sorted({flow.system for flow in file.flows if flow.entity in sources and flow.inbound and not flow.dry_run})


def fingerprint(entity: Entity) -> str:
    """It changes with the query, its key, or the consent that its records need."""
    rules = [entity.restriction.digest] if entity.restriction else []
    return state.digest(entity.sql, [entity.key] if isinstance(entity.key, str) else entity.key, *rules)


def verified_as(entity: Entity) -> str:
    """The name under which its verification is requested and reported, in place of a flow's."""
    return f"{QUERY}.{entity.name}"


def problems(config: HubConfig) -> Findings:
    """(keys, message) for every mistake."""
    sources: dict[str, set[str]] = {}
    if not any(entity.sql for entity in config.entities.values()) or not all(map(_has_valid_key, config.flows)):
        return
    for name, entity in config.entities.items():
        if not entity.sql:
            continue
        yield from _settings(config, entity)
        if not entity.key:
            yield ("entities", name, "sql"), NO_KEY
            continue
        try:
            sources[name] = _checked_sources(config, entity)
        except QueryError as error:
            line = error.place[0] if error.place else 0
            yield ("entities", name, "sql", line), f"The query of {name} cannot be used. {error.message} {error.hint}"
    for name in sources:
        if _depends_on_itself(name, sources):
            yield ("entities", name, "sql"), f"{name} is derived from itself, directly or through other entities."


def _has_valid_key(flow: Flow) -> bool:
    """The flow's own check reports one that is not.  Until then, the columns of its entity are unknown."""
    try:
        for path in flow.key_paths:
            column_of(path)
    except ValueError:
        return False
    return True


def _settings(config: HubConfig, entity: Entity) -> Findings:
    keys = ("entities", entity.name)
    for key in FOR_EDITED:
        if getattr(entity, key) != getattr(Entity(), key):
            yield (*keys, key), f"`{key}` does not apply to an entity with `sql`. Set it on the query's entities."
    for name, field in entity.fields.items():
        if field != Field(type=field.type):
            yield (
                (*keys, "fields", name),
                "A field of an entity with `sql` is not merged, so it can only have a `type`.",
            )
    for index, flow in enumerate(config.flows):
        if flow.entity == entity.name and flow.inbound:
            yield ("flows", index, "direction"), f'Only its query changes {entity.name}. Use direction = "out".'


def _checked_sources(config: HubConfig, entity: Entity) -> set[str]:
    """The entities that the query reads.  Raises QueryError."""
    from crdtsync.query.tokens import error_at
    from crdtsync.query.views.view import View

    definition = definition_of(config, entity.name)
    for table, at in definition.tables.items():
        if table not in config.entities:
            hint = f"The entities are {', '.join(config.entities)}."
            raise error_at(entity.sql, at, f"{table!r} is not an entity of this file", hint)
    for table, columns in definition.columns.items():
        personal = {name.lower() for name, field in config.entities[table].fields.items() if field.pii}
        for name, column in columns.items():
            if name.lower() in personal:
                problem = f"{table}.{name} is personal data, which is encrypted and cannot be derived from"
                raise error_at(entity.sql, column.at, problem, "Leave it out.")
            if _is_only_the_key(config, table, name):
                problem = f"{table}.{name} is in the flows' `key`, so the records have no such field"
                raise error_at(entity.sql, column.at, problem, "Write _key, or list the column in the flows' `map`.")
    with closing(View(definition)) as view:
        view.check()
    return set(definition.columns)


def _is_only_the_key(config: HubConfig, entity: str, name: str) -> bool:
    """Only a database's table has the columns of its key."""
    if name in described.key_columns(config, entity):
        return False
    flows = [flow for flow in config.flows_about(entity) if flow.inbound]
    return bool(flows) and all(name in flow.key_paths and name not in flow.map and not flow.transform for flow in flows)


def _depends_on_itself(name: str, sources: dict[str, set[str]]) -> bool:
    reached = set(sources[name])
    while more := {source for each in reached for source in sources.get(each, ())} - reached:
        reached |= more
    return name in reached
