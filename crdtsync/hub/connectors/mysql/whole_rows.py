"""Reads whole rows with their cascades, and puts them back."""

from __future__ import annotations

from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.sql_rows import SqlRows


class MySQLRows(SqlRows):
    def __init__(self, schema: Schema) -> None:
        self._schema = schema
