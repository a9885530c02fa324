"""Decides from the hub file which databases are mirrors; see `stages/outbound/mirror/`.

The database has a say too: `CanMirror.mirror_obstacle`.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.ids import is_database, is_local
from crdtsync.hub.connector import Connector
from crdtsync.hub.spec import Flow, HubConfig


def copying_flows(config: HubConfig, system: str) -> list[Flow]:
    """Return the flows that keep the present state of records in a system."""
    return [flow for flow in config.flows_of(system) if flow.outbound and flow.deliver == "state" and not flow.dry_run]


def pace(flow: Flow) -> object:
    """Return a value that is equal for the flows of a database that can be written together."""
    if flow.rate:
        return flow.name
    return flow.timetable or (flow.every if flow.tier == "batch" else None)


def sources_of(config: HubConfig, flow: Flow) -> set[str]:
    return {each.system for each in config.whole.flows_about(flow.entity) if each.inbound and not each.dry_run}


def is_one_way_copy(config: HubConfig, system: str) -> bool:
    """Return whether a database only gets the tables of one other database."""
    flows = copying_flows(config, system)
    if not flows or any(map(config.two_way, flows)) or not connector_can(config, system, "without_foreign_keys"):
        return False
    sources, *others = {frozenset(sources_of(config, flow)) for flow in flows}
    return not others and len(sources) == 1 and is_database(config.whole, min(sources))


def why_no_mirror(config: HubConfig, system: str) -> str:
    """Return why a one-way copy needs its foreign keys while it is written, or an empty string."""
    flows = copying_flows(config, system)
    for flow in flows:
        if is_local(config, flow.entity):
            return f"The entity {flow.entity} has local ids."
        if flow.restriction is not None and flow.restriction.purposes:
            return f"The flow {flow.name} needs consent."
        if config.whole.entities[flow.entity].partitions > 1:
            return f"The entity {flow.entity} has partitions."
        if not (flow.creates and flow.deletes):
            return f"The flow {flow.name} has `{'deletes' if flow.creates else 'creates'} = false`."
    return written_apart(flows)


def written_apart(flows: Sequence[Flow]) -> str:
    """Return why one transaction cannot make all moves of these flows into a database, or an empty string."""
    first_flows: dict[tuple[str, str], Flow] = {}
    for flow in flows:
        if (other := first_flows.setdefault((flow.entity, flow.resource), flow)) is not flow:
            return f"The flows {other.name} and {flow.name} write the same table, and could undo each other's writes."
        if flow.rate:
            return f"The flow {flow.name} has a `rate`."
        if pace(flow) != pace(flows[0]):
            return f"The flows {flows[0].name} and {flow.name} deliver at different times."
    return ""


def may_be_mirror(config: HubConfig, system: str) -> bool:
    return is_one_way_copy(config, system) and not why_no_mirror(config, system)


def has_mirror(config: HubConfig, source: str) -> bool:
    mirrors = (system for system in config.systems if may_be_mirror(config, system))
    return any(source in sources_of(config, copying_flows(config, system)[0]) for system in mirrors)


def takes_orphans(config: HubConfig, connector: Connector) -> bool:
    """Return whether a database will be written with its foreign keys off, so that those refuse no row."""
    return may_be_mirror(config, connector.system.name) and not connector.mirror_obstacle([])
