"""The columns into which `regions` puts a null, and whether a database will take that."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.config.ids import column_of
from crdtsync.hub.connector import Connector, Problem
from crdtsync.hub.spec import Flow


def blanked_fields(flow: Flow) -> list[str]:
    """Those in which the flow writes null if they may not go to its system's region."""
    if flow.restriction is None or not flow.restriction.region:
        return []
    blanked = (name for name, field in flow.fields.items() if field.pii and field.placeholder is None)
    return [name for name in blanked if name not in flow.read_only and name in (flow.map or flow.fields)]


def refused_blanks(connector: Connector) -> Iterator[Problem]:
    """For `hub check`.  Raises Unavailable."""
    for flow in filter(blanked_fields, connector.flows):
        table = connector.catalogue().table(flow.resource) if connector.can("catalogue") else None
        for name in blanked_fields(flow):
            column = table and table.column(column_of(flow.map[name]) if flow.map else flow.column_for(name))
            if column and not column.nullable:
                reason = f"{flow.resource}.{column.name} is NOT NULL, so it cannot be cleared where `regions` demands."
                yield Problem(f"{reason} Allow null there, or give the field {name!r} a `placeholder`.", flow, "pii")
