"""Decides which keys a large table gets only after its first copy, and adds them to one that is no exact copy.

A database checks a key for all rows at once much faster than for each row as it comes.  `copier.py` adds the keys of an
exact copy, whose foreign keys come late in any case.  A key that the rows break is a warning until they are corrected.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from crdtsync.hub.config.ids import has_local_ids
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.connectors.sql.ddl import is_in_a_key
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.runtime.lifecycle.copies import has_had_first_copy
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.keys import key_id
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness, foreign_keys_for
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

ROWS_MIN = 10_000  # in the model.  A smaller table gains next to nothing, and so has its keys from the start


def awaits_large_copy(config: HubConfig, store: State, flow: Flow, model: Connector) -> bool:
    """Whether a one-way first copy will bring many rows, which may come in any order."""
    reader = config.model_of(flow)
    if reader is None or flow.inbound or flow.schema != "whole":
        return False
    if has_local_ids(config) or has_had_first_copy(store, flow):
        return False
    with suppress(NotImplementedError):
        return model.estimate(reader) >= ROWS_MIN
    return False


def without_awaited_keys(
    config: HubConfig, store: State, large: Collection[Likeness], planned: Sequence[TableDefinition]
) -> list[TableDefinition]:
    """Return the new tables without the keys that the `large` ones are to get later, and note those."""
    referenced = {(key.table, frozenset(key.referenced)) for table in planned for key in table.foreign_keys}
    tables = {table.name: table for table in planned}
    for likeness in large:
        flow, table = likeness.flow, tables[likeness.flow.resource]
        foreign = _awaited_foreign_keys(flow, table)
        unique = [key for key in table.unique_keys if (table.name, frozenset(key)) not in referenced]
        unique = unique if may_await_unique_keys(config, likeness) else []
        known, ids = Known.load(store, flow), [key_id(flow, key) for key in unique]
        msgspec.structs.replace(known, awaited_keys=foreign, awaited_unique_keys=ids).save(store, flow)
        kept = tuple(key for key in table.unique_keys if key not in unique)
        foreign_keys = () if foreign else table.foreign_keys
        tables[table.name] = replace(_with_text_in_keys(table), unique_keys=kept, foreign_keys=foreign_keys)
    if large:
        store.node.sync()
    return list(tables.values())


def _with_text_in_keys(table: TableDefinition) -> TableDefinition:
    """Make the enums in the table's keys texts, as `create_tables` does only for the keys that it is given.

    A foreign key could not compare an enum with a column of another table.
    """
    columns = (replace(column, labels=()) if is_in_a_key(column, table) else column for column in table.columns)
    return replace(table, columns=tuple(columns))


def _awaited_foreign_keys(flow: Flow, table: TableDefinition) -> list[str]:
    """Return the ids of all the table's foreign keys, or of none.

    The keys of a cycle stay, since its rows rely on their deferral.  So do those of a table that has two on the same
    columns, since a key is noted by its columns.
    """
    ids = [key_id(flow, key.columns) for key in table.foreign_keys]
    return [] if len(set(ids)) < len(ids) or any(key.deferrable for key in table.foreign_keys) else ids


def may_await_unique_keys(config: HubConfig, likeness: Likeness) -> bool:
    """Whether the model's unique keys have checked all rows that will come, and the writes need none of the copy's."""
    if set(key_columns(likeness.model_flow)) != set(likeness.model.primary_key):
        return False
    readers = [flow for flow in config.flows_about(likeness.flow.entity) if flow.inbound]
    keeps_deleted_rows = not (likeness.flow.deletes and likeness.model_flow.deletes)
    return len(readers) == 1 and not (likeness.changes_values() or keeps_deleted_rows)


def add_awaited_keys(
    store: State, copies: Copies, child: Likeness, others: Sequence[Likeness], tables: Mapping[str, TableDefinition]
) -> bool:
    """Add those whose tables have had their first copy.  Returns False if one is refused; a later look tries again."""
    if not has_had_first_copy(store, child.flow):
        return True
    has_unique_keys = add_unique_keys(store, copies, child)
    return _add_foreign_keys(store, copies, child, others, tables) and has_unique_keys


def add_unique_keys(store: State, copies: Copies, likeness: Likeness) -> bool:
    """Add the awaited ones that the model still has.  Returns False if one is refused."""
    flow, known, refused = likeness.flow, Known.load(store, likeness.flow), []
    if not known.awaited_unique_keys:
        return True
    for key in likeness.table().unique_keys:
        if (id := key_id(flow, key)) in known.awaited_unique_keys:
            refused.append(id)
            failure = f"The table {flow.resource} in {flow.system} cannot get its unique key on {', '.join(key)}"
            advice = f"Find the rows whose values are equal in {flow.system}, and correct them in {flow.table_like}."
            with copies.refusals.attempt(failure, advice):
                copies.alterations.complete_unique_key(flow.resource, key)
                refused.pop()
    _note_progress(store, copies, flow, msgspec.structs.replace(known, awaited_unique_keys=refused))
    return not refused


def _add_foreign_keys(
    store: State, copies: Copies, child: Likeness, others: Sequence[Likeness], tables: Mapping[str, TableDefinition]
) -> bool:
    flow, known = child.flow, Known.load(store, child.flow)
    if not known.awaited_keys:
        return True
    filled = [each for each in others if has_had_first_copy(store, each.flow)]
    due = {key_id(flow, key.columns): key for key in foreign_keys_for(child, filled, tables)}
    awaited = list(known.awaited_keys)
    for id in (each for each in known.awaited_keys if each in due):
        failure = f"The table {flow.resource} in {flow.system} cannot get its foreign key to {due[id].table}"
        with copies.refusals.attempt(failure, f"Correct the rows in {flow.table_like}."):
            copies.alterations.complete_foreign_key(flow.resource, due[id])
            awaited.remove(id)
    _note_progress(store, copies, flow, msgspec.structs.replace(known, awaited_keys=awaited))
    return due.keys().isdisjoint(awaited)


def _note_progress(store: State, copies: Copies, flow: Flow, known: Known) -> None:
    if known != Known.load(store, flow):
        copies.catalogue.forget()
        copies.changed += [flow] * (flow not in copies.changed)
        known.save(store, flow)
