"""Applies the rules of `hub init` to what a source has gained since: new tables, references and decimal columns.

It only reads.  A table waits, with a reason, while the hub could not read it or a target is not ready for it.
"""

from __future__ import annotations

import dataclasses
import logging
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property

from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.config.added import KnownTables, stored_additions, with_these
from crdtsync.hub.config.additions import wildcard_flows
from crdtsync.hub.config.flow_groups import DEFAULT_SCHEMA, matches
from crdtsync.hub.config.ids import is_database, is_local
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import connector_class, sql
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.migrations.helper_tables import is_helper
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.schema.new_tables.placing import IsQuiet, Placer, dependents, flow_keys, with_target
from crdtsync.hub.schema.setup import entities, interleaving, references, text
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import NAME_LENGTH_MAX, Names
from crdtsync.hub.schema.setup.targets import Target
from crdtsync.hub.spec import Addition, Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions

log = logging.getLogger("crdtsync.hub")

WARNINGS_MAX = 50
LEAVING_OUT = "To leave it out, list it in `known_tables`."

Tables = Mapping[str, TableDefinition]  # by name


@dataclass
class Proposal:
    additions: list[Addition]  # all of the system, the earlier ones too
    warnings: list[str]  # about what does not follow


@dataclass
class Replaced:
    """The entities that get successors; see `endings.py`."""

    entities: dict[str, str]  # by their tables
    copies: set[tuple[str, str]]  # (system, table)


class LaterTables:
    """For one look at a system with `new_tables`.  `config` has the additions of `store`, if there is one."""

    def __init__(
        self,
        config: HubConfig,
        store: State | None,
        system: str,
        connect: Callable[[str], Connector],
        tables: Tables,
        replaced: Replaced | None = None,
    ) -> None:
        self._replaced = replaced or Replaced({}, set())
        self._config, self._store, self._system, self._connect, self._tables = config, store, system, connect, tables
        self._earlier = {each.entity: each for each in (store and stored_additions(store, system)) or ()}
        self._group = config.followed[system]
        self.known = KnownTables(config, store, system)
        assert config.written is not None
        self._wildcards = wildcard_flows(tomllib.loads(config.written.text))
        self._of_databases = [flow for flow in self._wildcards if is_database(config, flow["system"])]
        self._is_two_way = any(flow["direction"] != "out" and flow["system"] != system for flow in self._of_databases)
        self._is_two_way |= config.hub.sites and any(flow["direction"] == "both" for flow in self._of_databases)

    @cached_property
    def _catalogue(self) -> Catalogue:
        return self._connect(self._system).catalogue()

    @cached_property
    def flows(self) -> dict[str, Flow]:
        """Those of the system, by their tables."""
        flows = (
            each for each in self._config.flows_of(self._system) if each.entity not in self._replaced.entities.values()
        )
        return {self._table_name(flow): flow for flow in flows}

    def _reaches(self, system: str) -> bool:
        return reaches(self._config, system, self._store)

    def _describe(self, system: str) -> Description:
        return Description(self._config, self._store, system, self._connect(system) if self._reaches(system) else None)

    def _table_name(self, flow: Flow) -> str:
        """A file may spell it in another way, such as with its schema."""
        found = self._tables.get(flow.resource) or self._catalogue.table(flow.resource)
        return found.name if found else flow.resource

    def covers(self, table: TableDefinition) -> bool:
        patterns = self._group.new_tables
        return any(matches(table, pattern) for pattern in ([DEFAULT_SCHEMA] if patterns is True else patterns or ()))

    def new_tables(self) -> list[TableDefinition]:
        """Views are no tables: they come with the schema."""
        return [
            table
            for name, table in self._tables.items()
            if name not in self.flows and name not in self.known and self.covers(table)
            if "view" not in table.unsupported and not is_helper(name, [*self._tables, *self.flows])
        ]

    def propose(
        self,
        new: Sequence[TableDefinition],
        held: Mapping[str, str],
        new_columns: Set[tuple[str, str]] = frozenset(),
        is_quiet: IsQuiet = lambda *_: True,
    ) -> Proposal:
        """`held` has the reasons of further new tables that wait, and `new_columns` (table, column) of the others.

        Raises Unavailable if the source cannot be read.
        """
        unfit = {
            table.name: f"{reason[0].upper()}{reason[1:]}." for table in new if (reason := entities.obstacle(table))
        }
        usable, waiting = [self._catalogue.fitted(table) for table in new if table.name not in unfit], dict(held)
        placer = Placer(self._config, self._store, self._system, self._describe, is_quiet, self._replaced.copies)
        while True:
            waiting |= dependents(usable, waiting)
            usable = [table for table in usable if table.name not in waiting]
            old, subjects = self._subjects(usable)
            targets, reasons = placer.place(subjects, self._wildcards)
            added = [self._addition(subject, targets) for subject in subjects]
            if not (reasons := reasons or self._mistakes([], added) or self._unreadable(added)):
                break
            waiting |= reasons
        if self._store is not None and self._is_two_way:
            self._declare_references(old, subjects, new_columns)
            if subjects:
                self._compare_rows(old, subjects, targets)
            references.keep_needed([*old, *subjects])
            added = [self._addition(subject, targets) for subject in subjects]
        for each in added:
            each.awaited = [system for system, tables in placer.late.items() if each.table in tables]
        completions = list(self._completions(old)) if self._group.new_tables else []
        unlisted = self._mistakes(added, completions)
        changed = [*(each for each in completions if each.table not in unlisted), *added]
        warnings = [
            f"The new table {name} of {self._system} is not copied. {reason} {LEAVING_OUT}"
            for name, reason in (unfit | waiting).items()
        ]
        warnings += [f"The hub cannot follow the new columns of {name}. {reason}" for name, reason in unlisted.items()]
        additions = self._earlier | {each.entity: each for each in changed}
        warnings += [] if self._replaced.entities else list(self._place_awaited(additions, placer))
        return Proposal(list(additions.values()), warnings[:WARNINGS_MAX])

    def _place_awaited(self, additions: dict[str, Addition], placer: Placer) -> Iterator[str]:
        """Give the earlier additions to the targets that have become ready for them, and warn of the others."""
        awaited = {system for each in additions.values() for system in each.awaited}
        old = [each for each in self._subjects([])[0] if each.name in additions] if awaited else []
        for wildcard in (each for each in self._wildcards if each["system"] in awaited):
            system = wildcard["system"]
            targets, reasons = placer.place(
                [each for each in old if system in additions[each.name].awaited], [wildcard]
            )
            for placement in targets[0].placements if targets and not reasons else ():
                additions[placement.subject.name] = with_target(additions[placement.subject.name], system, placement)
            for table, reason in (reasons or placer.late.get(system, {})).items():
                yield f"The new table {table} of {self._system} is not copied to {system} yet. {reason}"

    # -- entities

    def _subjects(self, new: Sequence[TableDefinition]) -> tuple[list[Subject], list[Subject]]:
        """Those of the tables that have entities, which keep their names and ids, and those of the new ones."""
        config = self._config
        old = [self._tables[name] for name in self.flows if name in self._tables]
        old = [table for table in old if not entities.obstacle(table)]
        ids = interleaving.usual_ids(config, (flow["system"] for flow in self._of_databases))
        subjects = entities.subjects([*old, *new], two_way=self._is_two_way, ids=ids)
        taken = (*config.entities, *config.without_additions.entities, *self._earlier, *self._former_entities())
        names = Names(NAME_LENGTH_MAX, taken)
        for subject in subjects:
            if flow := self.flows.get(subject.table.name):
                subject.name, subject.ids = flow.entity, config.entities[flow.entity].ids
                subject.key = tuple(sql.key_columns(flow))
            elif subject.table.name not in self._replaced.entities and (earlier := self._returning(subject)):
                subject.name, subject.ids = earlier.entity, earlier.keys.get("ids", "shared")
            else:
                subject.name = names.take(subject.name)
        entities.link(subjects)
        return subjects[: len(old)], subjects[len(old) :]

    def _former_entities(self) -> list[str]:
        """Their records are still in the store."""
        return [key.removeprefix(state.LINKS) for key in self._store.bucket.keys(state.LINKS)] if self._store else []

    def _returning(self, subject: Subject) -> Addition | None:
        """A table that was dropped under release 0.4 keeps its entity, so that the targets' rows count as known."""
        key = text.entity_keys(subject)["key"]
        same = (
            each for each in self._earlier.values() if (each.table, each.keys.get("key")) == (subject.table.name, key)
        )
        fitting = (each for each in same if each.keys.get("ids") != "local" or subject.is_numbered)
        return next((each for each in fitting if each.entity not in self._config.entities), None)

    def _addition(self, subject: Subject, targets: list[Target]) -> Addition:
        addition = Addition(self._system, subject.table.name, subject.name, text.entity_keys(subject), is_entity=True)
        if former := self._replaced.entities.get(subject.table.name):
            addition.replaces = [*(self._earlier[former].replaces if former in self._earlier else ()), former]
        parents = [name for name in subject.foreign_keys.values() if is_local(self._config, name)]
        for target in targets:
            system = target.address.name
            placement = next((each for each in target.placements if each.subject is subject), None)
            # A local id cannot be translated for a database that lacks its table.
            if placement is None or not all(self._has_flow(system, parent) for parent in parents):
                addition.without.append(system)
            elif own := flow_keys(placement):
                addition.flows[system] = own
        for wildcard in self._wildcards if subject.is_one_way else ():
            if wildcard["direction"] == "both":
                direction = "in" if wildcard["system"] == self._system else "out"
                addition.flows.setdefault(wildcard["system"], {})["direction"] = direction
        return addition

    def _has_flow(self, system: str, entity: str) -> bool:
        return any(flow.system == system for flow in self._config.flows_about(entity))

    def _declare_references(self, old: list[Subject], new: list[Subject], columns: Set[tuple[str, str]]) -> None:
        """Those without a foreign key.  Finding one reads its table, so the columns from before are left alone."""
        among = {*columns, *((each.table.name, column.name) for each in new for column in each.table.columns)}
        if among and isinstance(source := self._connect(self._system), NumbersRows):
            references.declare([*old, *new], list(self._tables.values()), source.numbering(), among)

    def _compare_rows(self, old: list[Subject], new: list[Subject], targets: list[Target]) -> None:
        """Choose the ids of the tables that a target has already.  A table that returns keeps those that it had."""
        from crdtsync.hub.schema.setup.existing_rows import choose_ids  # it loads `plan`, which loads this module

        def load() -> HubConfig:
            return with_these(self._config, [self._addition(subject, targets) for subject in new])

        unseen = [
            dataclasses.replace(
                target, placements=[each for each in target.placements if each.subject.name not in self._earlier]
            )
            for target in targets
        ]
        for note in choose_ids(self._system, [*old, *new], unseen, load, self._reaches):
            log.info("%s", note)
        for subject in new:
            subject.ask_above = subject.ask_above or 0  # nobody has agreed that the source wins under every key

    def _completions(self, subjects: list[Subject]) -> Iterator[Addition]:
        """Yield the additions for the entities that lack a reference to local ids, or the type of a column.

        An entity that awaits a new copy stays as it is, since it still reads the copies' old tables.
        """
        local = {name for name, each in self._config.entities.items() if each.ids == "local"}
        held = load_holds(self._store, self._system).held if self._store else {}
        ending = {name for name, hold in held.items() if hold.condition == conditions.NEW_COPY.name}
        for subject in (each for each in subjects if each.name not in ending):
            flow, entity = self.flows[subject.table.name], self._config.entities[subject.name]
            if not (flow.inbound and flow.all_columns) or flow.transform or entity.is_partitioned:
                continue
            earlier = self._earlier.get(subject.name) or Addition(self._system, subject.table.name, subject.name, {})
            keys, wanted = earlier.keys, text.entity_keys(subject)
            for key in ("fields", "foreign_keys"):
                wanted[key] = {flow.first_name(column): value for column, value in wanted.get(key, {}).items()}
            listed = {*entity.foreign_keys, *entity.loose_keys} - keys.get("foreign_keys", {}).keys()
            parents = {
                column: parent
                for column, parent in wanted.get("foreign_keys", {}).items()
                if column not in listed
                and (
                    flow.column_for(column) in subject.loose_keys
                    or parent in local
                    or parent not in self._config.entities
                )
            }
            fields = {
                name: spec
                for name, spec in keys.get("fields", {}).items()
                if not subject.table.column(flow.column_for(name))
            }
            typed = {name for name, spec in entity.fields.items() if spec.type} - keys.get("fields", {}).keys()
            fields |= {name: spec for name, spec in wanted.get("fields", {}).items() if name not in typed}
            changed = keys | {"foreign_keys": keys.get("foreign_keys", {}) | parents, "fields": fields}
            if (changed := {key: value for key, value in changed.items() if value}) != keys:
                yield replace(earlier, keys=changed)

    # -- what a start would refuse

    def _mistakes(self, accepted: list[Addition], further: list[Addition]) -> dict[str, str]:
        """By table, why the file would not be valid with one of the further additions."""
        if not further:
            return {}
        try:
            with_these(self._config, [*accepted, *further])
        except ConfigError as error:
            if len(further) == 1:
                return {further[0].table: error.message.splitlines()[0]}
            first, second = further[: len(further) // 2], further[len(further) // 2 :]
            found = self._mistakes(accepted, first)
            return found | self._mistakes([*accepted, *(each for each in first if each.table not in found)], second)
        return {}

    def _unreadable(self, added: list[Addition]) -> dict[str, str]:
        """By table, the error that `hub check` finds in the source, as when another role owns the table."""
        if not added:
            return {}
        flows = with_these(self._config, added).flows_of(self._system)
        flows = [flow for flow in flows if flow.entity not in self._config.entities]
        if not self._error(flows):
            return {}
        errors = {each.table: self._error([flow for flow in flows if flow.entity == each.entity]) for each in added}
        return {table: error for table, error in errors.items() if error}

    def _error(self, flows: list[Flow]) -> str:
        spec = self._config.systems[self._system]
        with closing(connector_class(spec.type)(spec, flows, self._config.folder)) as connector:
            return " ".join(dict.fromkeys(problem.message for problem in connector.check() if not problem.warning))
