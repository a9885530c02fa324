"""Reads the present models of a system's tables from its catalogue."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.alterations import is_rule
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition, one_look
from crdtsync.hub.rules.migrations.models import TableModel
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state

ATTEMPTS = 5  # to read the tables between two migrations


class Present(NamedTuple):
    models: dict[str, TableModel]  # by name, without their history
    flows: dict[str, list[Flow]]  # that read, by the name that their table has or had
    mark: Any


def _is_same(earlier: TableDefinition, later: TableDefinition) -> bool:
    """A new foreign key changes no identity, and the hub adds one after another at the end of a first copy."""
    kept = tuple(key for key in later.foreign_keys if key in earlier.foreign_keys)
    return replace(later, foreign_keys=kept) == earlier


class Reading:
    """For one look.  `before` are the stored models."""

    def __init__(self, config: HubConfig, system: str, catalogue: Catalogue, before: Mapping[str, TableModel]) -> None:
        self._catalogue, self._before = catalogue, before
        self._flows = [flow for flow in config.flows_of(system) if flow.inbound]
        self._is_followed = system in config.followed
        self._has_whole_copy = any(flow.table_like == system and flow.schema == "whole" for flow in config.flows)
        self._names: dict[str, str] = {}  # of the flows' tables, by resource
        self._unreadable: set[str] = set()  # names.  Such a table holds up no other, and counts as unchanged

    def models(self, mark: Any) -> Present:
        """The identities belong to the tables only if those are the same afterwards.  Raises Unavailable."""
        known = {name: model.identity for name, model in self._before.items() if model.identity}
        stored = {name: (model.table, model.identity) for name, model in self._before.items()}
        tables = self._tables()
        for _ in range(ATTEMPTS):
            identities, rules = self._catalogue.identities(tables, known, mark), self._rules()
            found = {name: (table, identities.tables.get(name)) for name, table in tables.items()}
            is_unchanged = all(stored.get(name) == pair for name, pair in found.items())
            earlier, tables = tables, tables if is_unchanged else self._tables()
            if tables.keys() == earlier.keys() and all(_is_same(earlier[name], tables[name]) for name in tables):
                models = {name: model for name, model in self._before.items() if name in self._unreadable}
                for name, table in tables.items():
                    models[name] = TableModel(table, identities.tables.get(name), rules.get(name, []))
                return Present(models, grouped(self._flows, lambda flow: self._names[flow.resource]), identities.mark)
        raise Unavailable("The tables change whenever the hub reads them. It goes on once the migration has ended.")

    def _tables(self) -> dict[str, TableDefinition]:
        """Tables without flows matter only with `new_tables`, or if one of them may be a flow's under a new name."""
        self._unreadable, failure = set(), None
        tables = self._all_tables() if self._is_followed else {}
        with one_look(self._catalogue):
            for resource in dict.fromkeys(flow.resource for flow in self._flows):
                try:
                    table = tables.get(resource) or self._catalogue.table(resource)
                    self._names[resource] = table.name if table else self._spelled_before(resource)
                    self._unreadable.discard(self._names[resource])
                    tables |= {table.name: table} if table else {}
                except Unavailable as error:
                    self._names[resource], failure = self._spelled_before(resource), error
                    self._unreadable.add(self._names[resource])
            if not self._is_followed:
                tables |= self._left_by_flows() | self._possible_successors(tables)
        if failure is not None and not tables:
            raise failure
        if self._unreadable and tables:
            self._catalogue.table(next(iter(tables)))  # raises if the whole database has failed
        return {name: table for name, table in tables.items() if "view" not in table.unsupported}

    def _all_tables(self) -> dict[str, TableDefinition]:
        try:
            return {table.name: table for table in self._catalogue.tables()}
        except Unavailable:
            self._unreadable.update(self._before if self._is_followed else ())
            return {}

    def _left_by_flows(self) -> dict[str, TableDefinition]:
        """The tables that the file no longer reads.  One that seemed to be gone could pass for renamed."""
        found = (self._catalogue.table(name) for name in self._before.keys() - self._names.values())
        return {table.name: table for table in found if table}

    def _possible_successors(self, tables: Mapping[str, TableDefinition]) -> dict[str, TableDefinition]:
        earlier = [self._before[name] for name in set(self._names.values()) - self._unreadable if name in self._before]
        if any(old.name not in tables or "view" in tables[old.name].unsupported for old in earlier):
            return self._all_tables()
        formers = (self._catalogue.table(old.former_name) for old in earlier if old.former_name)
        return {table.name: table for table in formers if table}

    def _spelled_before(self, resource: str) -> str:
        """The name of a table that is gone.  A file may give it with its schema, or in another case."""
        spellings = (resource.casefold(), resource.partition(".")[2].casefold())
        alike = (name for name in self._before if name.casefold() in spellings)
        return resource if resource in self._before else next(alike, resource)

    def _rules(self) -> dict[str, list[str]]:
        """Digests, by table."""
        if not self._has_whole_copy or self._unreadable:
            return {name: model.rules for name, model in self._before.items() if self._has_whole_copy}
        self._catalogue.forget()
        by_table = grouped(filter(is_rule, self._catalogue.schema_objects()), lambda each: each.id.table)
        return {
            name: sorted(state.digest(each.id.kind, each.id.name, each.definition)[:12] for each in rules)
            for name, rules in by_table.items()
        }
