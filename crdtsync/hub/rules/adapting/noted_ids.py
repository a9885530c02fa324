"""Remembers which id the hub has written for a value, in a table that it only writes.

An order's line keeps the SKU under which it was sold, while its row has the product's id.  Once the product has
another SKU, or another product has this one, a lookup no longer leads from the one to the other.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.spelling import joined_key, key_text
from crdtsync.hub.spec import Flow

Row = Mapping[str, Any]


class NotedIds:
    """Has the notes for one column.  They hold for the rows that agree in the other columns of the key."""

    def __init__(self, notes: Notes, flow: Flow, column: str) -> None:
        self._notes, self._table, self._column = notes, flow.resource, column
        self._scope = [name for name in sql.columns_in(flow.key_paths) if name != column]

    def id_in(self, record: Row) -> str | None:
        """Return the id that was written for the value in this record."""
        return self._get("id", record)

    def value_in(self, row: Row) -> str | None:
        """Return the value for which the id in this row was written."""
        return self._get("value", row)

    def note(self, record: Row, id: Any) -> None:
        if id is not None and (value := record.get(self._column)) is not None:
            self._notes.put(self._name("id", record, value), key_text(id))
            self._notes.put(self._name("value", record, id), key_text(value))

    def forget(self, record: Row) -> None:
        if (id := self.id_in(record)) is not None:
            if not self.has_lost_row(record):
                self._notes.put(self._name("value", record, id), None)
            self._notes.put(self._name("id", record, record[self._column]), None)

    def has_lost_row(self, record: Row) -> bool:
        """Return whether the row of a record has since been written for another value that has the same id."""
        holder = self.value_in({**record, self._column: self.id_in(record)})
        return holder not in (None, key_text(record.get(self._column)))

    def _get(self, wanted: str, row: Row) -> str | None:
        given = row.get(self._column)
        return None if given is None else self._notes.get(self._name(wanted, row, given))

    def _name(self, wanted: str, row: Row, given: Any) -> str:
        parts = [self._table, self._column, *(key_text(row.get(name)) for name in self._scope), key_text(given)]
        return f"{wanted} for {joined_key(parts)}"
