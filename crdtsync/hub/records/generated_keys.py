"""Which tables generate their keys.  Two rows that get the same number by chance are not one record."""

from __future__ import annotations

from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


def _key(flow: Flow) -> str:
    return state.GENERATED + state.digest(flow.entity, flow.link)


def note_generated_keys(store: State, connector: Connector) -> None:
    """Ask a database about the tables that the hub reads.  Call it before their events are applied."""
    for flow in connector.flows if connector.can("catalogue") else ():
        if flow.inbound and not flow.movements and (table := connector.catalogue().table(flow.resource)) is not None:
            is_generated = any(column.generated and column.name in key_columns(flow) for column in table.columns)
            if is_generated != store.rows.get(_key(flow)):
                store.rows.put(_key(flow), is_generated)


def has_generated_key(store: State, flow: Flow) -> bool:
    return bool(store.rows.get(_key(flow)))


def guards_creations(store: State, reader: Flow) -> bool:
    """Whether a creation must leave alone a row that has its key.  The flow then reads that row sooner or later."""
    may_be_generated = store.rows.get(_key(reader), True)
    return reader.backfill and not (reader.where or reader.transform) and may_be_generated
