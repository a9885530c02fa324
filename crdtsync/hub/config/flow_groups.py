"""Expands a `[[flows]]` table with a list of systems, or with a list of entities or "*", into one table for each."""

from __future__ import annotations

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.spec import Entity, Flow, Group, HubConfig, Keys

EVERY_ENTITY = "*"  # that has no other flow in the system
DEFAULT_SCHEMA = ".*"  # the pattern for its tables, since "*" matches those of all schemas
DATABASES = ("postgres", "mysql", "sqlite")  # types of systems
ENTITY_DEFAULTS = ("resource", "key")  # keys of an entity that stand in for those that its flows leave out


def matches(table: TableDefinition, pattern: str) -> bool:
    return not table.schema if pattern == DEFAULT_SCHEMA else fnmatchcase(table.name, pattern)


def default_name(flow: Flow) -> str:
    return ".".join(filter(None, (flow.system, flow.entity, re.sub(r"[^\w.-]+", "_", flow.resource)[:80])))


def expand_flows(config: HubConfig, tables: list[Any], groups: dict[int, Group]) -> list[Any]:
    """Needs the entities of `config`, and renumbers the flows in its `lines`.  Mistakes are left to the reader.

    `groups` has the keys that were taken out of each table with "*", by its index.
    """
    single = [(index, each) for index, table in enumerate(tables) for each in for_each_system(table)]
    written = [table for _, table in single if isinstance(table, dict)]
    by_system = grouped(written, lambda table: repr(table.get("system")))
    named, named_for = _entities_of(written), {system: _entities_of(some) for system, some in by_system.items()}
    expanded = [
        (index, each)
        for index, table in single
        for each in _members(config, table, named, named_for)
        if index not in groups or each["entity"] not in groups[index].without
    ]
    expanded = _with_models(expanded, {index for index, table in single if _is_wildcard(table)})
    lines_of: dict[str | int, dict[Keys, int]] = {}
    for keys in [keys for keys in config.lines if keys[0] == "flows" and len(keys) > 1]:
        lines_of.setdefault(keys[1], {})[keys[2:]] = config.lines.pop(keys)
    flows = []
    for index, (written_index, table) in enumerate(expanded):
        config.lines |= {("flows", index, *keys): line for keys, line in lines_of.get(written_index, {}).items()}
        flows.append(_with_defaults(config, table, index))
    return flows


def for_each_system(table: Any) -> list[Any]:
    systems = table.get("system") if isinstance(table, dict) else None
    return [{**table, "system": name} for name in systems] if isinstance(systems, list) and systems else [table]


def _members(config: HubConfig, table: Any, named: set[str], named_for: dict[str, set[str]]) -> list[Any]:
    """`named` are the entities that any flow names, and `named_for` those by the `repr` of its system."""
    if not isinstance(table, dict):
        return [table]
    names = _named_entities(table)
    if _is_wildcard(table):
        taken = set(named_for[repr(table.get("system"))])
        if _is_database(config, table) and "resource" not in table:  # it has no table for the records of an API
            entities = config.entities
            taken |= {name for name in named & entities.keys() if not _has_table(entities[name])}
        taken |= config.sagas.keys()  # a saga's records go only where a flow names them
        # Nothing is read into a derived entity, and no system has a table like which its own could be made.
        takes_derived = table.get("direction") == "out" and not table.get("table_like")
        names = [
            name for name, each in config.entities.items() if name not in taken and (takes_derived or not each.sql)
        ]
        if _is_database(config, table) or table.get("table_like"):  # a section such as [shop] places its own tables
            placed = {name for section in config.spelled_out.values() for name in section["entities"]}
            names = [name for name in names if name not in placed or config.entities[name].resource]
    return [{**table, "entity": name} for name in names]


def _with_models(flows: list[tuple[int, Any]], wildcards: set[int]) -> list[tuple[int, Any]]:
    """Return the flows without those that "*" and `table_like` give for an entity which that system does not read."""
    read: dict[str, set[str]] = {}
    for _, table in flows:
        if isinstance(table, dict) and table.get("direction") != "out":
            read.setdefault(str(table.get("system")), set()).add(str(table.get("entity")))

    def has_model(table: dict[str, Any]) -> bool:
        model = str(table.get("table_like"))
        return model not in read or model == table.get("system") or table["entity"] in read[model]

    return [(index, table) for index, table in flows if index not in wildcards or has_model(table)]


def _is_wildcard(table: Any) -> bool:
    return isinstance(table, dict) and table.get("entity") == EVERY_ENTITY


def _has_table(entity: Entity) -> bool:
    return bool(entity.resource or entity.is_computed)


def _entities_of(tables: Iterable[dict[str, Any]]) -> set[str]:
    return {name for table in tables for name in _named_entities(table) if isinstance(name, str)}


def _named_entities(table: dict[str, Any]) -> list[Any]:
    entity = table.get("entity")
    return entity if isinstance(entity, list) and entity else [entity]


def _with_defaults(config: HubConfig, table: Any, index: int) -> Any:
    """They describe the entity's own table, and so not a list in another record's documents."""
    name = table.get("entity") if isinstance(table, dict) else None
    if not isinstance(name, str) or name not in config.entities:
        return table
    for key in ENTITY_DEFAULTS:
        if key not in table and not table.get("each") and (value := getattr(config.entities[name], key)):
            table[key] = value
            if line := config.lines.get(("entities", name, key)):
                config.lines["flows", index, key] = line
    if config.entities[name].is_computed and _is_database(config, table):
        table.setdefault("resource", name)
    return table


def _is_database(config: HubConfig, table: dict[str, Any]) -> bool:
    system = config.systems.get(str(table.get("system")))
    return system is not None and system.type in DATABASES
