"""An existing file in the terms of `hub init`: a source, its tables, and targets that are one-way or two-way."""

from __future__ import annotations

import tomllib
from functools import cached_property

from crdtsync.hub.config.additions import Document, wildcard_flows
from crdtsync.hub.config.flow_groups import DEFAULT_SCHEMA, matches
from crdtsync.hub.config.ids import column_of, holds_rows, is_database
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.lookup import system_at
from crdtsync.hub.spec import COPIES, Flow, Group, HubConfig

REPLACING = "To replace the file, pass --force."


def source_of(config: HubConfig, text: str) -> str:
    """Return the system of `--from`, or without that the only one that can be meant.  Raises Rejected."""
    read = [name for name in config.systems if is_database(config, name)]
    read = [name for name in read if any(flow.inbound for flow in config.flows_of(name))]
    sources = [name for name in read if not all(flow.table_like for flow in config.flows_of(name))]
    sources = [name for name in sources if not _wildcards(config).get(name, {}).get("table_like")]
    if not sources:
        raise Rejected(f"{config.path} reads no database, so there is nothing to add to. {REPLACING}")
    if not text:
        likely = [name for name in sources if name in _wildcards(config)] or sources
        if len(likely) > 1:
            raise Rejected(f"{config.path} reads several databases. Name one with --from: {', '.join(likely)}.")
        return likely[0]
    if (system := system_at(config, text, "--from")) is None or system not in sources:
        raise Rejected(
            f"{config.path} takes its tables from {' and '.join(sources)}, and not from the database of --from. "
            f"Pass --from {sources[0]}, and give other databases to --to. {REPLACING}"
        )
    return system


def _wildcards(config: HubConfig) -> dict[str, Document]:
    assert config.written is not None
    return {flow["system"]: flow for flow in reversed(wildcard_flows(tomllib.loads(config.written.text)))}


def can_turn(flow: Flow) -> bool:
    """Whether the keys of a target's flow mean the same in both directions."""
    is_selective = flow.where or flow.transform or flow.transform_out or flow.write_only or flow.create_table
    return not is_selective and flow.deliver == "state"


class Layout:
    def __init__(self, config: HubConfig, source: str) -> None:
        self.config, self.source, self.wildcards = config, source, _wildcards(config)
        self.group = config.followed.get(source, Group())
        # A section such as [shop] keeps the tables of its entities in one database.
        self.section_entities = {name for section in config.spelled_out.values() for name in section["entities"]}
        self.readers: dict[str, Flow] = {}  # the source's first flow that reads each other entity
        for flow in config.flows_of(source):
            if flow.inbound and holds_rows(config, flow) and flow.entity not in self.section_entities:
                self.readers.setdefault(flow.entity, flow)

    def flows_in(self, target: str) -> list[Flow]:
        """Return its flows that copy a table of the source."""
        return [flow for flow in self.config.flows_of(target) if flow.outbound and flow.entity in self.readers]

    @cached_property
    def targets(self) -> list[str]:
        """The databases and lakes that get tables of the source."""
        config = self.config
        others = (name for name in config.systems if name != self.source)
        stores = (name for name in others if is_database(config, name) or config.systems[name].type == "delta")
        return [name for name in stores if self.flows_in(name)]

    @cached_property
    def two_way_targets(self) -> list[str]:
        """A flow with "*" has its system's direction.  The others are exceptions."""
        return [
            name
            for name in self.targets
            if (
                self.wildcards[name]["direction"] == "both"
                if name in self.wildcards
                else any(map(self.config.two_way, self.flows_in(name)))
            )
        ]

    def is_fed(self, entity: str) -> bool:
        """Whether another database's changes of it reach the source."""
        return any(flow.inbound and flow.system in self.targets for flow in self.config.flows_about(entity))

    def stays_one_way(self, entity: str) -> bool:
        """Whether the source cannot be written, or the file makes an exception of this entity."""
        reader = self.readers[entity]
        if not self.config.two_way(reader):
            paths = (path for field, path in reader.map.items() if field not in (*reader.read_only, COPIES))
            return bool(self.two_way_targets or reader.transform or not all(map(column_of, paths)))
        flows = [flow for flow in self.config.flows_about(entity) if flow.system in self.two_way_targets]
        return bool(flows) and not self.is_fed(entity)

    def is_kept_from_all(self, entity: str) -> bool:
        """Whether `except` keeps it out of every target."""
        lists = [self.wildcards.get(name, {}).get("except", ()) for name in self.targets]
        has_flow = any(flow.system in self.targets for flow in self.config.flows_about(entity))
        return bool(lists) and not has_flow and all(entity in each for each in lists)

    def covers(self, table: TableDefinition) -> bool:
        """Whether `new_tables` matches it."""
        return any(matches(table, pattern) for pattern in self.patterns)

    @property
    def patterns(self) -> list[str]:
        patterns = self.group.new_tables
        return [DEFAULT_SCHEMA] if patterns is True else patterns or []
