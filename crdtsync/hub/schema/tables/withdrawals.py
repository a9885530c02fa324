"""Finds the old records that lose their consent with a present one, for a table whose own entity has ended.

The store keeps an ended entity's records.  Their *owners* are the entities of today that decide about them:

| the old record                                   | goes                                                      |
|--------------------------------------------------|-----------------------------------------------------------|
| refers to another, as consent is inherited       | with that one                                             |
| is of a table that has got another primary key   | if its rows in the successor, by either key, are withheld |
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.config.lineage import Lineage, closure
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.ids.origins import origins_of
from crdtsync.hub.rules.privacy.joins import KEY, Join, Row, key_fields, row_of, stored_rows
from crdtsync.hub.spec import Entity, Flow, HubConfig, Outline
from crdtsync.hub.store.state import State

IsWithheld = Callable[[str, str], bool]  # by entity and key


def outlines_for(config: HubConfig, store: State, flow: Flow) -> dict[str, Outline]:
    """Return those of the flow's entity and of all that it refers to, since any of them may end."""
    file, outlines = config.whole, {}
    for name in closure(flow.entity, lambda each: file.entities[each].foreign_keys.values()):
        entity = file.entities[name]
        # A successor's rows have the model's ids, which would be taken for those of another database.
        has_other_ids = is_local(config, name) and origins_of(config, store, name).first != flow.table_like
        key = [] if has_other_ids else key_fields(file.flows_about(name))
        outlines[name] = Outline(key, entity.foreign_keys, _has_consent(entity))
    return outlines


def _has_consent(entity: Entity) -> bool | None:
    return None if entity.consent is None else bool(entity.consent)


class OldRecords:
    """Finds the old records of one entity that has ended.  `outlines` are from before that."""

    def __init__(self, config: HubConfig, store: State, entity: str, outlines: Mapping[str, Outline]) -> None:
        self._config, self._store, self._entity = config.whole, store, entity
        present, additions = self._config.entities, self._config.additions
        self._outlines = {name: each for name, each in outlines.items() if name not in present}
        dropped = {each.entity for each in additions if each.ending}  # a later table of that name may have other rows
        self._successors = {
            former: each.entity
            for each in additions
            for former in each.replaces
            if each.entity in present and dropped.isdisjoint(each.replaces[each.replaces.index(former) :])
        }
        self.owners = sorted({self._successors.get(name, name) for name in outlines} & present.keys())

    def without_consent(self, withdrawn: Mapping[str, Sequence[str]], is_withheld: IsWithheld) -> list[str]:
        """Return the keys of those that go with the `withdrawn` keys of the owners."""
        lineage = Lineage({**self._config.entities, **{name: self._as_entity(name) for name in self._outlines}}, [])
        found: dict[str, list[Row]] = {}

        def rows_of(name: str) -> list[Row]:
            if name not in found:
                found[name] = []  # in a cycle, a record cannot decide about itself
                if name not in self._outlines:
                    found[name] = self._present_rows(name, withdrawn.get(name, ()))
                    return found[name]
                joins = (Join(name, (each.field,), each.parent) for each in lineage.references("consent", name))
                rows = self._referring(name, {join: join.values_of(rows_of(join.parent)) for join in joins})
                if successor := self._successors.get(name):
                    rows += self._continued(name, successor, rows_of(successor), is_withheld)
                found[name] = rows
            return found[name]

        return list(dict.fromkeys(row[KEY] for row in rows_of(self._entity)))

    def _as_entity(self, name: str) -> Entity:
        outline, successor = self._outlines[name], self._config.entities.get(self._successors.get(name, ""))
        consent = outline.has_consent if successor is None else _has_consent(successor)
        return Entity(foreign_keys=outline.foreign_keys, consent=consent)

    def _key_fields(self, name: str) -> list[str]:
        return self._outlines[name].key if name in self._outlines else key_fields(self._config.flows_about(name))

    def _rows(self, name: str) -> Iterator[Row]:
        return stored_rows(self._store, name, self._key_fields(name))

    def _present_rows(self, name: str, keys: Sequence[str]) -> list[Row]:
        names, records = self._key_fields(name), load_published(self._store, name, keys)
        return [row_of(names, key, record.values) for key, record in zip(keys, records, strict=True)]

    def _referring(self, name: str, wanted: Mapping[Join, set[tuple[str, ...]]]) -> list[Row]:
        rows = self._rows(name) if any(wanted.values()) else ()
        return [row for row in rows if any(join.values_in(row) in values for join, values in wanted.items())]

    def _continued(self, name: str, successor: str, withdrawn: list[Row], is_withheld: IsWithheld) -> list[Row]:
        """Several rows can share the old key now.  While one of them has consent, the old record may be that one."""
        keys = filter(None, (tuple(self._key_fields(each)) for each in (name, successor)))
        joins = [Join(name, fields, successor, fields) for fields in keys]
        rows = self._referring(name, {join: join.values_of(withdrawn) for join in joins})
        namesakes = self._referring(successor, {join: join.values_of(rows) for join in joins})
        records = load_published(self._store, successor, [row[KEY] for row in namesakes])
        existing = (row for row, record in zip(namesakes, records, strict=True) if record.exists)
        allowed = [row for row in existing if not is_withheld(successor, row[KEY])]
        spared = {join: join.values_of(allowed) for join in joins}
        return [row for row in rows if not any(join.values_in(row) in values for join, values in spared.items())]
