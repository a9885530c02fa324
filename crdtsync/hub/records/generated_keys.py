"""Which tables generate their keys.  Two rows that get the same number by chance are not one record."""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.catalogue import tables_named
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


def _key(flow: Flow) -> str:
    return state.GENERATED + state.digest(flow.entity, flow.link)


def note_generated_keys(store: State, connector: Connector) -> None:
    """Ask a database about the tables that the hub reads.  Call it before their events are applied."""
    if not connector.can("catalogue"):
        return
    flows = [flow for flow in connector.flows if flow.inbound and not flow.movements]
    tables = tables_named(connector.catalogue(), (flow.resource for flow in flows))
    for flow in flows:
        if (table := tables[flow.resource]) is not None:
            is_generated = any(column.generated and column.name in key_columns(flow) for column in table.columns)
            if is_generated != store.rows.get(_key(flow)):
                store.rows.put(_key(flow), is_generated)


def has_generated_key(store: State, flow: Flow) -> bool:
    return bool(store.rows.get(_key(flow)))


def keeps_keys_apart(store: State, route: Route) -> bool:
    """Return whether new rows of different systems get different keys.

    `hub init` gives ranges or interleaving to all tables, but those do nothing for a key that the application chooses.
    """
    ids = route.mapper.fields.entity.ids
    return ids == "local" or (ids != "shared" and has_generated_key(store, route.flow))


def guards_creations(store: State, reader: Flow) -> bool:
    """Return whether a creation must leave alone a row that has its key.

    That row may be another record, or one that the hub has never read and that the gate has to save first.
    """
    return not reads_all_rows(reader) or bool(store.rows.get(_key(reader), True))


def reads_all_rows(reader: Flow) -> bool:
    return reader.backfill and not (reader.where or reader.transform)


def keys_can_clash(store: State, route: Route) -> bool:
    """Return whether a system's new row may be something else than another system's with the same key."""
    is_declared = route.mapper.fields.entity.key_clash == "conflict" and route.two_way
    return is_declared or has_generated_key(store, route.flow)
