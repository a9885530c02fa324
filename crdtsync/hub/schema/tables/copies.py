"""What the parts that follow a drop, a conversion or another key share during one look of the keeper."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import cached_property

from crdtsync.hub.config.added import KnownTables
from crdtsync.hub.config.renames import can_follow_migrations
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.alterations import Alterations, alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, Column, ObjectId, TableDefinition
from crdtsync.hub.schema.tables.erasures import RetainedTables, row_key_of
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.questions import Case, Cases
from crdtsync.hub.schema.tables.refusals import Refusals
from crdtsync.hub.spec import Flow, HubConfig, RowKey
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.log_waits import has_read_until
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import own_notices

log = logging.getLogger("crdtsync.hub")

SUCCESSIONS = state.ROOT + "successions/"  # + system: the entities that are replaced once their copies are gone


def successions(store: State, system: str) -> list[str]:
    """Return the entities of a source for whose successors this node's copies have to be prepared."""
    begun = (each.entity for each in own_notices(store) if each.source == system)
    return [*store.rows.get(SUCCESSIONS + system, ()), *begun]


def is_own_table(config: HubConfig, store: State, flow: Flow) -> bool:
    """Whether the hub has created a flow's table in a database or a lake."""
    return bool(flow.table_like) and can_follow_migrations(config, flow.system) and Known.load(store, flow).is_ours


@dataclass
class Copies:
    """The tables of one system."""

    pipeline: Pipeline
    worker: Worker
    system: str
    catalogue: Catalogue
    cases: Cases
    retained: RetainedTables
    note_keys_at_risk: Callable[[], None]  # before a type is changed in MySQL
    refusals: Refusals = field(default_factory=Refusals)
    notes: list[str] = field(default_factory=list)
    waiting: set[str] = field(default_factory=set)  # the entities whose rows wait, since their tables have to follow
    changed: list[Flow] = field(default_factory=list)  # whose tables were altered
    converted: set[ObjectId] = field(default_factory=set)  # the columns that get another type, or will
    converted_at: dict[ObjectId, float] = field(default_factory=dict)  # those of them that have got it, with the time
    is_unfinished: bool = False  # another look may get further

    @cached_property
    def alterations(self) -> Alterations:
        return alterations_of(self.catalogue)

    def is_own(self, flow: Flow) -> bool:
        return is_own_table(self.pipeline.config, self.pipeline.state, flow)

    def own_columns(self, flow: Flow, table: TableDefinition) -> list[str]:
        """Return the columns that a person has added to a copy."""
        copied = set(map(flow.column_for, Known.load(self.pipeline.state, flow).copied))
        return [each.name for each in table.columns if each.name not in copied and not each.computed]

    def attempt(self, what: str) -> AbstractContextManager[None]:
        """A refusal is a warning, and is tried again.  `what` follows "The hub cannot"."""
        return self.refusals.attempt(f"The hub cannot {what} in {self.system}", "Remove the cause.")

    def rows(self, flow: Flow) -> Iterator[list[Event]]:
        """Read a table in pages."""
        for page in self.worker.connector.scan(flow, None):
            if self.worker.stopping:
                raise Unavailable("The hub is stopping.")
            yield page.events

    def has_read_own_log(self, flow: Flow, since: float) -> bool:
        """Return whether a column may go.  Its values in an earlier change would read as edits afterwards."""
        is_read = self.pipeline.routes[flow.name].two_way
        return not is_read or has_read_until(self.worker.context, self.system, since)

    def row_key(self, flow: Flow) -> RowKey | None:
        return row_key_of(self.pipeline.config, self.pipeline.state, flow)

    def prepare_saving(self, case: Case, table: str, key: RowKey | None) -> str:
        """Return the name for a table of saved data.  Erasures will reach it, and it will not follow as a new table."""
        name = case.saved_name(table)
        self.retained.add(name, case.entity, key)
        if self.system in self.pipeline.config.followed:
            KnownTables(self.pipeline.config, self.pipeline.state, self.system).add(name)
        return name

    def save_column(self, case: Case, flow: Flow, table: TableDefinition, column: str, *, drops: bool = False) -> None:
        """Copy a column with the rows' keys into a table of its own.  With `drops`, the table then loses it."""
        keys: Sequence[str] = sql.key_columns(flow) or [each.name for each in table.columns]
        name = self.prepare_saving(case, flow.resource, self.row_key(flow))
        columns = list(dict.fromkeys([*keys, column]))
        if drops and self.pipeline.routes[flow.name].two_way:  # an application may still be writing it
            self.alterations.move_column(flow.resource, column, columns, name)
        else:
            self.alterations.save_columns(flow.resource, columns, name)
            if drops:
                self.alterations.drop_column(flow.resource, column)
        log.warning("%s: saved the column %s of %s in the table %s", self.system, column, flow.resource, name)

    def note_altered(self, flow: Flow, field: str, types: tuple[Column, Column] | None = None) -> None:
        """A column was dropped, or converted between the `types`.  What is read from it next is no edit."""
        self.changed.append(flow)
        if self.pipeline.routes[flow.name].two_way and not (flow.map and types):
            tracker, now = self.worker.context.tracker(self.system), self.pipeline.clock.time()
            tracker.note_names(flow, lambda naming: naming.with_alteration(field, now, *(types or ())))
