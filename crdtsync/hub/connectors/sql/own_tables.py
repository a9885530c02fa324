"""The tables that the hub keeps for itself in every kind of database, as objects of its inventory."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.connectors.numbering import pair_table_name
from crdtsync.hub.connectors.sql import fences, hub_marks
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.spec import Flow

TABLE = "table"
STAMP = "stamping trigger"
STAMP_STAYS = "It does what ON UPDATE does in the table's model, so it belongs to the copy."


def shared_table(name: str) -> HubObject:
    return HubObject(TABLE, name, is_shared=True)


def own_tables(system: str, *further: str) -> list[HubObject]:
    """Those that may exist, in the order of their removal.  The marks go last, since they identify the database."""
    return [shared_table(name) for name in (pair_table_name(system), *further, fences.TABLE, hub_marks.TABLE)]


def needed_tables(system: str, flows: Sequence[Flow], term: Term | None, *further: str) -> Iterator[HubObject]:
    """Those that the hub creates for these flows as soon as it needs them.  It leaves its mark before all else."""
    yield from map(shared_table, (hub_marks.TABLE, *further))
    if any(flow.has_local_ids and flow.outbound for flow in flows):
        yield shared_table(pair_table_name(system))
    if term is not None and fences.Fence(system, flows).stores_token(term):
        yield shared_table(fences.TABLE)
