"""Decides whether the two records of a pair are so alike that they can be merged without a question.

Nobody can undo a merger, so there must be nothing in which the rows may differ, in their table or in any other.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

from crdtsync.hub.config.ids import field_of
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.mapping.sameness import same, seconds_of
from crdtsync.hub.operations.relations import Relations
from crdtsync.hub.records.members import TableRule
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.subsets.applied import applied_rules
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.time_stamps import is_stamp, is_stamp_column
from crdtsync.hub.store.links.edit import number_in


class Likeness:
    """Compares the records of one entity."""

    def __init__(self, pipeline: Pipeline, relations: Relations, entity: str) -> None:
        self._pipeline, self._relations, self._name = pipeline, relations, entity
        self._entity = pipeline.config.entities[entity]
        self._children = {join.child for join in relations.joins if join.parent == entity}

    def are_equal(self, one: Mapping[str, Any], other: Mapping[str, Any], fields: Sequence[str]) -> bool:
        """Return whether nothing can tell two rows apart, which have the same values in the `fields` of a unique key.

        Each site may have given its own document the next number or the same slot.  So a number never identifies a row
        here, and a row with children needs a name.  Two amounts can be equal by chance, and may have to add up.
        Without a parent, equal rows can belong to different branches, and their merger would pass the children on.
        """
        references = self._entity.foreign_keys
        values = [key_text(one[name]) for name in fields if name not in references]
        names = [value for value in values if seconds_of(value) is None]
        compared = {name for name in {*one, *other} if not is_stamp(name, one.get(name) or other.get(name))}
        is_numbered = any(re.search(r"\d", name) for name in names)
        if self._has_more_content or any(rule.followed for rule in self.subset_rules):
            return False
        if counters := {name for name, field in self._entity.fields.items() if field.merge == "sum"}:
            # A table of tallies has nothing but counts, and the columns that say what is counted.
            rest = compared.difference(counters, fields, self._relations.key_fields(self._name))
            is_bare = all(one.get(name) is None and other.get(name) is None for name in rest)
            return is_bare and not self._children and not (is_numbered and len(fields) == 1)
        own = (value for name, value in one.items() if name not in references and not is_stamp(name, value))
        if is_numbered or (self._children and not names) or any(map(number_in, own)):
            return False
        return all(same(one.get(name), other.get(name)) for name in compared)

    @cached_property
    def subset_rules(self) -> list[TableRule]:
        """How the systems' subsets divide the table.  Empty if they all get it whole."""
        config, store = self._pipeline.config, self._pipeline.state
        systems = {flow.system for flow in config.flows_about(self._name) if config.systems[flow.system].subset}
        rules = (applied_rules(store, system, [self._name]).get(self._name) for system in systems)
        return [rule for rule in rules if rule and rule.is_divided]

    @cached_property
    def _has_more_content(self) -> bool:
        """Two customers of one name may differ only in their addresses, or in a column that the hub does not read."""
        is_read = all(field or column.computed for field, column in self._columns(self._name))
        return not (is_read and all(map(self._is_junction, self._children)))

    def _is_junction(self, entity: str) -> bool:
        """Return whether an entity only links others, so that its rows say nothing about either side."""
        joins = self._relations.joins
        references = {join.fields for join in joins if join.child == entity}
        if len(references) < 2 or any(join.parent == entity for join in joins):
            return False
        linking = {*self._relations.fields_in_joins(entity), *self._relations.key_fields(entity)} - {""}
        columns = list(self._columns(entity))
        return bool(columns) and all(field in linking or is_stamp_column(column) for field, column in columns)

    def _columns(self, entity: str) -> Iterator[tuple[str, Column]]:
        """Yield the columns of the entity's tables with their fields.  One that is not copied has an empty name."""
        for flow in (each for each in self._pipeline.config.flows_about(entity) if each.inbound):
            if model := model_in(self._pipeline.state.rows.load, flow.system, flow.resource):
                yield from ((field_of(flow, column.name), column) for column in model.table.columns)
