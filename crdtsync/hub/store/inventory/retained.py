"""The tables in which the hub has left old data during a migration, and which no flow writes.

They are the copies of dropped tables, and the tables with `_saved_` in their names.  `hub forget` deletes a record's
rows in them (see `schema/tables/erasures.py`), and `hub remove` names them.  Only a system's keeper changes its list.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct

from crdtsync.hub.spec import RowKey
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

RETAINED = state.ROOT + "inventory/retained/"  # + system: a list of `RetainedTable`


class RetainedTable(Struct, frozen=True):
    """It is stored as a dict."""

    name: str
    entity: str
    key: RowKey | None  # None if the hub cannot find a record's rows
    erased_until: float | None = None  # the entity's `state.ERASED` when the table last had no forgotten record
    error: str = ""  # why it has one now

    def is_due(self, store: State) -> bool:
        """Whether it may have the rows of a forgotten record."""
        return bool(store.rows.get(state.ERASED + self.entity) != self.erased_until)


def load(store: State, system: str) -> list[RetainedTable]:
    return msgspec.convert(store.rows.get(RETAINED + system, []), list[RetainedTable])


def save(store: State, system: str, tables: list[RetainedTable]) -> None:
    if tables:
        store.rows.put(RETAINED + system, msgspec.to_builtins(tables))
    elif load(store, system):
        store.rows.delete(RETAINED + system)


def of_entity(store: State, entity: str) -> list[tuple[str, RetainedTable]]:
    """Return them with their systems."""
    systems = [key.removeprefix(RETAINED) for key in store.bucket.keys(RETAINED)]
    return [(system, table) for system in systems for table in load(store, system) if table.entity == entity]
