"""Makes the connector that the hub's tasks use: that of the system, wrapped if it has local ids."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from crdtsync.errors import InvalidValue
from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.config.ids import field_of, id_columns
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sequences import WritesBesideSequences
from crdtsync.hub.kit.terms import current_term
from crdtsync.hub.records.stored import renamed_to
from crdtsync.hub.recovery.lost_time import doubt_notes
from crdtsync.hub.rules.adapting.adapter import adapted
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.rules.identity import known
from crdtsync.hub.rules.ids import apis
from crdtsync.hub.rules.ids.ranges.claims import own_ids
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State


def connect(
    config: HubConfig, system: str, store: State, has_record: Callable[[Flow, str], bool] | None = None
) -> Connector:
    """A new instance of a system's connector, which reads and writes records under the hub's keys."""
    connector = connector_with_state(config, system, store)
    connector.term = current_term.get()
    connector.hub_id = lambda: found.hub if (found := known.load(store, system)) else ""
    connector.existing_records = partial(apis.records_after_first_copies, config, store)
    doubt_notes(connector, store)
    extension_of(config).equip(config, store, connector)
    if has_record is not None:
        connector.has_record = has_record
    if isinstance(connector, WritesBesideSequences):
        connector.own_ids = partial(own_ids, config, store)
        if has_record is not None:
            connector.set_column = partial(_set_column, config, store, has_record)
    renames = partial(renamed_to, store)
    if not id_columns(config, system):
        return adapted(connector, connector, renames)
    from crdtsync.hub.rules.ids.translator import Translator  # only a hub with local ids loads its modules

    return adapted(Translator(config, store, connector, matches_rows=has_record is not None), connector, renames)


def _set_column(
    config: HubConfig,
    store: State,
    has_record: Callable[[Flow, str], bool],
    flow: Flow,
    key: str,
    column: str,
    value: Any,
) -> bool:
    """As a service's edit.  In the answer to a write, the value would pass for the system's form of null."""
    field = field_of(flow, column)
    if (
        not (field and config.two_way(flow) and has_record(flow, key))
        or config.whole.entities[flow.entity].is_partitioned
    ):
        return False
    try:
        store.bucket.map(f"{flow.entity}:{key}")[field] = value
    except InvalidValue:  # the entity's rules refuse it
        return False
    return True
