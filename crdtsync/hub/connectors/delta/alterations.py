"""Repeats a migration of a table's model in the lake.

A change of a column writes all files again, and one commit replaces them together with the schema.  Delta's column
mapping and type widening would spare that, but many readers refuse a table that has them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.delta import columns, conversion
from crdtsync.hub.connectors.delta.rows import Rows
from crdtsync.hub.connectors.delta.settings import declared_types
from crdtsync.hub.connectors.delta.storage import Storage, folder_name, reporting
from crdtsync.hub.connectors.delta.table import Table
from crdtsync.hub.kit.alterations import Alterations, PastValuesUnfit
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
        """`flows` are by their resources.  A table whose model was dropped has none."""
        self._storage, self._table_of, self._flows, self._interrupted = storage, table_of, flows, interrupted

    @contextmanager
    def _locked(self, resource: str) -> Iterator[Table]:
        """Gives the table, loaded."""
        table = self._table_of(resource)
        with reporting(self._storage), table.lock:
            table.load()
            if table.is_missing:
                raise SchemaRefused("the table is missing", is_passing=True)
            if obstacle := table.obstacle():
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
        if declared := declared_types(self._flows[table]).get(column.name):
            raise SchemaRefused(f"the flow's `columns` gives it the type {declared}")
        self.convert_column(table, column)

    def convert_column(self, table: str, column: Column) -> None:
        """A type in the flow's `columns` comes first.  A wider one stays if a value needs it, as a past version may."""
        with self._locked(table) as found:
            old, declared = _field(found, column.name), declared_types(self._flows[table]).get(column.name)
            (new,) = columns.fields_of({column.name: declared or columns.type_like(column)})
            if columns.type_of_field(new) == columns.type_of_field(old):
                return
            parts = self._until_interrupted(Rows(found, ()).every(pa.schema([old])))
            if all(conversion.converted(rows[0], old, new) is not None for rows in parts):  # before any file is written
                self._replace(table, column.name, new, lambda values: conversion.converted(values, old, new))
            elif not conversion.holds_all_of(old, new):
                refusal = PastValuesUnfit if found.mode == "history" else SchemaRefused
                raise refusal(f"not all values of {old.name!r} fit the type {columns.type_of_field(new)}")

    def count_rows(self, table: str, column: str = "") -> int:
        """Each version of a history counts."""
        with self._locked(table) as found:
            parts = Rows(found, ()).every(pa.schema([_field(found, column or columns.KEY)]))
            return sum(len(rows) - (rows[0].null_count if column else 0) for rows in self._until_interrupted(parts))

    def digest_rows(self, table: str) -> str:
        with self._locked(table) as found:
            return found.digest

    def save_columns(self, table: str, names: Sequence[str], saved_as: str) -> None:
        """With the hub's own columns, which tell the versions of a history apart."""
        saved = self._table_of(saved_as)
        with self._locked(table) as found, saved.lock:
            kinds = {name: columns.type_of_field(_field(found, name)) for name in names}
            saved.load()
            if saved.is_missing:
                saved.create(found.mode, kinds)
            if obstacle := saved.obstacle(found.mode):
                raise SchemaRefused(f"{saved_as} is in the way: {obstacle}")
            if not saved.files():  # also after a kill since its creation
                Rows(saved, ()).overwrite(self._until_interrupted(Rows(found, ()).every(saved.schema)), saved.schema)

    def drop_column(self, table: str, column: str) -> None:
        with self._locked(table) as found:
            if column in found.schema.names:
                remaining = found.schema.remove(found.schema.get_field_index(column))
                schema = columns.with_former_name(remaining, column, "")
                rows = Rows(found, sql.key_columns(self._flows[table]))
                rows.overwrite(self._until_interrupted(rows.every(schema)), schema)

    def drop_table(self, table: str, saved_as: str = "", unless_digest: str = "") -> None:
        """A history is saved in any case, since no new copy could bring its past versions back."""
        found = self._table_of(table)
        with reporting(self._storage), found.lock:
            found.load()
            if obstacle := found.obstacle():
                raise SchemaRefused(obstacle)
            if saved_as and not found.is_missing and (found.digest != unless_digest or found.mode == "history"):
                found.move_to(folder_name(saved_as))
            else:
                found.drop()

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
