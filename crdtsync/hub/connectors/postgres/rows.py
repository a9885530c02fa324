"""Rows as events, and their versions.

A change's version is the LSN of its transaction's commit record, followed by its number within the transaction.  Only
commit LSNs rise in commit order; the LSNs of rows do not.  A row that was read at some LSN has the number 0, so it
follows every earlier commit and precedes every later one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from decimal import Decimal
from functools import cached_property
from typing import Any

from crdtsync.hub._native import packed_events, read_events
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.sql.table_sources import TableSource
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.spec import Flow

NUMBER_BITS = 12  # leaves 2 PiB of log within 63 bits
NUMBER_MAX = (1 << NUMBER_BITS) - 1  # later changes share it, and are `current`, so that each overrides the last
# A change of key among those adds this much, so that it is recognised when its transaction is read again.
KEY_CHANGE_STEP = Decimal("1e-9")


def version_at(lsn: int, offset: int) -> int:
    return (lsn + offset) << NUMBER_BITS


def lsn_of(version: Any, offset: int) -> int:
    return (int(version) >> NUMBER_BITS) - offset


def _needs_whole_rows(flow: Flow) -> bool:
    """Whether an UPDATE may be the first that the hub takes of a record, or a value may depend on several columns."""
    computes = any(len(sql.columns_in([path])) > 1 for path in flow.map.values())
    return bool(flow.where or flow.transform or flow.movements or not flow.backfill or computes)


class Source(TableSource):
    table: Relation

    def __init__(self, resource: str, table: Relation, flows: Sequence[Flow]) -> None:
        super().__init__(resource, table, flows)
        mapped = {name for flow in self.readers for _, name in sql.missing_columns(flow, ())}
        self.replicated = {name for name, column in table.columns.items() if name in mapped and not column.generated}
        # A deletion reports only the replica identity.  If that is not the key, the hub finds the record by alias.
        self.alias = [] if self.outbox or set(self.keys) <= set(table.identity) else table.identity
        unique = [index for index in table.indexes if index.unique and set(index.columns) <= set(self.keys)]
        self.always_unique = any(index.immediate for index in unique)
        self.unique_at_commit = self.is_unique and not self.always_unique and not self.outbox
        self.plain = self.plain and not (self.alias or self.unique_at_commit)

    @property
    def splits_moves(self) -> bool:
        """Return whether the log may show a change of key as a DELETE and an INSERT."""
        return self.table.partitioned and not (self.is_keyless or self.outbox)

    @cached_property
    def used(self) -> set[str]:
        """The columns that the flows read."""
        return {name for flow in self.readers for name in sql.used_columns(flow, self.table.columns)}

    @cached_property
    def needed(self) -> set[str]:
        """The columns that must be read from the table if a change lacks them."""
        columns = self.table.columns
        whole = [flow for flow in self.readers if _needs_whole_rows(flow)]
        generated = {name for name in self.used if columns[name].generated}
        return generated.union(*(sql.used_columns(flow, columns) for flow in whole))

    @cached_property
    def locator(self) -> list[str]:
        """The columns by which the row of a change can be found."""
        choices = [] if self.is_keyless else [*(index.columns for index in self.table.row_keys), self.keys]
        return next((names for names in choices if not any(self.table.columns[n].generated for n in names)), [])

    def complete(self, event: Event) -> Event:
        if self.unique_at_commit and event.type == "insert":
            event.previous = dict.fromkeys(self.keys)
        if self.alias:
            event.ref = f"{self.resource}:{[str(event.data.get(name)) for name in self.alias]}"
            event.aliases = [event.ref]
        return super().complete(event)

    def scanned(self, rows: Iterable[Sequence[Any]], version: int) -> list[Event]:
        """`read`, for rows that may reach the store without being decoded.  Further columns are left out."""
        if not self.plain:
            return self.read([row[: len(self.table.parsers)] for row in rows], version)
        return packed_events(self.resource, self.table.parsers, rows, version, PackedEvent)

    def read(self, rows: Iterable[Sequence[Any]], version: int, *, own: bool = False) -> list[Event]:
        """The events for rows that a query returned as text."""
        kind = PackedEvent if own else Event  # of the hub's own write, mostly only the changed columns are read
        events = read_events(self.resource, self.table.parsers, rows, version, own, kind)
        return events if self.plain else [self.complete(event) for event in events]
