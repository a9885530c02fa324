"""Which systems and tables the hub has used.  They stay here after they have left the file, until they are removed."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.hub_objects import Use
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import renames
from crdtsync.hub.store.inventory.objects import USAGE
from crdtsync.hub.store.state import State

FILE = state.ROOT + "inventory/file"  # the absolute path of the file of the hub that has started last


class TableUse(Struct, frozen=True, array_like=True):
    """A table, or whatever else a flow's `resource` names."""

    resource: str
    entity: str
    is_read: bool
    is_written: bool

    @property
    def name(self) -> str:
        return self.resource or self.entity


class Usage(Struct, frozen=True):
    """Says how the hub has used one system.  It is stored as a dict."""

    type: str  # empty for a database server that had left the file before the hub had an inventory
    tables: list[TableUse] = []
    is_recorded: bool = True  # see `Use`
    is_removed: bool = False  # `hub remove` is done with it.  Its inventory has only what had to stay
    has_lost_ids: bool = False  # its pairs of local ids went with it, so it cannot come back under this name

    @property
    def use(self) -> Use:
        read = {each.resource for each in self.tables if each.is_read}
        return Use(read, {each.resource for each in self.tables if each.is_written}, self.is_recorded)

    def including(self, tables: Iterable[TableUse]) -> Usage:
        """A table keeps each direction that it has had, and gets its latest entity."""
        by_name = {each.name: each for each in self.tables}
        for table in tables:
            before = by_name.get(table.name, table)
            is_read, is_written = table.is_read or before.is_read, table.is_written or before.is_written
            by_name[table.name] = replace(table, is_read=is_read, is_written=is_written)
        return replace(self, tables=list(by_name.values()))


def tables_of(flows: Iterable[Flow]) -> list[TableUse]:
    tables = (TableUse(flow.resource, flow.entity, flow.inbound, flow.outbound and not flow.dry_run) for flow in flows)
    return Usage("").including(tables).tables


def load(store: State, system: str) -> Usage | None:
    row = store.rows.get(USAGE + system)
    return None if row is None else msgspec.convert(row, Usage)


def load_all(store: State) -> dict[str, Usage]:
    """By system.  For the state of an earlier release, they come from the file with which that has last run."""
    found = {name: msgspec.convert(row, Usage) for name, row in store.rows.items(USAGE)}
    return found or _of_earlier_release(store)


def save(store: State, system: str, usage: Usage) -> None:
    store.rows.put(USAGE + system, msgspec.to_builtins(usage))


def _of_earlier_release(store: State) -> dict[str, Usage]:
    published = store.rows.get(state.CONFIG, {"systems": {}, "flows": []})
    flows = grouped([*published["flows"], *published.get("partitioned_flows", ())], lambda flow: flow["system"])
    streamed = (key.removeprefix(state.POSITIONS) for key in store.bucket.keys(state.POSITIONS))
    read = {key.removesuffix("/stream") for key in streamed if key.endswith("/stream")}
    types = {name: type for name in sorted(read) if (type := _type_by_identity(store, name)) is not None}
    types |= {name: published["systems"][name]["type"] for name in flows}
    found = {}
    for name, type in types.items():
        tables = tables_of(map(_bare_flow, flows.get(name, ())))
        if name in read and not any(each.is_read for each in tables):
            tables.append(TableUse("", "", is_read=True, is_written=False))  # its tables are no longer known
        found[name] = Usage(type, tables, is_recorded=False)
    return found


def _type_by_identity(store: State, system: str) -> str | None:
    """Empty for a database server, and None for a system that is no database."""
    identity = store.rows.get(state.IDENTITIES + system, {"ids": {}, "instance": ""})
    if "database" in identity["ids"]:
        return ""
    return "sqlite" if re.fullmatch(r"\d+:\d+", identity["instance"]) else None  # a device and an inode


def _bare_flow(row: dict[str, Any]) -> Flow:
    return Flow(row["system"], row["entity"], row["direction"], resource=row["resource"], dry_run=row["dry_run"])


def note_file(config: HubConfig, store: State) -> None:
    """Call it at every start, while the store still has the description of the last one."""
    usages = load_all(store)
    for name, system in config.systems.items():
        if flows := config.flows_of(name):
            before = usages.get(name)
            kept = Usage(system.type) if before is None or before.is_removed else replace(before, type=system.type)
            renames.move_objects(store, name, present := renames.present_names(config, name))
            renamed = [replace(each, resource=present.get(each.resource, each.resource)) for each in kept.tables]
            usages[name] = replace(kept, tables=[]).including([*renamed, *tables_of(flows)])
    for name, usage in usages.items():
        if load(store, name) != usage:
            save(store, name, usage)
    if store.rows.get(FILE) != (path := file_of(config)):
        store.rows.put(FILE, path)


def is_last_file(config: HubConfig, store: State) -> bool:
    """Whether the hub that has started last has had its file at this path."""
    path = store.rows.get(FILE)
    return path is not None and Path(path).resolve() == config.path.resolve()


def other_file(config: HubConfig, store: State) -> str:
    """Names the file of this state if `config` is that of another hub, which may well use the same databases.

    A file can have moved, so the path alone does not tell: each of the two must have a flow that the other lacks.
    """
    if is_last_file(config, store):
        return ""
    used = {(name, each.entity) for name, usage in load_all(store).items() for each in usage.tables}
    published = store.rows.get(state.CONFIG, {"flows": []})
    running = {(flow["system"], flow["entity"]) for flow in published["flows"]}
    written = {(flow.system, flow.entity) for flow in config.flows}
    return str(store.rows.get(FILE, "a file")) if running - written and written - used else ""


def file_of(config: HubConfig) -> str:
    """As it is stored.  A path may have bytes that are no characters."""
    return str(config.path.absolute()).encode(errors="replace").decode()
