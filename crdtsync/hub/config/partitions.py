"""Checks the entities that have `partitions`.  Nothing may tie one of their records to another."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache

from crdtsync.hub.config.lineage import closure
from crdtsync.hub.connector import Connector, Problem
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.spec import Entity, Findings, Flow, HubConfig

ADVICE = "Remove one of the two."
SEPARATE_HUBS = (
    "Separate hubs in one group miss a record's changes when its Kafka partition moves. Give the entity `partitions`, "
    "so that this hub's workers share the topics, or remove `join_group`. If no message changes or deletes the record "
    'of another, write join_group = "independent_messages".'
)
TYING_KEYS = ("movements", "each", "lines", "table_like", "create_table")  # of a flow


def problems(config: HubConfig) -> Findings:
    """(keys, message) for every mistake that shows without a connector."""
    for name, entity in config.entities.items():
        if entity.is_partitioned:
            keys = ("entities", name, "partitions")
            yield from ((keys, f"{name} cannot have `partitions`: {tie}. {ADVICE}") for tie in _ties(config, entity))
    partitioned = [flow for flow in config.flows if config.entities[flow.entity].is_partitioned]
    for index, flow in enumerate(config.flows):
        if not config.entities[flow.entity].is_partitioned:
            continue
        for key in filter(lambda key: getattr(flow, key), TYING_KEYS):
            yield ("flows", index, key), f"`{key}` does not work with the `partitions` of {flow.entity}. {ADVICE}"
        if twin := next((other for other in partitioned if _read_the_same(flow, other)), None):
            message = f"{twin.name} reads the same events. Only one of the two can have an entity with `partitions`."
            yield ("flows", index, "resource"), message
    yield from _groups_of_hubs(config, {flow.system for flow in partitioned if flow.inbound})
    listing = [name for name, system in config.systems.items() if len(set(system.nodes)) > 1]
    if partitioned and listing and config.hub.coordination == "majority":
        message = 'On several nodes, partitions need leases. Set coordination = "etcd" or "kubernetes" in [hub].'
        yield ("systems", listing[0], "nodes"), message


def _groups_of_hubs(config: HubConfig, divided: set[str]) -> Findings:
    """Without partitions, the other members of a consumer group can only be hubs, which share no records."""
    read = {flow.system for flow in config.flows if flow.inbound} - divided - config.without_settings.keys()
    for name, system in config.systems.items():
        if name in read and system.type in ("kafka", "debezium") and system.settings.join_group is True:
            yield ("systems", name, "join_group"), SEPARATE_HUBS


def _read_the_same(flow: Flow, other: Flow) -> bool:
    are_readers = flow is not other and flow.inbound and other.inbound and flow.system == other.system
    return are_readers and (flow.resource == other.resource or not (flow.resource and other.resource))


def _ties(config: HubConfig, entity: Entity) -> Iterator[str]:
    if entity.sql:
        yield "it is derived by `sql`"
    if entity.ids == "local":
        yield 'it has ids = "local"'
    yield from (f"`{name}` is a ledger" for name, field in entity.fields.items() if field.merge == "ledger")
    for other in config.entities.values():
        referred = {*other.foreign_keys.values(), *filter(None, (field.references for field in other.fields.values()))}
        if referred and other is entity:
            yield f"it refers to {min(referred)}"
        elif entity.name in referred:
            yield f"{other.name} refers to it"
    yield from (f"it is the `lines` of {flow.name}" for flow in config.flows if flow.lines == entity.name)


def unfit_flows(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    """The flows of partitioned entities that a system cannot serve."""
    kind = connector.system.type
    for flow in connector.flows:
        if not config.entities[flow.entity].is_partitioned:
            continue
        if not connector.serves_partitions:
            yield Problem(f"{flow.entity} has `partitions`, which {kind} does not support. {ADVICE}", flow, "entity")
        elif flow.inbound and (not connector.can("stream") or connector.can("poll") or connector.can("receive")):
            message = f"{flow.entity} has `partitions`, so it can only be read from a log or a queue."
            yield Problem(f"{message} With these settings, {kind} has none.", flow, "entity")


def related_tables(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    """The partitioned flows that write to a table with a foreign key to or from another flow's.  It connects.

    Partitions write independently, so a parent's deletion could cascade to a row that another has yet to move.  And
    the rows of a cascade are saved in the parent's partition, where `hub forget` would not look for them.  That also
    rules out a cascade that passes through tables without a flow, or ends in one that is only read.
    """
    divided = {name for name, entity in config.entities.items() if entity.is_partitioned}
    flows = [flow for flow in connector.flows if flow.deliver == "state"]
    is_concerned = any(flow.outbound for flow in flows) and any(flow.entity in divided for flow in flows)
    if not (is_concerned and connector.can("catalogue")):
        return
    table_named = cache(connector.catalogue().table)
    tables = [(flow, table) for flow in flows if (table := table_named(flow.resource)) is not None]
    for child, table in tables:
        referred = {key.table for key in table.foreign_keys if child.outbound}
        related = referred | _cascading_into(table, table_named)
        for parent, other in (each for each in tables if each[0].outbound and each[1].name in related):
            if flow := next((each for each in (child, parent) if each.entity in divided), None):
                tie = f"a deletion in {parent.resource} cascades to the table {child.resource}"
                if other.name in referred:
                    tie = f"the table {child.resource} has a foreign key to {parent.resource}"
                yield Problem(f"{flow.entity} cannot have `partitions`: {tie}. {ADVICE}", flow, "entity")


def _cascading_into(table: TableDefinition, table_named: Callable[[str], TableDefinition | None]) -> set[str]:
    """Return the tables whose deletions delete or change rows of this one, over any number of steps."""

    def deleting(name: str) -> list[str]:
        found = table_named(name)
        return [key.table for key in found.foreign_keys if key.on_delete == "CASCADE"] if found else []

    parents = (key.table for key in table.foreign_keys if key.on_delete not in ("NO ACTION", "RESTRICT"))
    return {name for parent in parents for name in closure(parent, deleting)}
