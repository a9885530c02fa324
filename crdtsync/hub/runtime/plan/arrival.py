"""Compares the rows with which a database joins with the records that the hub has had before it.

The other systems may be out of reach, as they are for a site, so their writes are not in the plan.  The records show
what they will get.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from crdtsync.hub.config.ids import column_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.effects import EXAMPLES_MAX
from crdtsync.hub.kit.spelling import split_key
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, KeySet
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.link import Link


@dataclass
class ArrivingTable:
    """The comparison of one table.  "Here" is the joining database, and "there" are the hub's earlier records."""

    table: str
    paired: int = 0
    only_here: int = 0
    only_there: int = 0
    examples: list[str] = field(default_factory=list)  # keys of the rows that are only here
    # The paired rows with an equal counter, although a row that only one side has refers to them.  Both sides may have
    # changed that counter by the same amount.
    doubtful_counters: int = 0
    counter_examples: list[str] = field(default_factory=list)  # such as "1: quantity 99"


class Arrival:
    """Make it before the system is read into the plan's copy, and call `tables` afterwards."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._entities = pipeline, pipeline.config.entities
        routes = pipeline.routes.values()
        self._routes = [route for route in routes if route.flow.system == system and route.flow.inbound]
        self._earlier = {route.flow.entity: self._existing_keys(route.flow.entity) for route in self._routes}

    def _existing_keys(self, entity: str) -> KeySet:
        store, found = self._pipeline.state, KeySet()
        for keys in chunks(record_keys(store, entity), KEYS_AT_ONCE):
            records = zip(keys, load_published(store, entity, keys), strict=True)
            found.update(key for key, record in records if record.exists)
        return found

    def tables(self) -> list[ArrivingTable]:
        """Return the comparison of each table that the system reads."""
        referred: dict[str, set[str]] = {entity: set() for entity in self._earlier if self._counters(entity)}
        tables = [self._compare_rows(route, referred) for route in self._routes]
        for route, table in zip(self._routes, tables, strict=True):
            if keys := referred.get(route.flow.entity):
                self._compare_counters(route, sorted(keys), table)
        return tables

    def _counters(self, entity: str) -> list[str]:
        return [name for name, each in self._entities[entity].fields.items() if each.merge == "sum"]

    def _compare_rows(self, route: Route, referred: dict[str, set[str]]) -> ArrivingTable:
        """Count the rows, and add to `referred`, by entity, the keys to which the unpaired ones refer."""
        entity = self._entities[route.flow.entity]
        table = ArrivingTable(route.flow.resource or entity.name)
        parents = {name: parent for name, parent in entity.foreign_keys.items() if parent in referred}
        for record, link in self._existing(route, record_keys(self._pipeline.state, entity.name)):
            if self._is_new(record):
                table.only_here += 1
                table.examples = [*table.examples, record.key][:EXAMPLES_MAX]
            elif link.exists:
                table.paired += 1
                continue
            else:
                table.only_there += 1
            for name, parent in parents.items():
                if (key := _value_of(route, record, name)) is not None:
                    referred[parent].add(key)
        return table

    def _compare_counters(self, route: Route, keys: list[str], table: ArrivingTable) -> None:
        counters = self._counters(route.flow.entity)
        for record, link in self._existing(route, iter(keys)):
            values = record.merged.values
            equal = [name for name in counters if values.get(name) is not None and link.known.get(name) == values[name]]
            if equal and link.exists and not self._is_new(record):
                table.doubtful_counters += 1
                example = f"{record.key}: {equal[0]} {values[equal[0]]}"
                table.counter_examples = [*table.counter_examples, example][:EXAMPLES_MAX]

    def _is_new(self, record: Record) -> bool:
        return bool(self._earlier[record.entity].absent([record.key]))

    def _existing(self, route: Route, keys: Iterator[str]) -> Iterator[tuple[Record, Link]]:
        """Yield those of the records that exist, each with the route's link."""
        for page in chunks(keys, KEYS_AT_ONCE):
            with self._pipeline.work() as work:
                records = (each for each in work.records(route.flow.entity, page) if each.merged.exists)
                found = [(record, work.link(record, route.link_prefix)) for record in records]
            yield from found


def _value_of(route: Route, record: Record, name: str) -> str | None:
    """Return a foreign key as text.  It is a field, or a column of the record's key."""
    if name in record.merged.values:
        value = record.merged.values[name]
        return None if value is None else str(value)
    columns = [column_of(path) for path in route.flow.key_paths]
    return dict(zip(columns, split_key(record.key, len(columns)), strict=False)).get(name)
