"""The tables of a system's flows, as one connection sees them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.mysql.charsets import Charsets
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.declared_types import DeclaredType
from crdtsync.hub.connectors.mysql.exact.listing import LastReading, Listing
from crdtsync.hub.connectors.mysql.rows import Source
from crdtsync.hub.connectors.mysql.tables import Column, Descriptions, Relation, Tables
from crdtsync.hub.connectors.sql.table_sources import columns_with_json_null
from crdtsync.hub.spec import Flow


class Schema:
    def __init__(
        self,
        db: Database,
        flows: Sequence[Flow],
        keeps_json_null: Callable[[Flow], bool],
        notes: Callable[[], Notes] = Notes,
    ) -> None:
        """`notes` returns those that the system's connectors share."""
        self.db, self.flows, self._keeps_json_null = db, flows, keeps_json_null
        self.notes = notes
        home, resources = db.address.database, [flow.resource for flow in flows]
        self.tables = Tables(db, resources, lambda: notes().shared(f"tables/{home}", Descriptions))
        self.listing = Listing(self.tables, lambda: notes().shared(f"objects/{home}", LastReading))
        self.reader, self.charsets = self.tables.reader, Charsets(db)
        self._sources: dict[str, Source] = {}
        self.has_logged_rename = False  # the stream has passed one that `migrations` may not have traced

    def source(self, resource: str, described: Relation | None = None) -> Source:
        """With the columns that the table has now.  It is the same object while they stay.  Raises Unavailable."""
        table, known = described or self.tables.require(resource), self._sources.get(resource)
        json_nulls = self.json_nulls(resource, table.columns)
        if known is None or known.table is not table or known.json_nulls != json_nulls:
            known = self._sources[resource] = Source(resource, table, self.flows, self.charsets, json_nulls)
        return known

    def json_nulls(self, resource: str, columns: Mapping[str, Column | DeclaredType]) -> dict[str, bool]:
        """Return `columns_with_json_null` for the JSON columns among these."""
        as_json = [name for name, column in columns.items() if column.type == "json"]
        return columns_with_json_null(self.flows, resource, as_json, self._keeps_json_null) if as_json else {}
