"""Finds the values of a SQLite table that read like the record's, but are of another storage class.

Other systems return a value in the type of its column, so `sameness.same` takes the text '7' for the number 7 and for
the byte 0x37.  In SQLite these are three values, which one column can hold side by side.  No column turns bytes into
anything else or the reverse, and only a column with an affinity converts between text and numbers.

`same` also takes JSON's null for SQL's NULL, which a JSON column of any database keeps apart.
"""

from __future__ import annotations

from collections.abc import Container
from functools import cached_property
from typing import Any

from crdtsync.hub.config.ids import column_of
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.table_sources import columns_with_json_null
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.spec import Flow

CLASSES = {str: "text", bytes: "blob", int: "number", float: "number"}  # SQLite takes 7 and 7.0 for equal


class StorageClasses:
    """It serves one pass over a flow, and reads the table's definition only if two classes differ."""

    def __init__(self, connector: Connector, flow: Flow) -> None:
        self._connector, self._flow = connector, flow

    def differ(self, name: str, found: Any, written: Any) -> bool:
        """Return whether a column has a class in which it cannot have stored the written value."""
        if not _are_two_classes(found, written) or self._table is None:
            return False
        return _keeps_apart(self._flow, self._table.column(name), found, written)

    @cached_property
    def _table(self) -> TableDefinition | None:
        if self._connector.system.type != "sqlite" or not self._connector.can("catalogue"):
            return None
        return self._connector.catalogue().table(self._flow.resource)


class Nulls:
    """Tells SQL's NULL from JSON's in any database.  It serves one pass, like `StorageClasses`."""

    def __init__(self, connector: Connector, flow: Flow) -> None:
        self._connector, self._flow = connector, flow

    def differ(self, name: str, found: Any, written: Any) -> bool:
        """Return whether a column has one null although it would have stored the other."""
        is_other = (found is None and written is JSON_NULL) or (found is JSON_NULL and written is None)
        return is_other and name in self._columns_with_both

    @cached_property
    def _columns_with_both(self) -> Container[str]:
        """A JSON column that cannot be NULL gets JSON's null for it, and any other column gets NULL for that."""
        connector, resource = self._connector, self._flow.resource
        table = connector.catalogue().table(resource) if connector.can("catalogue") else None
        names = [
            column.name for column in (table.columns if table else ()) if column.kind == "json" and column.nullable
        ]
        return columns_with_json_null(connector.flows, resource, names, connector.keeps_json_null)


def has_other_class(work: Work, flow: Flow, field: str, found: Any, written: Any) -> bool:
    """Return `StorageClasses.differ` for a field of a table that the hub reads, by that table's stored model."""
    if flow.transform or not _are_two_classes(found, written):
        return False
    model = model_in(work.cached, flow.system, flow.resource)
    name = column_of(flow.map[field]) if field in flow.map else flow.column_for(field)
    column = model.table.column(name) if model else None
    return column is not None and column.dialect == "sqlite" and _keeps_apart(flow, column, found, written)


def _are_two_classes(found: Any, written: Any) -> bool:
    classes = {_class_of(found), _class_of(written)}
    return len(classes) == 2 and None not in classes


def _keeps_apart(flow: Flow, column: Column | None, found: Any, written: Any) -> bool:
    """Return whether a column converts neither of two classes into the other."""
    if column is None or column.kind == "json" or column.name in sql.key_columns(flow):
        return False  # the hub writes documents and keys as text
    return bytes in (type(found), type(written)) or not _has_affinity(column)


def _class_of(value: Any) -> str | None:
    """Return None for a null, and for a value that the connector has to convert, such as a date."""
    is_too_large = type(value) is int and not -(1 << 63) <= value < 1 << 63
    return None if is_too_large else CLASSES.get(type(value))


def _has_affinity(column: Column) -> bool:
    return bool(column.declared) and not (column.kind == "bytes" and "BLOB" in column.declared.upper())
