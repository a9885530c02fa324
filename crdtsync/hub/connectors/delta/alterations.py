"""Repeats a migration of a table's model in the lake.

A change of a column writes all files again, and one commit replaces them together with the schema.  Delta's column
mapping and type widening would spare that, but many readers refuse a table that has them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.delta import columns
from crdtsync.hub.connectors.delta.rows import Rows
from crdtsync.hub.connectors.delta.settings import declared_types
from crdtsync.hub.connectors.delta.storage import Storage, folder_name, reporting
from crdtsync.hub.connectors.delta.table import Table
from crdtsync.hub.kit.alterations import Alterations
from crdtsync.hub.kit.catalogue import Column, SchemaRefused
from crdtsync.hub.spec import Flow


class DeltaAlterations(Alterations):
    def __init__(
        self,
        storage: Storage,
        table_of: Callable[[str], Table],
        flows: Mapping[str, Flow],
        interrupted: threading.Event,
    ) -> None:
        """`flows` are by their resources."""
        self._storage, self._table_of, self._flows, self._interrupted = storage, table_of, flows, interrupted

    @contextmanager
    def _locked(self, resource: str) -> Iterator[Table]:
        """Gives the table, loaded."""
        table = self._table_of(resource)
        with reporting(self._storage), table.lock:
            table.load()
            if table.is_missing:
                raise SchemaRefused("the table is missing", is_passing=True)
            if obstacle := table.obstacle(self._flows[resource].options.mode):
                raise SchemaRefused(obstacle)
            yield table

    def rename_table(self, table: str, name: str) -> None:
        if folder_name(name) == folder_name(table):
            return
        if folder_name(name) in map(folder_name, self._flows):
            raise SchemaRefused("another table has that name")
        with self._locked(table) as found:
            found.move_to(folder_name(name))

    def rename_column(self, table: str, column: str, name: str) -> None:
        with self._locked(table) as found:
            others = (*columns.OWN, *(each for each in found.schema.names if each != column))
            if name.lower() in map(str.lower, others):
                raise SchemaRefused(f"the name {name!r} is taken by another column, whatever its case")
            self._replace(table, column, _field(found, column).with_name(name), lambda values: values)

    def widen_column(self, table: str, column: Column) -> None:
        """A type in the flow's `columns` comes first."""
        with self._locked(table) as found:
            old, declared = _field(found, column.name), declared_types(self._flows[table]).get(column.name)
            if declared == columns.type_of_field(old):
                raise SchemaRefused(f"the flow's `columns` gives it the type {declared}")
            (new,) = columns.fields_of({column.name: declared or columns.type_like(column)})
            if columns.type_of_field(new) == columns.type_of_field(old):
                return
            for rows in self._until_interrupted(Rows(found, ()).every(pa.schema([old]))):
                _converted(rows[0], old, new)  # so that a refusal leaves no files behind
            self._replace(table, column.name, new, lambda values: _converted(values, old, new))

    def _replace(self, resource: str, name: str, field: Any, convert: Callable[[Any], Any]) -> None:
        """Put a field in a column's place, with the column's values as `convert` gives them."""
        table = self._table_of(resource)
        place = table.schema.get_field_index(name)
        schema = columns.with_former_name(table.schema.set(place, field), name, field.name)
        keys = [field.name if each == name else each for each in sql.key_columns(self._flows[resource])]
        parts = self._until_interrupted((rows := Rows(table, keys)).every(table.schema))
        changed = (part.set_column(place, field, convert(part[place])) for part in parts)
        rows.overwrite((pa.table(part.columns, schema=schema) for part in changed), schema)

    def _until_interrupted(self, parts: Iterator[Any]) -> Iterator[Any]:
        for part in parts:
            if self._interrupted.is_set():
                raise Unavailable("The hub is stopping, and alters the table after its next start.")
            yield part


def _field(table: Table, name: str) -> Any:
    if name not in table.schema.names:
        raise SchemaRefused(f"it has no column {name!r}", is_passing=True)
    return table.schema.field(name)


def _converted(values: Any, old: Any, new: Any) -> Any:
    """As if they were written to the new column.  Raises SchemaRefused if one would not stay the same."""
    plain = columns.values_of(pa.table([values], [old.name]), [old])
    array, unfit = columns.to_array(new, [row[old.name] for row in plain], is_key=False)
    if unfit:
        raise SchemaRefused(f"not all values of {old.name!r} fit the type {columns.type_of_field(new)}")
    return array
