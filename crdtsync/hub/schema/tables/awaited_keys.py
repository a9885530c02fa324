"""Adds the foreign keys of a large table that is no exact copy only after its first copy.

A database checks a key for all rows at once many times faster than for each row as it comes.  An exact copy gets its
keys late in any case; see `copier.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from crdtsync.hub.config.ids import has_local_ids
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.runtime.lifecycle.copies import has_had_first_copy
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.keys import key_id
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness, foreign_keys_for
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

ROWS_MIN = 10_000  # in the model.  A smaller table gains next to nothing, and so has its keys from the start


def as_created(
    config: HubConfig, store: State, flow: Flow, table: TableDefinition, models: Mapping[str, Connector]
) -> TableDefinition:
    """Return a new table without the keys that it is to get later, and note those.  `models` are by system.

    The keys of a cycle stay, since its rows rely on their deferral.  So do those of a table that has two on the same
    columns, since a key is noted by its columns.
    """
    awaited = [key_id(flow, key.columns) for key in table.foreign_keys]
    if not awaited or len(set(awaited)) < len(awaited) or any(key.deferrable for key in table.foreign_keys):
        return table
    if not _awaits_large_copy(config, store, flow, models[flow.table_like]):
        return table
    msgspec.structs.replace(Known.load(store, flow), awaited_keys=awaited).save(store, flow)
    store.node.sync()
    return replace(table, foreign_keys=())


def _awaits_large_copy(config: HubConfig, store: State, flow: Flow, model: Connector) -> bool:
    """Whether a one-way first copy will bring many rows, which may come in any order."""
    reader = config.model_of(flow)
    if reader is None or flow.inbound or flow.schema != "whole":
        return False
    if has_local_ids(config) or has_had_first_copy(store, flow):
        return False
    with suppress(NotImplementedError):
        return model.estimate(reader) >= ROWS_MIN
    return False


def add_awaited_keys(
    store: State, copies: Copies, child: Likeness, others: Sequence[Likeness], tables: Mapping[str, TableDefinition]
) -> None:
    """Add those whose tables have both had their first copy.  One that is refused is tried again at a later look."""
    flow, known = child.flow, Known.load(store, child.flow)
    if not (known.awaited_keys and has_had_first_copy(store, flow)):
        return
    awaited = set(known.awaited_keys)
    for key in foreign_keys_for(child, [each for each in others if has_had_first_copy(store, each.flow)], tables):
        if (id := key_id(flow, key.columns)) in awaited:
            failure = f"The table {flow.resource} in {flow.system} cannot get its foreign key to {key.table}"
            with copies.refusals.attempt(failure, f"Correct the rows in {flow.table_like}."):
                alterations_of(copies.catalogue).complete_foreign_key(flow.resource, key)
                awaited.remove(id)
    if len(awaited) < len(known.awaited_keys):
        copies.catalogue.forget()
        copies.changed.append(flow)
        msgspec.structs.replace(known, awaited_keys=sorted(awaited)).save(store, flow)
