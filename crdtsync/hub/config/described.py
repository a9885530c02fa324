"""How SQL sees an entity that is read from a database: under its table's name, and with the columns of its key.

`schema/tables/describer.py` stores the descriptions, and `query/descriptions.py` has their form.
"""

from __future__ import annotations

from collections import defaultdict

from crdtsync.hub.config.ids import column_of, holds_rows
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.spec import COPIES, ROW, Flow, HubConfig
from crdtsync.hub.store.state import State
from crdtsync.query import descriptions
from crdtsync.query.descriptions import Description

DEFAULT_SCHEMAS = {"postgres": "public", "sqlite": "main"}  # by the type of system
TEXTS_IN_SQLITE = ("date", "time", "datetime", "uuid")
MONEY_PLACES = 2  # shown at least.  The columns of `[shop]` have room for the places of any currency and of net prices


def model_flow(config: HubConfig, entity: str) -> Flow | None:
    """The first flow that reads the entity's records from a database's table."""
    flows = (flow for flow in config.flows_about(entity) if flow.inbound and not flow.dry_run)
    return next((flow for flow in flows if holds_rows(config, flow)), None)


def key_columns(config: HubConfig, entity: str) -> list[str]:
    """The columns that its description takes from a record's key."""
    flow = model_flow(config, entity)
    return [] if flow is None else [name for name in _key_parts(flow) if name]


def load(store: State, entity: str) -> Description | None:
    """None if it is not read from a database, or that has not been reached yet."""
    return descriptions.decode(store.bucket.lwwregister(descriptions.DESCRIPTIONS + entity).value)


def table_names(config: HubConfig) -> dict[str, str]:
    """The entity that each name stands for in a query: its own, and that of a table which it holds as it is."""
    entities: defaultdict[str, set[str]] = defaultdict(set)
    for entity in config.entities:
        flow = model_flow(config, entity)
        if flow is not None and not (flow.map or flow.where or flow.transform):
            entities[flow.resource].add(entity)
            entities[flow.first_resource].add(entity)
            if schema := DEFAULT_SCHEMAS.get(config.systems[flow.system].type):
                name = flow.resource.removeprefix(f"{schema}.")
                entities[name].add(entity)
                entities[f"{schema}.{name}"].add(entity)
    unambiguous = {name: min(found) for name, found in entities.items() if len(found) == 1}
    return unambiguous | {name: name for name in config.entities}


def describe(config: HubConfig, flow: Flow, table: TableDefinition, before: Description | None) -> Description:
    """Describe the records that a flow reads from its table."""
    fields, is_sqlite = config.entities[flow.entity].fields, config.systems[flow.system].type == "sqlite"
    is_preset = any(flow.entity in section["entities"] for section in config.whole.spelled_out.values())
    by_name = {each.name.lower(): each for each in table.columns} | {each.name: each for each in table.columns}

    def described(name: str, source: str) -> descriptions.Column:
        column = by_name.get(source) or by_name.get(source.lower()) or Column(source, "other")
        kind: str = column.kind
        if is_sqlite:
            kind = "any" if kind == "other" else "text" if kind in TEXTS_IN_SQLITE else kind
        scale = max(column.scale or 0, 0) if kind == "decimal" else 0
        scale = min(scale, MONEY_PLACES) if is_preset else scale
        return descriptions.Column(name, kind, scale, name in fields and fields[name].pii)

    parts, sources = _key_parts(flow), sources_of(config, flow, table)
    has_bare_keys = not (flow.map or flow.is_keyless) and set(map(str.lower, sources)) <= set(map(str.lower, parts))
    has_bare_keys |= before is not None and before.has_bare_keys  # the rows from before the table gained a column
    in_key = {part.lower(): part for part in parts if part}
    sources = {in_key.get(name.lower(), name): source for name, source in sources.items()}
    sources = {part: flow.column_for(part) for part in in_key.values()} | sources
    places = {column.name.lower(): place for place, column in enumerate(table.columns)}
    ordered = sorted(sources, key=lambda name: places.get(sources[name].lower(), len(places)))
    columns = tuple(described(name, sources[name]) for name in ordered)
    key = tuple(described(part, flow.column_for(part)) for part in parts)
    padded = tuple(column for column in columns if is_preset and column.kind == "decimal")
    return Description(columns, key, COPIES if flow.is_keyless else "", has_bare_keys, padded)


def sources_of(config: HubConfig, flow: Flow, table: TableDefinition) -> dict[str, str]:
    """The column from which a flow reads each field.  It is empty for a field that is computed."""
    fields = config.entities[flow.entity].fields
    if flow.map:
        sources = {name: column_of(path) for name, path in flow.map.items()}
    elif fields and not flow.all_columns:
        sources = {name: flow.column_for(name) for name in fields}
    else:
        sources = {flow.first_name(each.name): each.name for each in table.columns if not each.computed}
    return {name: source for name, source in sources.items() if name not in flow.write_only and name != COPIES}


def _key_parts(flow: Flow) -> list[str]:
    """The column of each part of the key.  Empty for a part that is no column, or whose name a field has."""
    return ["" if name == ROW or name in flow.map else name for name in map(column_of, flow.as_first_named().key_paths)]
