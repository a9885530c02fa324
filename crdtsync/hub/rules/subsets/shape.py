"""Derives how a condition applies to each table, from the tables' columns and foreign keys.

A migration must neither empty a branch nor send it the others' rows.  So the rules that a system has had count too:

- A column keeps its part in the condition when it is renamed.
- A column or a reference that would newly select a table's rows counts only once every row has a value in it.
- A table that was divided never goes whole.  The system waits for a person instead.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from crdtsync.hub.config.described import sources_of
from crdtsync.hub.config.ids import holds_rows
from crdtsync.hub.config.subsets import condition_of
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.records.members import TableRule
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.privacy.joins import Join
from crdtsync.hub.rules.privacy.references import References
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

Tables = Mapping[str, TableDefinition]  # by entity, those of `origins`
IsFilled = Callable[[str, Sequence[str]], bool]  # whether all records of an entity have values in these fields


class Unusable(Exception):
    """The condition does not fit the tables.  The message says why, and what to do."""


@dataclass
class Shape:
    rules: dict[str, TableRule]  # by entity
    joins: dict[str, list[Join]]  # by entity, its references to divided tables.  It has all divided tables too

    @cached_property
    def referring(self) -> dict[str, list[Join]]:
        """By entity, the references to it."""
        return grouped((join for joins in self.joins.values() for join in joins), lambda join: join.parent)

    def follows(self, join: Join) -> bool:
        return (join.fields, join.parent) in self.rules[join.child].followed

    def describe(self, entity: str) -> str:
        """Return which of a table's rows a system gets, for a person."""
        rule = self.rules[entity]
        if not rule.is_divided:
            return "all rows"
        parents = sorted({join.parent for join in self.joins[entity] if self.follows(join)})
        text = f"those with {rule.condition}" if rule.fields else f"those that follow {' or '.join(parents)}"
        children = sorted(
            child
            for child, joins in self.joins.items()
            if any(join.parent == entity and (len(joins) > 1 or not self.follows(join)) for join in joins)
        )
        return f"{text}, and those needed by {', '.join(children)}" if children else text


def origins(config: HubConfig) -> dict[str, Flow]:
    """Return by entity the flow that reads its original table, if it has one."""
    readers = (flow for flow in config.flows if flow.inbound and not flow.dry_run and holds_rows(config, flow))
    return {
        entity: min(flows, key=lambda flow: (flow.has_subset, bool(flow.table_like)))
        for entity, flows in grouped(readers, lambda flow: flow.entity).items()
    }


def stored_tables(config: HubConfig, store: State) -> dict[str, TableDefinition]:
    """Return the original tables as the hub has last seen them."""
    models = {name: model_in(store.rows.load, flow.system, flow.resource) for name, flow in origins(config).items()}
    return {name: model.table for name, model in models.items() if model}


def lack_of_columns(store: State, flows: Sequence[Flow], condition: str) -> str:
    """Return a sentence if none of the tables that the hub has seen has the condition's columns, and otherwise ""."""
    models = [(flow, model) for flow in flows if (model := model_in(store.rows.load, flow.system, flow.resource))]
    tables = ({name.lower() for name in (*model.columns, *flow.renamed, *flow.map)} for flow, model in models)
    return _no_table(condition) if models and not any(map(condition_of(condition).columns.issubset, tables)) else ""


def _no_table(condition: str) -> str:
    names = " and ".join(sorted(condition_of(condition).columns))
    return f"No table has the condition's columns: {names}. Correct the condition."


class Shaper:
    def __init__(self, config: HubConfig, store: State | None, tables: Tables, condition: str) -> None:
        self._config, self._tables, self._condition, self._origins = config, tables, condition, origins(config)
        read = [(self._origins[entity], table) for entity, table in tables.items()]
        self._references = References(store, config.entities, config.flows, read)
        self._columns = {entity: self._columns_of(entity) for entity in config.entities}

    def under(self, condition: str) -> Shaper:
        """Return one for another condition.  A new one would look at the flows of all sites again."""
        other = copy.copy(self)
        other._condition = condition
        return other

    @property
    def joins(self) -> dict[str, list[Join]]:
        """By entity, its references to all tables, whether those are divided or not."""
        by_child = grouped(self._references.joins, lambda join: join.child)
        return {entity: by_child.get(entity, []) for entity in self._config.entities}

    def _columns_of(self, entity: str) -> dict[str, str]:
        """Return the present name of each field's column."""
        key = self._references.key_fields(entity)
        if entity not in self._tables:
            mapped = (name for flow in self._config.flows_about(entity) for name in flow.map)
            return {name: name for name in (*key, *self._config.entities[entity].fields, *mapped)}
        flow = self._origins[entity]
        return {name: flow.column_for(name) for name in key} | sources_of(self._config, flow, self._tables[entity])

    def shape(self, before: Mapping[str, TableRule], is_filled: IsFilled) -> Shape:
        """`before` has the rules that the system has had under the same condition.  Raises Unusable."""
        names, rules = self._spellings(before), {}
        for entity in self._config.entities:
            fields, had = self._fields(entity, names, before.get(entity)), before.get(entity)
            if fields and had and not had.fields and not is_filled(entity, list(fields.values())):
                fields = {}
            rules[entity] = TableRule(self._condition, fields, [])
        shape = self._with_children(rules, before, is_filled)
        for obstacle in self._obstacles(shape, before):
            raise Unusable(obstacle)
        return shape

    def _with_children(
        self, rules: dict[str, TableRule], before: Mapping[str, TableRule], is_filled: IsFilled
    ) -> Shape:
        """Let the tables without the condition's columns follow those that are divided."""
        divided = [entity for entity, rule in rules.items() if rule.fields]
        shape = Shape(rules, {entity: [] for entity in divided})
        referring = grouped(self._references.joins, lambda join: join.parent)
        for parent in divided:  # which grows
            for join in referring.get(parent, ()):
                shape.joins.setdefault(join.child, []).append(join)
                rule, had, reference = rules[join.child], before.get(join.child), (join.fields, parent)
                is_new = had is not None and not had.fields and reference not in had.followed
                if rule.fields or (is_new and not is_filled(join.child, join.fields)):
                    continue
                if not rule.is_divided:
                    divided.append(join.child)
                rule.followed.append(reference)
        return shape

    def _spellings(self, before: Mapping[str, TableRule]) -> dict[str, list[str]]:
        """Return each name in the condition with those that migrations have given it, which new tables will have."""
        names = {name: [name] for name in sorted(condition_of(self._condition).columns)}
        for entity, rule in before.items():
            for name, field in rule.fields.items():
                if (present := self._columns[entity].get(field, "").lower()) not in ("", *names[name]):
                    names[name].append(present)
        return names

    def _fields(self, entity: str, names: Mapping[str, list[str]], had: TableRule | None) -> dict[str, str]:
        """Return the field for each name in the condition, or nothing if the table lacks one."""
        columns = self._columns[entity]
        if had and had.fields and all(field in columns for field in had.fields.values()):
            return had.fields
        fields = {field.lower(): field for field in columns} | {name.lower(): field for field, name in columns.items()}
        found = {name: next((fields[each] for each in some if each in fields), "") for name, some in names.items()}
        return found if all(found.values()) else {}

    def _obstacles(self, shape: Shape, before: Mapping[str, TableRule]) -> Iterator[str]:
        for entity, rule in shape.rules.items():
            spec = self._config.entities[entity]
            if entity in before and before[entity].is_divided and not rule.is_divided:
                yield (
                    f"{entity} has lost the column or the reference that has selected its rows, and would go whole. "
                    "Put that back, or change the condition."
                )
            for name in (name for name in rule.fields.values() if name in spec.fields and spec.fields[name].pii):
                yield f"The condition reads {entity}.{name}, which is encrypted. Remove pii = true from that field."
            for join in (each for each in shape.joins.get(entity, ()) if not self._references.can_follow(each)):
                yield (
                    f"{entity} refers to {join.parent} by {', '.join(join.fields)}, which the hub cannot follow. "
                    "Have the flows read the columns on both sides, without pii = true."
                )
        if not shape.joins:
            yield _no_table(self._condition)
