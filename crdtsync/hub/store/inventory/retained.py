"""The tables in which the hub has left old data during a migration, and which no flow writes.

They are the copies of dropped tables, and the tables with `_saved_` in their names.  `hub forget` deletes a record's
rows in them, and so does a withdrawal of consent (see `schema/tables/erasures.py`).  `hub status` and `hub remove` name
them, and `hub discard` has them dropped.  Only a system's keeper changes its list.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec import Struct

from crdtsync.hub.spec import Outline, RowKey
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

RETAINED = state.ROOT + "inventory/retained/"  # + system: a list of `RetainedTable`
DISCARDED = state.ROOT + "discarded/"  # + system/table: a request to drop it, which is "" until it has been refused
WITHDRAWN = state.ROOT + "withdrawn/"  # + digest of a system and an entity/key: its old data has yet to go


class RetainedTable(Struct, frozen=True):
    """It is stored as a dict."""

    name: str
    entity: str
    key: RowKey | None  # None if the hub cannot find a record's rows
    erased_until: float | None = None  # the entity's `state.ERASED` when the table last had no forgotten record
    error: str = ""  # why it has one now
    owners: list[str] = []  # once its entity has ended, those whose consent counts; see `schema/tables/withdrawals.py`
    screened: list[str] = []  # the owners whose earlier withdrawals have been noted

    @property
    def deciding(self) -> list[str]:
        """The entities whose withdrawals it follows."""
        return [self.entity, *self.owners]

    def is_due(self, store: State) -> bool:
        """Whether it may have the rows of a forgotten record."""
        return bool(store.rows.get(state.ERASED + self.entity) != self.erased_until)


def load(store: State, system: str) -> list[RetainedTable]:
    return msgspec.convert(store.rows.get(RETAINED + system, []), list[RetainedTable])


def request_discard(store: State, system: str, name: str) -> None:
    store.rows.put(f"{DISCARDED}{system}/{name}", "")


def refuse_discard(store: State, system: str, name: str, reason: str) -> None:
    store.rows.put(f"{DISCARDED}{system}/{name}", reason)


def refusal_of_discard(store: State, system: str, name: str) -> str:
    return str(store.rows.get(f"{DISCARDED}{system}/{name}", ""))


def discarded(store: State, system: str) -> list[str]:
    """Return the names of the listed tables that the keeper has yet to drop."""
    names = [name for name, refusal in store.rows.items(f"{DISCARDED}{system}/") if not refusal]
    return [each.name for each in load(store, system) if each.name in names] if names else []


def withdrawn_prefix(system: str, entity: str) -> str:
    return f"{WITHDRAWN}{state.digest(system, entity)[:12]}/"


def note_withdrawn(store: State, system: str, entity: str, keys: Iterable[str]) -> None:
    """The system is losing these records for lack of consent.  `keys` is read only if it may have their old data."""
    if any(entity in each.deciding and each.key for each in load(store, system)):
        for key in keys:
            store.rows.put(withdrawn_prefix(system, entity) + key, True)


def save(store: State, system: str, tables: list[RetainedTable]) -> None:
    before, now = ({name for each in some for name in each.deciding} for some in (load(store, system), tables))
    for entity in before - now:
        store.rows.delete_all(list(store.bucket.keys(withdrawn_prefix(system, entity))))
    added_or_removed = {each.name for each in load(store, system)} ^ {each.name for each in tables}
    store.rows.delete_all([f"{DISCARDED}{system}/{name}" for name in sorted(added_or_removed)])
    if tables:
        store.rows.put(RETAINED + system, msgspec.to_builtins(tables))
    elif load(store, system):
        store.rows.delete(RETAINED + system)


def of_entity(store: State, entity: str) -> list[tuple[str, RetainedTable]]:
    """Return them with their systems."""
    return [(system, table) for system, table in load_all(store) if table.entity == entity]


def outlines(store: State) -> dict[str, Outline]:
    """Return those of the entities that have old data, and of all that they have referred to."""
    return {name: each for _, table in load_all(store) if table.key for name, each in table.key.outlines.items()}


def load_all(store: State) -> list[tuple[str, RetainedTable]]:
    systems = [key.removeprefix(RETAINED) for key in store.bucket.keys(RETAINED)]
    return [(system, table) for system in systems for table in load(store, system)]
