"""Rows as events, and their versions.

A change's version is the number of transactions before its own, followed by its number within the transaction.  That
count comes from the GTIDs, so it is the same on a replica.  A row that is read after so many transactions has the
number 0: it follows all their changes, and precedes all later ones.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub._native import MySQLColumns
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.mysql import details, values
from crdtsync.hub.connectors.mysql.charsets import Charsets
from crdtsync.hub.connectors.mysql.tables import QUOTED, Relation
from crdtsync.hub.connectors.mysql.values import Parser
from crdtsync.hub.connectors.sql.table_sources import TableSource
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.spec import Flow

NUMBER_BITS = 20  # a transaction with more changes counts as several; see `Position.offset`


def version_at(count: int, offset: int) -> int:
    return (count + offset) << NUMBER_BITS


def compiled_columns(columns: Iterable[tuple[str, Parser | None, int, int, int, int, int]]) -> MySQLColumns | None:
    """None if a name is not valid text."""
    with suppress(UnicodeError):
        return MySQLColumns(codec.COMPILED, list(columns))
    return None


class RowFormat:
    """Some columns of a table in a SELECT."""

    def __init__(
        self, table: Relation, names: Iterable[str], charsets: Charsets, json_nulls: Mapping[str, bool] | None = None
    ) -> None:
        columns = [table.columns[name] for name in names]
        self.selections = [values.selection(column) for column in columns]
        self.sql = ", ".join(self.selections)
        kept = json_nulls or {}
        self._parsers = [
            (c.name, values.parser_of(c, charsets, keeps_null=c.name in kept, keeps_text=kept.get(c.name, False)))
            for c in columns
        ]
        self.compiled = compiled_columns(
            (name, parse, values.form_of(table.columns[name], keeps_text=kept.get(name, False)), 0, 0, 0, 0)
            for name, parse in self._parsers
        )

    def parse(self, row: Sequence[bytes | None] | bytes) -> dict[str, Any]:
        """Further values after the columns are ignored.  Bytes are a row that `compiled` has packed."""
        packed = row if isinstance(row, bytes) else self.compiled and self.compiled.packed(row)
        data: dict[str, Any] = codec.unpack(packed) if packed else self.parse_unusual(row)
        return data

    def parse_unusual(self, row: Sequence[Any]) -> dict[str, Any]:
        """Parse a row that `compiled` declines, since it is large or has a name or value that cannot be packed."""
        pairs = zip(self._parsers, row, strict=False)
        return {name: None if raw is None else parse(raw) for (name, parse), raw in pairs}


def _inputs_of(table: Relation, names: Iterable[str]) -> set[str]:
    """Return the ordinary columns on which the generated ones among these depend."""
    generated, inputs = [name for name in names if name in table.columns and table.columns[name].generated], set()
    for name in generated:  # which grows
        used = {details.unquoted(each) for each in re.findall(QUOTED, details.column_line(table, name))}
        for column in (table.columns[each] for each in used.difference(generated) if each in table.columns):
            if column.generated:
                generated.append(column.name)
            else:
                inputs.add(column.name)
    return inputs


class Source(TableSource):
    table: Relation

    def __init__(
        self, resource: str, table: Relation, flows: Sequence[Flow], charsets: Charsets, json_nulls: Mapping[str, bool]
    ) -> None:
        super().__init__(resource, table, flows)
        self.json_nulls = json_nulls
        self.format = RowFormat(table, table.columns, charsets, json_nulls)
        self.locator = table.key  # the columns that find a row
        self.key_inputs = _inputs_of(table, self.keys)  # the columns from which the server computes the key

    def hides_former_key(self, operation: str, old: dict[str, Any] | None, row: dict[str, Any]) -> bool:
        """Return whether a change may have ended a generated key that the log lacks, as that of MariaDB 11.8 does."""
        before = row if operation == "delete" else old
        if before is None or all(name in before for name in self.keys):
            return False
        return old is None or any(
            name in row and (name not in old or old[name] != row[name]) for name in self.key_inputs
        )

    def can_complete(self, operation: str, old: dict[str, Any] | None, row: dict[str, Any]) -> bool:
        """Whether a change that lacks columns has enough to name its record, or to find its row in the table."""
        has_keys = all(name in row for name in self.keys)
        if operation == "delete":
            return has_keys
        if old is not None and any(name in row for name in self.keys) and not all(name in old for name in self.keys):
            return False  # the key may have changed
        return bool(self.locator) and not self.outbox and all(name in row for name in self.locator)

    def event(self, data: dict[str, Any], version: int, *, own: bool = False) -> Event:
        """For a row that was read from the table."""
        event = Event(self.resource, data, version=version, current=True, own=own)
        return event if self.plain else self.complete(event)

    def events(self, rows: Iterable[Sequence[bytes | None] | bytes], version: int) -> list[Event]:
        """For the rows of a scan, which stay packed where they can."""
        if self.plain and (columns := self.format.compiled):
            return columns.read_events(rows, self.format.parse_unusual, self.resource, version, PackedEvent)
        return [self.event(self.format.parse(row), version) for row in rows]
