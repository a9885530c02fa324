"""Gives events the hub's keys in place of a database's ids.

It works column by column, and looks each entity up once for a page.  An event whose ids are its keys is not touched.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Event
from crdtsync.hub.rules.ids import columns
from crdtsync.hub.rules.ids.keys import as_id, as_value
from crdtsync.hub.rules.ids.pairs import Keys, Pairs, PairTable
from crdtsync.hub.rules.ids.types import Types
from crdtsync.hub.spec import SUCCESSOR

WHOLE_NUMBERS = {int, type(None)}


class Column(NamedTuple):
    entity: str
    ids: list[int | None]  # for each row
    distinct: set[int]
    has_numbers: bool  # and no texts of numbers


class Group(NamedTuple):
    """The rows of one table in which each column holds ids of the same entity."""

    resource: str
    places: list[int]
    rows: list[Event]
    columns: dict[str, Column]


class Logged(NamedTuple):
    events: list[Event]
    highest_ids: dict[str, int]  # by entity, the highest id of the rows of its table among them


class IdTables(Protocol):
    """What a `Reader` needs of `tables.Tables`."""

    columns: dict[str, IdColumns]  # by resource
    pair_table: PairTable
    types: Types

    def logged_pairs(self, entity: str) -> Pairs | None: ...


class Reader:
    def __init__(self, tables: IdTables) -> None:
        self._tables = tables
        # By resource and column, the entity whose id it holds.
        self._entities = {
            resource: table.references | ({table.id: table.flow.entity} if table.id else {})
            for resource, table in tables.columns.items()
        }

    def present(self, events: Sequence[Event], known: Mapping[str, Keys] | None = None) -> list[Event]:
        """For rows that were read just now.  `known` has, by entity, keys that need not be looked up again."""
        groups = self._groups(events)
        return _translated(events, groups, self._keys(groups, known or {}), is_log=False)

    def logged(self, events: Sequence[Event]) -> Logged:
        """For the changes in a log."""
        groups = self._groups(events)
        keys = self._keys(groups, {})
        if any(self._awaits_a_pair(group, keys) for group in groups):
            self._tables.pair_table.lock()  # a log can show a commit before queries see it
            groups = self._groups(events)
            keys = self._keys(groups, {})
        highest_ids: dict[str, int] = {}
        for group in groups:
            if own := group.columns.get(self._tables.columns[group.resource].id):
                highest_ids[own.entity] = max(highest_ids.get(own.entity, 0), max(own.distinct, default=0))
        return Logged(_translated(events, groups, keys, is_log=True), highest_ids)

    def _groups(self, events: Sequence[Event]) -> list[Group]:
        """The other keys of the events' rows follow the events, as events of their own."""
        others = [Event(each.resource, key, version=each.version) for each in events if (key := _other_key(each))]
        rows = [*events, *others]
        places = defaultdict(list)
        for place, row in enumerate(rows):
            places[row.resource].append(place)
        groups = []
        for resource in filter(self._entities.__contains__, places):
            for entities, some in self._by_type(resource, rows, places[resource]):
                members = [rows[place] for place in some]
                found = {name: _column(members, name, entity) for name, entity in entities.items()}
                groups.append(Group(resource, some, members, found))
        return groups

    def _by_type(self, resource: str, rows: list[Event], places: list[int]) -> list[tuple[dict[str, str], list[int]]]:
        """Divides a table's rows by the entities of their columns.  A number whose type is unknown stays as it is."""
        table, entities = self._tables.columns[resource], self._entities[resource]
        if not table.typed:
            return [(entities, places)]
        members, divided = [rows[place] for place in places], defaultdict(list)
        names = {*table.typed, *(typed.type_column for typed in table.typed.values())}
        parts = zip(*[columns.values_of(members, name) for name in names], strict=True)
        found = self._tables.types.parents(table, [dict(zip(names, part, strict=True)) for part in parts])
        for place, parents in zip(places, found, strict=True):
            divided[parents.entities].append(place)
        return [(entities | dict(more), some) for more, some in divided.items()]

    def _awaits_a_pair(self, group: Group, keys: dict[str, Keys]) -> bool:
        table = self._tables.columns[group.resource]
        if not (table.id and table.is_written and table.flow.entity in keys):
            return False
        ids, paired = group.columns[table.id].ids, keys[table.flow.entity].paired
        if group.columns[table.id].distinct <= paired.keys():
            return False
        rows = zip(group.rows, ids, strict=True)
        return any(id not in paired for row, id in rows if row.own and row.type == "insert")

    def _keys(self, groups: list[Group], known: Mapping[str, Keys]) -> dict[str, Keys]:
        """By entity, the keys of all ids that the rows have."""
        ids: dict[str, set[int]] = defaultdict(set)
        for column in (column for group in groups for column in group.columns.values() if column.distinct):
            ids[column.entity] |= column.distinct
        keys, unknown = {}, {}
        for entity, wanted in ids.items():
            if entity in known and wanted <= known[entity].ids:
                keys[entity] = known[entity]
            elif (pairs := self._tables.logged_pairs(entity)) is not None:
                unknown[pairs] = wanted
        return keys | {pairs.flow.entity: found for pairs, found in Pairs.keys_together(unknown).items()}


def _column(rows: list[Event], name: str, entity: str) -> Column:
    values = columns.values_of(rows, name)
    has_numbers = WHOLE_NUMBERS.issuperset(map(type, values))
    ids = values if has_numbers else list(map(as_id, values))
    distinct: set[Any] = set(ids)
    distinct.discard(None)
    return Column(entity, ids, distinct, has_numbers)


def _translated(events: Sequence[Event], groups: list[Group], keys: dict[str, Keys], *, is_log: bool) -> list[Event]:
    translated, olds = list(events), {}
    for group in groups:
        new = {
            name: values
            for name, column in group.columns.items()
            if column.entity in keys and (values := _new_values(group.rows, column, keys[column.entity], is_log))
        }
        for place, row in zip(group.places, columns.with_values(group.rows, new), strict=True) if new else ():
            if place < len(translated):
                translated[place] = row
            else:
                olds[place] = row.data
    renamed = [place for place, event in enumerate(events) if _other_key(event)] if olds else []
    for old_place, place in enumerate(renamed, len(events)):
        if old_place in olds and (event := translated[place]).previous:
            translated[place] = dataclasses.replace(event, previous=olds[old_place])
        elif old_place in olds:
            translated[place] = dataclasses.replace(event, data=event.data | {SUCCESSOR: olds[old_place]})
    return translated


def _other_key(event: Event) -> dict[str, Any] | None:
    """Return the key columns that an updated row had before, or else has afterwards."""
    return event.previous or (event.data.get(SUCCESSOR) if event.deleted else None)


def _new_values(rows: list[Event], column: Column, keys: Keys, is_log: bool) -> list[Any]:
    """For each row its key as a field's value, or None where it has that.  Empty if all have."""
    moved: dict[Any, int | str] = keys.values(column.distinct, only_differing=column.has_numbers)
    if not (is_log and keys.later):
        return list(map(moved.get, column.ids)) if moved else []
    return [
        as_value(keys.at(id, row.version)) if id is not None and id in keys.later else moved.get(id)
        for row, id in zip(rows, column.ids, strict=True)
    ]
