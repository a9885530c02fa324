"""A hub's systems with their flows and mappings, as the hub has published them.  It holds no system's settings."""

from __future__ import annotations

from crdtsync.hub.operations.description import Description, FlowInfo, describe
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.store.state import State


def systems(store: State) -> list[Row]:
    """In the order of the hub file."""
    hub = describe(store)
    return [
        {
            "name": name,
            "type": system["type"],
            "nodes": system["nodes"],
            "flows": [_flow(hub, flow) for flow in hub.flows if flow.system == name],
        }
        for name, system in hub.systems.items()
    ]


def _flow(hub: Description, flow: FlowInfo) -> Row:
    settings = ("name", "entity", "direction", "resource", "where", "transform", "transform_out", "creates", "deletes")
    return {name: getattr(flow, name) for name in settings} | {
        "key": flow.key_paths,
        "each": flow.each,
        "movements": flow.movements.field if flow.movements else "",
        "by_name": not (flow.map or flow.movements),
        "mapping": _mapping(hub, flow),
    }


def _mapping(hub: Description, flow: FlowInfo) -> list[Row]:
    """Without a `map`, the entity's listed fields have the same names in the system."""
    if flow.movements:
        return []
    rows = []
    for name, expression in (flow.map or {name: name for name in hub.entity(flow.entity).fields}).items():
        field = hub.field(flow.entity, name)
        rows.append(
            {
                "field": name,
                "expression": expression,
                "read": flow.inbound and name not in flow.write_only,
                "written": flow.outbound and name not in flow.read_only and (flow.pii or not field.pii),
                "type": field.type,
                "merge": field.merge,
                "order": field.order,
                "pii": field.pii,
            }
        )
    return rows
