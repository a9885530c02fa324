"""Reads from a record what decides whether it is in a subset."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain

from crdtsync.hub.config.subsets import condition_of
from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.mapping.mapper import NULL_PART
from crdtsync.hub.records.members import TableRule
from crdtsync.hub.records.stored import read_creator, read_merged, read_published
from crdtsync.hub.rules.privacy.joins import Join, Row, Texts, key_fields, row_of, texts
from crdtsync.hub.rules.subsets.graph import EVERY_SITE, Node
from crdtsync.hub.rules.subsets.shape import Shape, origins
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL
from crdtsync.hub.store.state import State

IGNORING_CASE = ("mysql", "mariadb")  # their usual collations let 'ab' refer to 'AB '

Matching = Callable[[str, Row], tuple[str, ...]]  # takes an entity and a row, and returns `Node.matches`


def matches(rule: TableRule, row: Row) -> bool:
    """Return whether a row has the columns of the rule's condition, and meets it."""
    values = {name: parsed(row.get(field)) for name, field in rule.fields.items() if row.get(field) != NULL_PART}
    return bool(rule.fields) and condition_of(rule.condition).matches(values)


def is_edited(row: bytes | None) -> bool:
    """Return whether a record has anything that a backfill has not just found."""
    merged = read_merged(row)
    return not merged.exists or any(each.time > INITIAL for each in merged.winners.values())


class RowReader:
    def __init__(self, config: HubConfig) -> None:
        self._keys = {entity: key_fields(config.flows_about(entity)) for entity in config.entities}
        kinds = {entity: config.systems[flow.system].type for entity, flow in origins(config).items()}
        self._ignoring_case = {entity for entity, kind in kinds.items() if kind in IGNORING_CASE}

    def row(self, entity: str, key: str, packed: bytes | None) -> Row | None:
        """A withdrawn record has values, and stays in a two-way system."""
        record = read_published(packed)
        return self.row_with(entity, key, record.values) if record.exists or record.values else None

    def row_with(self, entity: str, key: str, values: Row) -> Row:
        return row_of(self._keys[entity], key, values)

    def node(self, shape: Shape, entity: str, key: str, packed: bytes | None, matching: Matching) -> Node | None:
        """Return what the graph has to know of a record."""
        if packed is None or (row := self.row(entity, key, packed)) is None:
            return None
        rule = shape.rules[entity]
        creator = read_creator(packed) if rule.is_divided and not rule.fields else ""
        return self.node_of_row(shape, entity, row, matching)._replace(creator=creator)

    def node_of_row(self, shape: Shape, entity: str, row: Row, matching: Matching) -> Node:
        own = ((join, texts(row, join.referenced)) for join in shape.referring.get(entity, ()))
        parents = ((join, join.values_in(row)) for join in shape.joins[entity])
        addresses = [self.address(join, found) for join, found in own if found]
        references = [(self.address(join, found), shape.follows(join)) for join, found in parents if found]
        sites = matching(entity, row) if shape.rules[entity].is_divided else (EVERY_SITE,)
        return Node(sites, "", addresses, references)

    def referring_fields(self, shape: Shape, entity: str, row: Row) -> list[tuple[str, Texts]]:
        """Return the address of each of a row's parents, with the fields that refer to it."""
        parents = ((join, join.values_in(row)) for join in shape.joins[entity])
        return [(self.address(join, found), join.fields) for join, found in parents if found]

    def address(self, join: Join, values: Texts) -> str:
        if join.parent in self._ignoring_case:
            values = tuple(each.rstrip(" ").casefold() for each in values)
        return state.digest(join.parent, join.referenced, values)


class Filling:
    """Finds out whether all records have values in some fields.  Make a new one for each look at the tables."""

    def __init__(self, config: HubConfig, store: State, earlier: Filling | None = None) -> None:
        """A search begins at the key at which the `earlier` one has stopped."""
        self._store, self._reader = store, RowReader(config)
        self._earlier: dict[Texts, str] = earlier.unfilled if earlier else {}
        self.unfilled: dict[Texts, str] = {}  # by an entity and its new fields, a key that lacks a value
        self._filled: set[Texts] = set()

    def is_filled(self, entity: str, fields: Sequence[str]) -> bool:
        prefix, name = state.merged_prefix(entity), (entity, *fields)
        if name not in self._filled and name not in self.unfilled:
            items, start = self._store.bucket.items, prefix + self._earlier.get(name, "")
            for item in chain(items(prefix, start=start), items(prefix, stop=start)):
                if self._lacks_value(entity, key := item.key.removeprefix(prefix), item.value, fields):
                    self.unfilled[name] = key
                    return False
            self._filled.add(name)
        return name in self._filled

    def _lacks_value(self, entity: str, key: str, packed: bytes | None, fields: Sequence[str]) -> bool:
        return (row := self._reader.row(entity, key, packed)) is not None and texts(row, fields) is None

    def may_be_filled(self) -> bool:
        """Return whether a column that has not counted so far may count now."""
        return not all(
            self._lacks_value(entity, key, self._store.rows.packed(state.merged_prefix(entity), [key])[0], fields)
            for (entity, *fields), key in self.unfilled.items()
        )
