"""Reads whole rows with their cascades, and puts them back."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.sql_rows import SqlRows
from crdtsync.hub.spec import Flow


class PostgresRows(SqlRows):
    def __init__(self, db: Database, flows: Sequence[Flow]) -> None:
        self._db, self._flows = db, flows
