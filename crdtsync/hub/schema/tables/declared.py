"""Creates the tables of the flows that have `create_table`.

Each is created once, and only if the database has none of that name.  From then on it is the user's: the hub does not
alter it, and does not replace one that has vanished, whose missing rows would pass for deletions.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import msgspec

from crdtsync.hub.config.columns import declared_table
from crdtsync.hub.config.ids import column_of, path_of
from crdtsync.hub.kit.catalogue import Catalogue, ForeignKey, TableDefinition, tables_named
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import typed_like_parent
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")


def declaring_flows(config: HubConfig, system: str) -> list[Flow]:
    return [flow for flow in config.flows_of(system) if flow.create_table and not flow.dry_run]


def missing_tables(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> list[TableDefinition]:
    """Those that a start creates."""
    flows = declaring_flows(config, system)
    found = tables_named(catalogue, (flow.resource for flow in flows))
    missing = {flow.resource: flow for flow in flows if not (found[flow.resource] or Known.load(store, flow).columns)}
    tables = {name: table for name, table in found.items() if table is not None}
    tables |= {name: declared_table(flow) for name, flow in missing.items()}
    for name, flow in missing.items():
        tables[name] = replace(tables[name], foreign_keys=tuple(_foreign_keys(config, flow, flows, tables)))
    return [
        replace(table, columns=tuple(typed_like_parent(column, table, tables) for column in table.columns))
        for table in map(tables.__getitem__, missing)
    ]


def _foreign_keys(
    config: HubConfig, flow: Flow, flows: Sequence[Flow], tables: Mapping[str, TableDefinition]
) -> Iterator[ForeignKey]:
    """A row that can do without its parent outlives it."""
    for name, entity in flow.foreign_keys.items():
        column = tables[flow.resource].column(column_of(path_of(config, flow, name)))
        parent = next((each for each in flows if each.entity == entity and each.resource in tables), None)
        if column is None or parent is None:
            continue
        key = tuple(map(column_of, parent.key_paths))
        if len(key) == 1 and key in tables[parent.resource].keys:
            yield ForeignKey((column.name,), parent.resource, key, "SET NULL" if column.nullable else "NO ACTION")


def create_tables(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> None:
    if missing := missing_tables(config, store, system, catalogue):
        catalogue.create_tables(missing)
        log.info("%s: created the tables %s", system, ", ".join(table.name for table in missing))
    for flow in declaring_flows(config, system):
        if not (known := Known.load(store, flow)).columns:
            msgspec.structs.replace(known, columns=list(flow.create_table)).save(store, flow)
