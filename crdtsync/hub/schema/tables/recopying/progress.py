"""What the hub has stored about the tables of a system that it is copying again."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.connectors.sql.switching import REPLACED, Reference
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import Flow, HubConfig, RowKey
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

RECOPIES = state.ROOT + "recopies/"  # + system/entity: a `Recopy`
EDITS_LEFT_OUT = "It has edits that the hub could not repeat in the new table."  # a loss that needs a person
ORPHANS = "It has rows whose parents have been deleted."


class Recopy(Struct):
    """It is stored as a dict.  Only the keeper of its system changes it."""

    system: str
    case: Case  # has the old table's entity, and names the table that would save its rows
    table: str  # the old one; empty if there is none for a new one to be beside
    key: list[str]
    row_key: RowKey | None
    is_two_way: bool
    is_exact: bool
    flows: list[str] = []  # the names of those that end, in this system and in its source
    taken_at: float = 0  # when the baseline of a two-way table was complete, or the `digest` of another
    digest: str = ""
    columns: dict[str, str] = {}  # of the old table, by the names in its model when `ready_for` was set
    local_id: str = ""  # the column whose values only this database has
    references: list[Reference] = []  # of a two-way table
    losses: list[str] = []  # a sentence for each reason to save the old table
    ready_for: str = ""  # the entity whose successor may begin: the first, or a successor whose model has changed again
    new_table: str = ""
    statement: str = ""  # see `Exchange`
    names: dict[str, str] = {}  # the new table's columns, by the old one's
    added: list[dict[str, Any]] = []  # a person's objects on the old table, if the exchange can be cut short
    added_keys: list[dict[str, Any]] = []  # a person's foreign and unique keys, as the old table had them at the start
    of_partitions: list[dict[str, Any]] = []  # a person's objects on the old partitions, which are renamed early
    has_triggers: bool = False  # they have kept the journal in the last attempt to switch
    is_switched: bool = False  # and the flow has the final name

    @property
    def baseline(self) -> str:
        return self._beside(f"crdtsync_baseline_{self.case.id}")

    @property
    def journal(self) -> str:
        return self._beside(f"crdtsync_journal_{self.case.id}")

    @property
    def parent_notes(self) -> str:
        return self._beside(f"crdtsync_parents_{self.case.id}")

    @property
    def index(self) -> str:
        return self._beside(f"crdtsync_lookup_{self.case.id}")

    @property
    def replaced(self) -> str:
        return self._beside(REPLACED + self.case.id)

    def _beside(self, name: str) -> str:
        schema, dot, _ = self.table.rpartition(".")
        return schema + dot + name

    def flow_in(self, config: HubConfig) -> Flow | None:
        """Return the flow of the entity, or of its latest successor."""
        entities = {self.case.entity, *(each.entity for each in config.additions if self.case.entity in each.replaces)}
        return next((flow for flow in config.flows_of(self.system) if flow.entity in entities and flow.outbound), None)

    def save(self, store: State) -> None:
        store.rows.put(f"{RECOPIES}{self.system}/{self.case.entity}", msgspec.to_builtins(self))
        store.node.sync()

    def delete(self, store: State) -> None:
        store.rows.delete(f"{RECOPIES}{self.system}/{self.case.entity}")


def load_recopies(store: State, system: str = "") -> list[Recopy]:
    """Return those of a system, or of all."""
    return [msgspec.convert(row, Recopy) for _, row in store.rows.items(RECOPIES + (system and f"{system}/"))]
