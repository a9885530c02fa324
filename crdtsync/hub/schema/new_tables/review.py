"""Decides what the present tables of a source add to the hub file, and stores that.

- A table that was left out stays out under a new name.  One that may be a renamed one waits for the answer.
- The entity of a followed table that was dropped stops.  Its records and the targets' tables stay.  If the table
  returns, a person decides about the rows that it lacks.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config import added
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.safety.identity.checks import known_connector
from crdtsync.hub.schema.migrations.holds import load_holds
from crdtsync.hub.schema.migrations.models import load_models
from crdtsync.hub.schema.new_tables.placing import IsQuiet
from crdtsync.hub.schema.new_tables.proposal import LaterTables, Tables
from crdtsync.hub.spec import Addition, HubConfig
from crdtsync.hub.store.inventory.leftovers import note_dropped
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

QUIET_SECONDS = 3.0  # for which a new table must not change
VANISHED_SECONDS = 10.0  # for which a followed table may be missing


class Outcome(NamedTuple):
    warnings: list[str]
    has_changed: bool  # the additions
    is_open: bool  # more may become possible without another change of the tables


class Review:
    """For one look at the `tables` of a source.  Making the first one notes which tables are not new.  Close it."""

    def __init__(self, config: HubConfig, store: State, system: str, tables: Tables) -> None:
        self._config, self._store, self._system, self._tables = config, store, system, tables
        self._connectors: dict[str, Connector] = {}
        self._closing = ExitStack()
        self._later = LaterTables(config, store, self._system, self._connect, tables)
        if added.stored_additions(store, self._system) is None:
            for name in tables if config.followed[self._system].known_tables is None else ():
                self._later.known.add(name)  # it may have been left out on purpose
            added.store_additions(store, self._system, [])

    def close(self) -> None:
        self._closing.close()

    def _connect(self, system: str) -> Connector:
        if system not in self._connectors:
            connector = known_connector(self._config, system, self._store)
            self._connectors[system] = self._closing.enter_context(closing(connector))
        return self._connectors[system]

    def run(self, age: Callable[[str], float], is_quiet: IsQuiet = lambda *_: True) -> Outcome:
        """`age` gives the seconds for which a table has been as it is, or missing.  Raises Unavailable."""
        later, before = self._later, added.stored_additions(self._store, self._system) or []
        for name in later.flows:
            if not self._is_added(name):
                later.known.add(name)  # as `note_written_tables` does, but in the database's spelling
        models, holds = load_models(self._store, self._system), load_holds(self._store, self._system)
        formers = {name: model.former_name for name, model in models.items()}
        new_columns = {(name, column) for name, model in models.items() for column in model.new_columns}
        doubtful = {each.name for each in holds.questions if not each.column}
        new = [table for table in later.new_tables() if age(table.name) >= QUIET_SECONDS and table.name not in doubtful]
        renamed = {table.name: why for table in new if (why := self._renaming(formers.get(table.name, "")))}
        held = self._while_paused(new) | renamed
        proposal = later.propose([table for table in new if table.name not in held], held, new_columns, is_quiet)
        present = {*self._tables, *(hold.table for hold in holds.held.values())}
        missing = [name for name in later.flows if name not in present and self._is_added(name)]
        dropped = {later.flows[name].entity for name in missing if age(name) >= VANISHED_SECONDS}
        additions = [replace(each, is_entity=False) if each.entity in dropped else each for each in proposal.additions]
        if additions != before:
            self._replace({each.entity: each for each in before}, additions)
        warnings = [self._config.redact(text) for text in proposal.warnings]
        return Outcome(warnings, additions != before, bool(missing or warnings or doubtful))

    def _is_added(self, table: str) -> bool:
        return self._later.flows[table].entity not in self._config.without_additions.entities

    def _renaming(self, former: str) -> str:
        """Why a table that has had this name does not follow, or an empty string."""
        is_covered = self._later.covers(TableDefinition(former, (), schema=former.rpartition(".")[0]))
        if former and (former in self._later.known or not is_covered):
            return f"It seems to be {former} under a new name, which is left out. To copy it, give it an entity."
        return ""

    def _while_paused(self, new: list[TableDefinition]) -> dict[str, str]:
        """A new flow would not be paused like the others of its system."""
        for system in self._config.systems if new else ():
            flows = self._config.flows_of(system)
            if flows and all(self._store.is_paused(flow.name) for flow in flows):
                return {table.name: f"It follows once {system} is resumed." for table in new}
        return {}

    def _replace(self, before: dict[str, Addition], additions: list[Addition]) -> None:
        returning = {
            each.entity for each in additions if each.is_entity and not before.get(each.entity, each).is_entity
        }
        flows = added.with_these(self._config, additions).flows_of(self._system) if returning else []
        # After a gap of this kind, only a person can have the missing rows deleted elsewhere.
        with self._store.bucket.batch():
            added.store_additions(self._store, self._system, additions)
            for each in additions:
                if each.is_entity != before.get(each.entity, each).is_entity:
                    note_dropped(self._store, each.entity, is_dropped=not each.is_entity)
            for flow in flows:
                if flow.entity in returning and flow.inbound and flow.verify:
                    reason = f"The table {flow.resource} was dropped from {self._system}, and has been created again."
                    verifications.note_gap(self._store, flow.name, "restored", reason)
        self._store.node.sync()
        for addition in additions:
            self._log(before.get(addition.entity), addition)

    def _log(self, old: Addition | None, new: Addition) -> None:
        was_entity = old is not None and old.is_entity
        if new.is_entity and not was_entity:
            log.info("%s: following the new table %s as the entity %s", self._system, new.table, new.entity)
        elif was_entity and not new.is_entity:
            log.warning("%s: the table %s is gone. Its copies stay until you drop them.", self._system, new.table)
        elif new != old:
            log.info("%s: following the new columns of %s", self._system, new.table)
