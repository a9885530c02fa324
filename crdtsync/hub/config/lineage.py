"""Through which foreign keys the records of an entity belong to a person, as an invoice does to its customer."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal, NamedTuple

from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Entity, Flow

Topic = Literal["consent", "regions"]  # the keys of an entity that state a rule


class Reference(NamedTuple):
    field: str
    parent: str  # an entity
    position: int | None  # if it is a column of the key and no field: its place in the key
    key_length: int


class Lineage:
    """An entity with a rule of its own, or with `false`, follows no other."""

    def __init__(self, entities: Mapping[str, Entity], flows: Sequence[Flow]) -> None:
        self.entities, self._flows = entities, flows
        self._references: dict[tuple[Topic, str], list[Reference]] = {}
        self._distances: dict[Topic, dict[str, int]] = {}

    def has_rule(self, topic: Topic, entity: str) -> bool:
        """Return whether the entity has a rule of its own about the topic."""
        return bool(getattr(self.entities[entity], topic))

    def is_covered(self, topic: Topic, entity: str) -> bool:
        """Whether it has a rule, or inherits one."""
        return entity in self._distances_of(topic)

    def references(self, topic: Topic, entity: str) -> list[Reference]:
        """Those that lead to a rule.  In a cycle, only those that lead closer to it."""
        if (topic, entity) not in self._references:
            distances = self._distances_of(topic)
            self._references[topic, entity] = [
                self._reference(entity, field, parent)
                for field, parent in self.foreign_keys(topic, entity).items()
                if parent in distances
                if distances[parent] < distances[entity] or entity not in self._reachable(topic, parent)
            ]
        return self._references[topic, entity]

    def ancestors(self, topic: Topic, entity: str) -> list[str]:
        """The entity, and all whose records can decide about its own."""
        return closure(entity, lambda name: (each.parent for each in self.references(topic, name)))

    def people(self, topic: Topic, entity: str) -> set[str]:
        """Those of its `ancestors` that have a rule."""
        return {name for name in self.ancestors(topic, entity) if self.has_rule(topic, name)}

    def deciding_fields(self, topic: Topic, entity: str) -> set[str]:
        """Those of its fields that a verdict can depend on."""
        spec = self.entities[entity]
        rule = getattr(spec, topic)
        if not rule:
            return {each.field for each in self.references(topic, entity) if each.position is None}
        texts = [each for each in (rule.values() if isinstance(rule, dict) else [rule]) if isinstance(each, str)]
        return set(texts) if topic == "consent" else {name for text in texts for name in expressions.roots(text)}

    def foreign_keys(self, topic: Topic, entity: str) -> Mapping[str, str]:
        """Those through which it would inherit a rule."""
        spec = self.entities[entity]
        return spec.foreign_keys if getattr(spec, topic) is None else {}

    def _distances_of(self, topic: Topic) -> dict[str, int]:
        """By entity, the number of foreign keys to the nearest rule."""
        if topic not in self._distances:
            children: dict[str, list[str]] = {}
            for name in self.entities:
                for parent in self.foreign_keys(topic, name).values():
                    children.setdefault(parent, []).append(name)
            reached = [name for name in self.entities if self.has_rule(topic, name)]
            distances = dict.fromkeys(reached, 0)
            for name in reached:  # which grows
                for child in children.get(name, ()):
                    if child not in distances:
                        distances[child] = distances[name] + 1
                        reached.append(child)
            self._distances[topic] = distances
        return self._distances[topic]

    def _reachable(self, topic: Topic, entity: str) -> list[str]:
        covered = self._distances_of(topic)
        return closure(entity, lambda name: (e for e in self.foreign_keys(topic, name).values() if e in covered))

    def _reference(self, entity: str, field: str, parent: str) -> Reference:
        for flow in (each for each in self._flows if each.entity == entity and not each.movements):
            paths = [expressions.plain_path(path) for path in flow.as_first_named().key_paths]
            if (field,) in paths and field not in flow.map:
                return Reference(field, parent, paths.index((field,)), len(paths))
        return Reference(field, parent, None, 0)


def closure(start: str, neighbours: Callable[[str], Iterable[str]]) -> list[str]:
    """`start`, and all that can be reached from it."""
    found, seen = [start], {start}
    for name in found:  # which grows
        for each in neighbours(name):
            if each not in seen:
                seen.add(each)
                found.append(each)
    return found
