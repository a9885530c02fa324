"""What `crdtsync hub check` can tell from the systems' identities, without the hub's state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from crdtsync.hub.connector import Connector, Problem, Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.spec import Flow, HubConfig

TABLES_NAMED = 3


def shared_tables(config: HubConfig, name: str, found: Identity, others: Mapping[str, Identity]) -> Iterator[Problem]:
    """One finding for each other system that is the same database, if one writes a table that the other reads."""
    for other, theirs in others.items():
        if not found.instance or (theirs.instance, theirs.ids) != (found.instance, found.ids):
            continue
        pairs = [
            (own, flow)
            for own in config.flows_of(name)
            for flow in config.flows_of(other)
            if own.resource and own.resource == flow.resource and (_feeds(own, flow) or _feeds(flow, own))
        ]
        circular = [own for own, flow in pairs if own.entity == flow.entity]
        if pairs:  # a table can lead from one entity to another on purpose
            own = circular[0] if circular else pairs[0][0]
            message = (
                f"{name} and {other} are the same database, {found.address}, and one writes the table {own.resource} "
                "that the other reads. Check their addresses."
            )
            yield Problem(message, own, "resource", warning=not circular)


def _feeds(writer: Flow, reader: Flow) -> bool:
    return writer.outbound and not writer.dry_run and reader.inbound


def own_rows(config: HubConfig, connector: Connector, found: Identity) -> Iterator[Problem]:
    """At most one warning, if a first copy may overwrite rows.  A mark shows that the first copy is over."""
    name = connector.system.name
    if found.is_empty or connector.keeps_only_copies or any(mark.system == name for mark in found.marks):
        return
    writers = (flow for flow in connector.flows if flow.outbound and not (flow.dry_run or config.two_way(flow)))
    flows = [flow for flow in writers if flow.existing != "ask" and _has_rows(connector, flow)]
    if flows:
        tables = ", ".join(flow.resource for flow in flows[:TABLES_NAMED])
        more = f" and {len(flows) - TABLES_NAMED} more" if len(flows) > TABLES_NAMED else ""
        message = (
            f"{name} already has rows in {tables}{more}. A first copy overwrites those that have a record's key. "
            'To be asked first, set existing = "ask". `crdtsync hub plan` shows the rows.'
        )
        yield Problem(message, flows[0], "existing", warning=True)


def _has_rows(connector: Connector, flow: Flow) -> bool:
    try:
        return connector.count(flow, 1) > 0
    except (NotImplementedError, Unavailable):  # the connector's own check reports a table that is missing
        return False
