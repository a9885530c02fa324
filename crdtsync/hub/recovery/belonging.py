"""Says which subsets a held row belongs to.  Only there does it mean something that a branch lacks the row.

The stored members cannot tell, since they follow the records, and a held row's record is old or missing.  A row
belongs to a subset only if each version of it does, or the hub may have taken it out of the branch and forgotten that.
A row is held as a whole, so its record may lack a value that is proven.  The record's version has that value here.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from functools import cached_property
from itertools import chain

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.case import Case
from crdtsync.hub.rules.privacy.joins import KEY, Join, Row, Texts, key_fields, row_of, stored_rows, texts
from crdtsync.hub.rules.privacy.references import References
from crdtsync.hub.rules.subsets.rows import matches
from crdtsync.hub.rules.subsets.shape import origins, stored_tables
from crdtsync.hub.stages.core.pipeline import Pipeline

Name = tuple[str, str]  # an entity and a key


class Belonging:
    """Answers for the held rows of one entity."""

    def __init__(self, pipeline: Pipeline, entity: str) -> None:
        self._pipeline, self._entity = pipeline, entity
        self._indexes: dict[Join, dict[Texts, set[str]]] = {}
        flows = (flow for flow in pipeline.config.flows_about(entity) if flow.has_subset)
        self._systems = sorted({flow.system for flow in flows if not (flow.restriction and flow.restriction.purposes)})

    def systems_of(self, key: str, earlier: list[str]) -> list[str]:
        """A row stays with the `earlier` systems if it has lost its parent, as to an answer about that alone."""
        return [system for system in self._systems if self._is_own(system, [(self._entity, key)], system in earlier)]

    def _is_own(self, system: str, path: list[Name], if_gone: bool) -> bool:
        """`path` leads from a held row through its parents to the row in question."""
        entity, key = path[-1]
        rule = Members(self._pipeline.state, system).rule(entity)
        if rule is None or rule.condition != self._pipeline.config.systems[system].subset or path[-1] in path[:-1]:
            return False
        if not (versions := self._versions(entity, key, system)):
            return if_gone
        if rule.fields:
            return all(matches(rule, row) for row in versions)
        followed = [
            join for join in self._joins if join.child == entity and (join.fields, join.parent) in rule.followed
        ]
        references = {(join, values) for join in followed for row in versions if (values := join.values_in(row))}
        own = {each for each in references if self._has_own_parent(system, path, *each, if_gone)}
        return all(any((join, join.values_in(row)) in own for join in followed) for row in versions)

    def _has_own_parent(self, system: str, path: list[Name], join: Join, values: Texts, if_gone: bool) -> bool:
        """A unique value may have passed from one parent to another, and then both have to belong to the subset."""
        keys: Collection[str] = values if join.referenced == (KEY,) else self._index(join).get(values, ())
        return all(self._is_own(system, [*path, (join.parent, key)], if_gone) for key in keys) if keys else if_gone

    @cached_property
    def _joins(self) -> list[Join]:
        config, store = self._pipeline.config, self._pipeline.state
        readers = origins(config)
        tables = [(readers[entity], table) for entity, table in stored_tables(config, store).items()]
        return References(store, config.entities, config.flows, tables).joins

    def _index(self, join: Join) -> dict[Texts, set[str]]:
        """Return the keys of the parents by the values that refer to any of their versions."""
        if join not in self._indexes:
            store, index = self._pipeline.state, defaultdict[Texts, set[str]](set)
            records = stored_rows(store, join.parent, key_fields(self._pipeline.config.flows_about(join.parent)))
            held = (self._versions(join.parent, each["key"]) for each in held_rows.conflicts(store, join.parent))
            for row in chain(records, chain.from_iterable(held)):
                if values := texts(row, join.referenced):
                    index[values].add(row[KEY])
            self._indexes[join] = index
        return self._indexes[join]

    def _versions(self, entity: str, key: str, branch: str | None = None) -> list[Row]:
        """Return the row as its record and each database have it.  The record gets what is proven in the `branch`."""
        pipeline, work = self._pipeline, Work(self._pipeline.state)
        record, flows = work.record(entity, key), pipeline.config.flows_about(entity)
        links = (work.link(record, pipeline.routes[flow.name].link_prefix) for flow in flows if flow.inbound)
        rows = [record.merged.values | link.known | link.pending for link in links if link.exists]
        if record.merged.exists:
            proven = Case(pipeline, work, record).values_shared_by(branch) if branch and record.merged.is_held else {}
            rows.append(record.merged.values | proven)
        return [row_of(key_fields(flows), key, row) for row in rows]


class BranchView(Belonging):
    """Goes by one branch's own rows, which may have come with a delivery that the hub has forgotten."""

    def __init__(self, pipeline: Pipeline, reader: Route) -> None:
        super().__init__(pipeline, reader.flow.entity)
        self._system = reader.flow.system

    def includes(self, key: str) -> bool:
        """Return whether a row follows one that the branch has, and that meets the condition there."""
        return self._is_own(self._system, [(self._entity, key)], if_gone=False)

    def _versions(self, entity: str, key: str, branch: str | None = None) -> list[Row]:
        """The record stands in for a row that the branch lacks, unless the condition reads that row."""
        pipeline, work = self._pipeline, Work(self._pipeline.state)
        record, flows = work.record(entity, key), pipeline.config.flows_about(entity)
        routes = (pipeline.routes[flow.name] for flow in flows if flow.inbound and flow.system == self._system)
        links = (work.link(record, route.link_prefix) for route in routes)
        rows = [record.merged.values | link.known | link.pending for link in links if link.exists]
        if not rows and record.merged.exists and follows_parents(pipeline, self._system, entity):
            rows = [record.merged.values]
        return [row_of(key_fields(flows), key, row) for row in rows]


def follows_parents(pipeline: Pipeline, system: str, entity: str) -> bool:
    """Return whether a table's rows belong to the system's subset through their parents."""
    rule = Members(pipeline.state, system).rule(entity)
    return bool(rule and rule.followed)


def roots_of(pipeline: Pipeline, system: str, entity: str) -> set[str]:
    """Return the entities with the condition's columns that a table follows, directly or through others."""
    members, reached = Members(pipeline.state, system), [entity]
    for name in reached:  # which grows
        rule = members.rule(name)
        reached += {parent for _, parent in (rule.followed if rule else ())}.difference(reached)
    return {name for name in reached[1:] if not follows_parents(pipeline, system, name)}
