"""The sequences of one database that number the rows of some flows, and how far each of them can count."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from crdtsync.hub.config.ids import (
    column_of,
    counts_in_ranges,
    has_interleaved_ids,
    has_local_ids,
    holds_rows,
    is_interleaved,
    is_local,
    path_of,
)
from crdtsync.hub.connectors.sequences import Limit, Place, Sequence, Sequences
from crdtsync.hub.kit.catalogue import Catalogue, Column, TableDefinition
from crdtsync.hub.rules.ids.undeclared import undeclared_references
from crdtsync.hub.spec import Flow, HubConfig

SAFE = Limit(2**53 - 1, "the integers of JavaScript")


@dataclass(frozen=True, slots=True)
class Counter:
    sequence: Sequence
    labels: tuple[str, ...]  # name it in every database: each column that it fills, or else its own name
    numbers: tuple[Place, ...]  # the columns that hold its numbers as numbers
    limits: tuple[Limit, ...]  # the lowest first
    interleaved: tuple[Flow, ...] = ()  # the flows with interleaved ids that it numbers.  It then gets no range

    @property
    def floor(self) -> int:
        """Its numbers are above this."""
        lowest = self.sequence.lowest
        return lowest - 1 if lowest > 1 or self.sequence.start < 0 else 0

    def limit_above(self, number: int) -> Limit:
        """A limit that the sequence has passed already was none."""
        return next((limit for limit in self.limits if limit.highest >= number), self.limits[-1])


def label_of(entity: str, column: str) -> str:
    return f"{entity}.{column.casefold()}"


def has_ranges(config: HubConfig, flow: Flow) -> bool:
    """Beside local or interleaved ids, an exact copy has them for other sequences, such as an invoice's number."""
    if "ranges" in (config.entities[flow.entity].ids, config.systems[flow.system].ids):
        return True
    is_exact = any(each.schema == "whole" and config.two_way(each) for each in config.flows_about(flow.entity))
    return is_exact and (has_local_ids(config) or has_interleaved_ids(config))


def table_flows(config: HubConfig, system: str) -> list[Flow]:
    return [flow for flow in config.flows_of(system) if holds_rows(config, flow) and not flow.dry_run]


def counters_of(config: HubConfig, flows: Iterable[Flow], catalogue: Catalogue, sequences: Sequences) -> list[Counter]:
    """Those that fill the tables of these flows, and those beside them that only the application calls."""
    described = sequences.described()
    tables = {table.name: table for table in catalogue.tables()} if described else {}
    by_table = {_name_of(flow, tables): flow for flow in flows}
    namespaces = {name[: name.find(".") + 1] for name in by_table}
    children = _children(config, by_table, tables, sequences) if described else {}
    found = []
    for sequence in described:
        filled = [(by_table[place.table], place.column) for place in sequence.fills if place.table in by_table]
        interleaved = _interleaved_flows(config, sequence, by_table)
        apart = ((flow, column) for flow, column in filled if interleaved or not is_local_id(config, flow, column))
        labels = [label_of(flow.entity, column) for flow, column in apart]
        if not sequence.fills and sequence.namespace in namespaces:
            labels = [sequence.name]
        if labels:
            numbers = tuple(place for place in sequence.plain if _kind(tables, place) in ("integer", "decimal"))
            limits = [SAFE, Limit(sequence.highest, f"the sequence {sequence.name}"), *sequence.limits]
            limits += _column_limits(sequence.plain, children, tables)
            possible = sorted(limit for limit in limits if limit.highest <= sequence.highest)
            found.append(Counter(sequence, tuple(labels), numbers, tuple(possible), interleaved))
    return found


def _interleaved_flows(config: HubConfig, sequence: Sequence, by_table: Mapping[str, Flow]) -> tuple[Flow, ...]:
    """Only a rising sequence of PostgreSQL that fills a column as it is can have AUTO_INCREMENT as its counterpart."""
    flows = (by_table[place.table] for place in sequence.plain if place.table in by_table and sequence.sign > 0)
    return tuple(flow for flow in flows if is_interleaved(config, flow) and counts_in_ranges(config, flow.system))


def _name_of(flow: Flow, tables: Mapping[str, TableDefinition]) -> str:
    """A resource may name the default schema, which the catalogue does not."""
    short = flow.resource.partition(".")[2]
    return short if flow.resource not in tables and short in tables else flow.resource


def is_local_id(config: HubConfig, flow: Flow, column: str) -> bool:
    """Return whether the column has local ids, and its system takes them from no range."""
    is_free = is_local(config, flow.entity) and config.systems[flow.system].ids != "ranges"
    return is_free and column == column_of(flow.key_paths[0])


def _column(tables: Mapping[str, TableDefinition], place: Place) -> Column | None:
    return tables[place.table].column(place.column) if place.table in tables else None


def _kind(tables: Mapping[str, TableDefinition], place: Place) -> str:
    return column.kind if (column := _column(tables, place)) else ""


def _children(
    config: HubConfig, flows: Mapping[str, Flow], tables: Mapping[str, TableDefinition], sequences: Sequences
) -> dict[Place, list[Place]]:
    """The columns that refer to each: by a foreign key, by the hub file, or by their names.  `flows` are by table."""
    children = defaultdict(list)
    for parent, child in sequences.references():
        children[parent].append(child)
    for table in tables.values():
        for key in table.foreign_keys:
            for referenced, column in zip(key.referenced, key.columns, strict=False):
                children[Place(key.table, referenced)].append(Place(table.name, column))
    keys = {flow.entity: Place(name, column_of(flow.key_paths[0])) for name, flow in flows.items()}
    for name, flow in flows.items():
        for field, entity in flow.foreign_keys.items():
            if entity in keys:
                children[keys[entity]].append(Place(name, column_of(path_of(config, flow, field))))
    for each in undeclared_references(list(tables.values())):
        is_explained = each.table in flows and each.column in config.entities[flows[each.table].entity].loose_keys
        for name in () if is_explained else each.parents:
            if name in flows:
                children[keys[flows[name].entity]].append(Place(each.table, each.column))
    return children


def _column_limits(
    places: Iterable[Place], children: Mapping[Place, list[Place]], tables: Mapping[str, TableDefinition]
) -> Iterator[Limit]:
    pending = list(places)
    seen = set(pending)
    while pending:
        place = pending.pop()
        if (column := _column(tables, place)) and (highest := _highest_in(column)):
            yield Limit(highest, f"the type of {place.table}.{place.column}")
        pending += (new := [child for child in children.get(place, ()) if child not in seen])
        seen.update(new)


def _highest_in(column: Column) -> int | None:
    if column.size is None:
        return None
    if column.kind == "integer":
        return int(2 ** (8 * column.size - (not column.unsigned))) - 1
    if column.kind in ("decimal", "text"):
        return int(10 ** min(column.size - (column.scale or 0), 19)) - 1
    return 2**24 if column.kind == "float" and column.size == 4 else None
