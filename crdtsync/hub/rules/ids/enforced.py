"""Reads the references between entities from their tables' foreign keys, and finds those that a file must list."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial

from crdtsync.hub.config.ids import field_of, holds_rows, is_local
from crdtsync.hub.config.lineage import Lineage, Topic
from crdtsync.hub.config.restrictions import TOPICS, lack_of_rule
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import ForeignKey, TableDefinition
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

Place = tuple[str, str]  # a table, and one of its columns


class EnforcedKeys:
    """The foreign keys between the tables of one database."""

    def __init__(self, config: HubConfig, system: str, table_of: Callable[[Flow], TableDefinition | None]) -> None:
        self._config, self._lineage = config, Lineage(config.entities, config.flows)
        flows = (flow for flow in config.flows_of(system) if holds_rows(config, flow))
        self._found = [(flow, table) for flow in flows if (table := table_of(flow))]
        self._tables = {table.name: table for _, table in self._found}
        self._entities: dict[Place, list[str]] = {}  # whose whole key a column is
        for flow, table in self._found:
            if len(key := key_columns(flow)) == 1:
                self._entities.setdefault((table.name, key[0]), []).append(flow.entity)

    @classmethod
    def as_last_seen(cls, config: HubConfig, store: State, system: str) -> EnforcedKeys:
        """Return those of the tables that the hub reads, without asking the database."""
        return cls(config, system, partial(_stored_table, store))

    def by_entity(self) -> dict[str, dict[str, str]]:
        """Return each entity's `foreign_keys`, as they would be if the file listed them all."""
        found = {name: dict(entity.foreign_keys) for name, entity in self._config.entities.items()}
        for flow, _, field, parents in self._unlisted():
            found[flow.entity][field] = parents[0]
        return found

    def needed(self) -> Iterator[tuple[Flow, str, str]]:
        """Yield (flow, column, what to do) for each unlisted one without which a copy would be wrong.

        The column is empty for one that no file can list.
        """
        for flow, column, field, parents in self._unlisted():
            harms = ((parent, self._harm(flow, parent)) for parent in parents if flow.inbound)
            if found := next((each for each in harms if each[1]), None):
                entry = f'foreign_keys.{_quoted(field)} = "{found[0]}"'
                yield flow, column, f"{flow.resource}.{column} {found[1]}. Add {entry} to [entities.{flow.entity}]."
        for flow, key, parent in self._bypassing_rules():
            if lack := lack_of_rule(self._config.whole, flow.entity, parent):
                how = "by several columns" if key.columns[1:] else "by another column than its key"
                yield flow, "", f"{flow.resource} ({', '.join(key.columns)}) refers to {parent} {how}. {lack}"

    def _bypassing_rules(self) -> Iterator[tuple[Flow, ForeignKey, str]]:
        """Yield (flow, key, parent) where the key as a whole leads to a person, and none of its columns does."""
        listed, by_table = self.by_entity(), grouped(self._found, lambda each: each[1].name)
        for flow, table in (each for each in self._found if each[0].inbound):
            loose, known = self._config.entities[flow.entity].loose_keys, listed[flow.entity]
            for key in table.foreign_keys:
                fields = [field for column in key.columns if (field := field_of(flow, column))]
                followed = [known[field] for field in fields if field in known]
                for parent, _ in by_table.get(key.table, ()) if set(fields) - loose.keys() else ():
                    if any(self._misses_people(topic, flow.entity, parent.entity, followed) for topic in TOPICS):
                        yield flow, key, parent.entity

    def _misses_people(self, topic: Topic, child: str, parent: str, followed: list[str]) -> bool:
        """A reference that leads back to its own table passes no rule on in any case."""
        people = partial(self._lineage.people, topic)
        is_cycle = child in self._lineage.ancestors(topic, parent)
        return not is_cycle and bool(people(parent).difference(*map(people, followed)))

    def _harm(self, child: Flow, parent: str) -> str:
        if is_local(self._config, parent):
            return f"holds local ids of {parent}, which would name other rows elsewhere"
        entity, flows = self._config.entities[child.entity], self._config.flows_about(child.entity)
        for topic in TOPICS if any(flow.outbound for flow in flows) else ():
            is_exposed = topic == "consent" or entity.has_personal_fields
            if is_exposed and getattr(entity, topic) is None and self._lineage.is_covered(topic, parent):
                return f"refers to {parent}, whose rule `{topic}` would not protect these rows"
        return ""

    def _unlisted(self) -> Iterator[tuple[Flow, str, str, list[str]]]:
        """Yield (flow, column, field, the entities whose key it holds) for the columns that the flows copy."""
        for flow, table in self._found:
            entity = self._config.entities[flow.entity]
            for column in dict.fromkeys(name for key in table.foreign_keys for name in key.columns):
                field = field_of(flow, column)
                if field and field not in entity.foreign_keys and field not in entity.loose_keys:
                    places = self._referenced((table.name, column), [])
                    if parents := [name for place in places for name in self._entities.get(place, ())]:
                        yield flow, column, field, parents

    def _referenced(self, place: Place, seen: list[Place]) -> list[Place]:
        """Add the columns to which one refers, and theirs, since a key may itself be a reference."""
        table, column = self._tables.get(place[0]), place[1]
        for key in (each for each in (table.foreign_keys if table else ()) if column in each.columns):
            if (parent := (key.table, key.referenced[key.columns.index(column)])) not in seen:
                seen.append(parent)
                self._referenced(parent, seen)
        return seen


def _stored_table(store: State, flow: Flow) -> TableDefinition | None:
    model = model_in(store.rows.load, flow.system, flow.resource)
    return model.table if model else None


def _quoted(name: str) -> str:
    return name if name.isascii() and name.isidentifier() else json.dumps(name, ensure_ascii=False)


def may_need_keys(config: HubConfig) -> bool:
    """Return whether `EnforcedKeys.needed` can find any."""
    return any(entity.ids == "local" or entity.consent or entity.regions for entity in config.entities.values())
