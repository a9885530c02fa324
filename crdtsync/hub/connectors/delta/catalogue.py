"""The tables of a lake, for `table_like` and `hub init`.  They have no keys, constraints or defaults."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress

from crdtsync.hub.connectors.delta import columns
from crdtsync.hub.connectors.delta.alterations import DeltaAlterations
from crdtsync.hub.connectors.delta.settings import declared_types
from crdtsync.hub.connectors.delta.storage import Storage, reporting
from crdtsync.hub.connectors.delta.table import Table
from crdtsync.hub.kit.alterations import Alterations
from crdtsync.hub.kit.catalogue import Catalogue, Column, TableDefinition
from crdtsync.hub.spec import COPIES, Flow


class DeltaCatalogue(Catalogue):
    def __init__(self, storage: Storage, table_of: Callable[[str], Table], flows: Sequence[Flow]) -> None:
        self._storage, self._table_of, self._flows = storage, table_of, {flow.resource: flow for flow in flows}
        self._interrupted = threading.Event()

    def alterations(self) -> Alterations:
        return DeltaAlterations(self._storage, self._table_of, self._flows, self._interrupted)

    def interrupt(self) -> None:
        self._interrupted.set()

    def tables(self) -> list[TableDefinition]:
        found = []
        with reporting(self._storage):
            for name in self._storage.names(""):
                with suppress(NotADirectoryError):
                    found.append(self._described(name))
        return list(filter(None, found))

    def table(self, name: str) -> TableDefinition | None:
        with reporting(self._storage):
            return self._described(name)

    def _described(self, name: str) -> TableDefinition | None:
        (table := self._table_of(name)).glance()
        if table.is_missing:
            return None
        found = tuple(columns.described(field) for field in table.schema if field.name not in (*columns.OWN, COPIES))
        # The hub fills a new table again only if the one that was in its place had columns.
        return TableDefinition(name, found or (Column(columns.KEY, "text"),), unsupported=table.obstacle())

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        with reporting(self._storage):
            for wanted in tables:
                (table := self._table_of(wanted.name)).load()
                if table.is_missing:
                    flow = self._flows[wanted.name]
                    kinds = {column.name: columns.type_like(column) for column in wanted.columns}
                    table.create(flow.options.mode, kinds | declared_types(flow))

    def add_column(self, table: str, column: Column) -> None:
        flow, found = self._flows[table], self._table_of(table)
        with reporting(self._storage), found.lock:
            found.load()
            if not found.obstacle(flow.options.mode):
                found.add_columns({column.name: declared_types(flow).get(column.name) or columns.type_like(column)})

    def allow_null(self, table: str, column: str) -> None:
        """All columns do."""
