"""Reads whole rows with their cascades, and puts them back."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors.sql_rows import SqlRows
from crdtsync.hub.connectors.sqlite.database import Database
from crdtsync.hub.spec import Flow


class SQLiteRows(SqlRows):
    def __init__(self, database: Database, flows: Sequence[Flow]) -> None:
        self._database, self._flows = database, flows
