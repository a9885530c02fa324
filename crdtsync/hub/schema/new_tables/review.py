"""Decides what the present tables of a source add to the hub file, and stores that.

- A table that was left out stays out under a new name.  One that may be a renamed one waits for the answer.
- `endings` has the tables that are dropped, return, or get another key.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import NamedTuple

from crdtsync.hub.config import added
from crdtsync.hub.config.renames import is_beside
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.migrations.holds import Holds, load_holds
from crdtsync.hub.rules.migrations.models import load_models
from crdtsync.hub.rules.presence import is_down
from crdtsync.hub.schema.new_tables.endings import QUIET_SECONDS, Endings
from crdtsync.hub.schema.new_tables.forgotten import ForgottenRows
from crdtsync.hub.schema.new_tables.placing import IsQuiet
from crdtsync.hub.schema.new_tables.proposal import LaterTables, Proposal, Replaced, Tables
from crdtsync.hub.spec import Addition, HubConfig
from crdtsync.hub.store.inventory.leftovers import note_dropped
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import Notice

log = logging.getLogger("crdtsync.hub")


class Outcome(NamedTuple):
    warnings: list[str]
    has_changed: bool  # the additions
    is_open: bool  # more may become possible without another change of the tables


class Review:
    """Serves one look at the `tables` of a source.  Making the first one notes which tables are not new.  Close it."""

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
        endings = Endings(self._config, self._store, self._system, self._tables, later.flows, holds, age)
        new = [table for table in new if table.name not in endings.returned]
        renamed = {table.name: why for table in new if (why := self._renaming(formers.get(table.name, "")))}
        held = self._while_paused(new) | self._children_of_old_tables(new, holds) | renamed
        held |= dict.fromkeys(endings.returned, "It has been dropped before, and follows once its copies are ready.")
        proposal, is_succession = self._successors(endings)
        additions = list(map(endings.with_old_tables, proposal.additions))
        if not is_succession:
            refusals = proposal.warnings
            proposal = later.propose([table for table in new if table.name not in held], held, new_columns, is_quiet)
            additions = endings.applied_to(proposal.additions)
            proposal.warnings += [*refusals, *endings.warnings]
        if additions != before:
            self._replace({each.entity: each for each in before}, additions, endings.notices(additions))
        warnings = [self._config.redact(text) for text in proposal.warnings]
        return Outcome(warnings, additions != before, bool(endings.is_open or warnings or doubtful))

    def _successors(self, endings: Endings) -> tuple[Proposal, bool]:
        """Return the additions with the successors that can begin now, and whether there are any."""
        forgotten = ForgottenRows(self._config, self._store, self._connect)
        proposal, possible = self._propose_successors(endings, endings.wanting_successors(forgotten))
        gone = endings.announce(sorted(possible.values()))
        ready = {name: entity for name, entity in possible.items() if entity in gone}
        if ready and ready != possible:  # a table whose copies are not ready holds up no other
            proposal, ready = self._propose_successors(endings, ready)
        return proposal, bool(ready)

    def _propose_successors(self, endings: Endings, wanting: dict[str, str]) -> tuple[Proposal, dict[str, str]]:
        """`wanting` has entities by their tables.  Also returns those of them that can have a successor."""
        proposal = Proposal([], [])
        while wanting:
            replaced = Replaced(wanting, endings.copies_of(list(wanting.values())))
            later = LaterTables(self._config, self._store, self._system, self._connect, self._tables, replaced)
            found = later.propose([self._tables[name] for name in wanting], {})
            proposal = Proposal(found.additions, [*proposal.warnings, *found.warnings])
            possible = {name for each in found.additions for name in each.replaces}
            if possible.issuperset(wanting.values()):
                break
            wanting = {name: entity for name, entity in wanting.items() if entity in possible}
        return proposal, wanting

    def _is_added(self, table: str) -> bool:
        return self._later.flows[table].entity not in self._config.without_additions.entities

    def _renaming(self, former: str) -> str:
        """Return why a table that has had this name does not follow, or an empty string."""
        is_covered = self._later.covers(TableDefinition(former, (), schema=former.rpartition(".")[0]))
        if former and (former in self._later.known or not is_covered):
            return f"It seems to be {former} under a new name, which is left out. To copy it, give it an entity."
        return ""

    def _children_of_old_tables(self, new: list[TableDefinition], holds: Holds) -> dict[str, str]:
        """A table that came before the new copy of its parent would not get its foreign key."""
        filling = filter(is_beside, self._config.flows)
        entities = {
            *holds.held,
            *(each.entity for each in filling if not is_down(self._config, self._store, each.system)),
        }
        parents = {name for name, flow in self._later.flows.items() if flow.entity in entities}
        pairs = ((table.name, key.table) for table in new for key in table.foreign_keys if key.table in parents)
        return {
            child: f"It follows once the copies of {parent} have followed their migration." for child, parent in pairs
        }

    def _while_paused(self, new: list[TableDefinition]) -> dict[str, str]:
        """A new flow would not be paused like the others of its system."""
        for system in self._config.systems if new else ():
            flows = self._config.flows_of(system)
            if flows and all(self._store.is_paused(flow.name) for flow in flows):
                return {table.name: f"It follows once {system} is resumed." for table in new}
        return {}

    def _replace(self, before: dict[str, Addition], additions: list[Addition], notices: list[Notice]) -> None:
        old = [(before[each.entity], each) for each in additions if each.entity in before]
        returning = {now.entity for was, now in old if (was.ending and not now.ending) or now.is_entity > was.is_entity}
        ended = {name for each in additions for name in (*each.replaces, *[each.entity] * bool(each.ending))}
        flows = added.with_these(self._config, additions).flows_of(self._system) if returning else []
        # After a gap of this kind, only a person can have the missing rows deleted elsewhere.
        with self._store.bucket.batch():
            added.store_additions(self._store, self._system, additions)
            for notice in notices:
                notice.save(self._store)
            for name in ended | returning:
                note_dropped(self._store, name, is_dropped=name in ended)
            for flow in flows:
                if flow.entity in returning and flow.inbound and flow.verify:
                    reason = f"The table {flow.resource} was dropped from {self._system}, and has been created again."
                    note_gap(self._store, flow.name, "restored", reason)
        self._store.node.sync()
        for addition in additions:
            self._log(before.get(addition.entity), addition)

    def _log(self, old: Addition | None, new: Addition) -> None:
        was_entity = old is not None and old.is_entity
        has_ended = old is not None and old.ending is not None
        if new.ending and not has_ended:
            log.warning("%s: the table %s is gone, so the entity %s ends", self._system, new.ending.table, new.entity)
        elif (new.is_entity and not was_entity) or (has_ended and not new.ending):
            log.info("%s: following the new table %s as the entity %s", self._system, new.table, new.entity)
        elif new != old:
            log.info("%s: following the new columns of %s", self._system, new.table)
