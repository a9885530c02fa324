"""The defaults that depend on the rest of the file.

Three of them decide what the records hold: `all_columns` of a flow, `start` of a counter, and the `type` that a field
takes from its column.  Where the default would change its records, an entity keeps the value that it has run with.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.state import State

Row = dict[str, Any]


def take_all_columns(config: HubConfig, stated: Collection[str]) -> None:
    """Give `all_columns` to the flows of each entity that is read from a table.  Those in `stated` have the key."""
    for flows in grouped((flow for flow in config.flows if _has_columns(config, flow)), lambda f: f.entity).values():
        is_limited = any(flow.name in stated and not flow.all_columns for flow in flows)
        if not is_limited and any(flow.inbound for flow in flows):
            # Where the hub follows migrations, a listed field only describes a column, and may outlast it.
            follows_schema = any(f.schema == "whole" or f.follow_drops or f.system in config.followed for f in flows)
            for flow in (flow for flow in flows if not flow.all_columns):
                flow.all_columns, flow.expects_listed = True, not follows_schema
                flow.reads_files = config.systems[flow.system].type == "files"
                config.widened_flows.add(flow.name)


def compare_two_way_flows(config: HubConfig) -> None:
    """`verify = false` spares them only the regular passes.  After a gap, a write could undo an unread edit."""
    for flow in config.flows:
        if flow.inbound and not flow.verify and config.two_way(flow):
            flow.verify, flow.verify_every = True, Seconds(0)


def _has_columns(config: HubConfig, flow: Flow) -> bool:
    """Return whether a flow's fields are the columns of a table, and nothing else in the file chooses among them."""
    if flow.map or flow.movements or flow.each or flow.create_table:
        return False
    if config.systems[flow.system].type in ("files", "debezium"):  # without listed fields, they read all as it is
        return flow.inbound and bool(flow.fields)
    return bool(flow.table_like) or is_database(config, flow.system)


def choose_starts(config: HubConfig) -> None:
    """Count a counter's first values once, unless it is the total of several systems that the hub only reads."""
    for entity, name in config.implied_starts:
        readers = [flow for flow in config.flows_about(entity) if flow.inbound]
        is_total = len(readers) > 1 and not any(map(config.two_way, readers))
        config.entities[entity].fields[name].start = "added" if is_total else "shared"


def watch_clashes(config: HubConfig, written: Mapping[str, Row]) -> None:
    """Let a person decide about different rows under one key, in each entity that several databases create rows of.

    `written` has the file's keys of each entity.  Only a connector that marks the hub's writes shows whose row it is.
    """
    for flow in config.flows:
        flow.merges_equal_keys = written.get(flow.entity, {}).get("key_clash") == "merge"
    invited = config.sites.names if config.sites else []  # before one joins, a person confirms the rows that it loses
    readers = (flow for flow in config.flows if flow.inbound and not flow.movements)
    exact = (flow for flow in readers if connector_class(config.systems[flow.system].type).marks_own_writes)
    for name, flows in grouped(exact, lambda flow: flow.entity).items():
        entity, keys = config.entities[name], written.get(name, {})
        if len({flow.link for flow in flows}) > 1 and entity.ids != "local":
            key_clash = keys.get("key_clash", "conflict")
            if not any(flow.is_keyless for flow in flows):  # their rows under one key differ only in how many they are
                entity.key_clash = key_clash
            own = {flow.link for flow in flows if flow.system not in invited}
            if key_clash == "conflict" and "ask_above" not in keys and len(own) > 1:
                entity.ask_above = 0


def take_column_types(config: HubConfig) -> None:
    """A partition's state is out of reach for `as_it_has_run`, so an entity with partitions has to name its types."""
    for flow in config.flows:
        flow.takes_column_types = is_database(config, flow.system) and not config.entities[flow.entity].is_partitioned


def as_it_has_run(config: HubConfig, store: State) -> HubConfig:
    """Return the file with the values of the last start, where a default would change what the records hold."""
    return _with_former_types(_with_former_fields(config, store), store)


def _with_former_types(config: HubConfig, store: State) -> HubConfig:
    """A number that arrived in another form than its link has it would count as an edit."""
    stored = decisions.Stored(store)
    found = {name: stored.of(name) for name in {flow.entity for flow in config.flows if flow.takes_column_types}}
    untyped = {name for name, decided in found.items() if decided.holders and not decided.has_column_types}
    if not untyped:
        return config
    flows = [replace(flow, takes_column_types=False) if flow.entity in untyped else flow for flow in config.flows]
    return dataclasses.replace(config, flows=flows, original=config.without_additions)


def _with_former_fields(config: HubConfig, store: State) -> HubConfig:
    if not (config.widened_flows or config.implied_starts):
        return config
    published = store.rows.get(state.CONFIG, {"entities": {}, "flows": []})
    readers = grouped((row for row in published["flows"] if row["direction"] != "out"), lambda row: row["entity"])
    fields = {name: row["fields"] for name, row in published["entities"].items()}
    widened = grouped((flow for flow in config.flows if flow.name in config.widened_flows), lambda flow: flow.entity)
    limited = {
        flow.name
        for entity, flows in widened.items()
        if fields.get(entity) and _has_left_out_columns(flows, readers.get(entity, []))
        for flow in flows
    }
    added = [
        (entity, name)
        for entity, name in config.implied_starts
        if _has_added_up(fields.get(entity, {}).get(name, {}), readers.get(entity, []))
    ]
    if not (limited or added):
        return config
    entities = dict(config.entities)
    for entity, name in added:
        own = entities[entity].fields
        entities[entity] = replace(entities[entity], fields=own | {name: replace(own[name], start="added")})
    flows = [
        replace(flow, fields=entities[flow.entity].fields, all_columns=flow.all_columns and flow.name not in limited)
        for flow in config.flows
    ]
    names, original = config.widened_flows - limited, config.without_additions
    return dataclasses.replace(config, entities=entities, flows=flows, widened_flows=names, original=original)


def _has_left_out_columns(flows: list[Flow], readers: list[Row]) -> bool:
    """Return whether one of the flows has read only the listed fields.  That may keep a password in its table."""
    limited = {row["system"] for row in readers if not (row.get("all_columns") or row["map"] or row["movements"])}
    return any(flow.system in limited for flow in flows)


def _has_added_up(field: Row, readers: list[Row]) -> bool:
    """Return whether a counter is the sum of parts that its sources keep.  A shared start would drop all but one."""
    is_added = field.get("merge") == "sum" and field.get("start", "added") == "added"
    return is_added and len(readers) > 1 and not all(row["two_way"] for row in readers)
