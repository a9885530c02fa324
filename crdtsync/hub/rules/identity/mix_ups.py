"""What `crdtsync hub check` can tell from the systems' identities, without the hub's state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from crdtsync.hub.connector import Problem
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.spec import Flow, HubConfig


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
