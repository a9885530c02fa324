"""The tables that the stream follows, and the flows that it cannot read now."""

from __future__ import annotations

import pymysql

from crdtsync.hub.connector import Gap, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import declared_types, horizon, queries, requirements
from crdtsync.hub.connectors.mysql.database import DENIED, error_number, error_text
from crdtsync.hub.connectors.mysql.freshness import Freshness
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.rows import Source
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Name


class Watch:
    def __init__(self, schema: Schema, position: Position) -> None:
        self.schema, self._position = schema, position
        self._flows = [flow for flow in schema.flows if flow.inbound]
        self.names = {flow.resource: schema.tables.name_of(flow.resource) for flow in self._flows}
        self.sources: dict[Name, list[Source]] = {}  # `table` and `database.table` can be two resources
        self.blocked: dict[str, str] = {}  # by flow, why
        self.blocked_at_first = [self.names[f.resource] for f in self._flows if f.first_resource in position.blocked]
        self._freshness = Freshness()

    def is_current(self) -> bool:
        """Return whether a look would find nothing new.  That takes one small request."""
        reader = self.schema.reader
        if self.blocked or self._freshness.has_expired:
            return False
        with reader.one_look():
            reader.expect([queries.COUNTERS])
            return not any(requirements.server_obstacles(reader)) and self._freshness.holds(reader)

    def look(self) -> list[Gap]:
        """Read the tables' definitions.  Returns the gaps of those that can be read again."""
        reader = self.schema.reader
        with reader.one_look():
            reader.expect([queries.COUNTERS, horizon.showing_status(reader.db)])
            self.schema.tables.expect_usual()
            for obstacle in requirements.server_obstacles(reader):
                raise Unavailable(obstacle)
            self._freshness = self._freshness.renewed(reader)
            return self._follow_tables(horizon.log_status(reader))

    def _follow_tables(self, status: horizon.LogStatus) -> list[Gap]:
        reasons = {}
        self.sources = {}
        for resource, name in self.names.items():
            try:
                source = self._source(resource, status)
            except Unavailable as error:
                reasons[resource] = str(error)
            else:
                self.sources.setdefault(name, []).append(source)
                declared_types.remember(self.schema.notes(), source)
        self.blocked = {flow.name: reasons[flow.resource] for flow in self._flows if flow.resource in reasons}
        if reasons and not self.sources:  # the log keeps the changes meanwhile
            raise Unavailable(next(iter(reasons.values())))
        firsts = {flow.resource: flow.first_resource for flow in self._flows}
        returned = [name for name, first in firsts.items() if first in self._position.blocked and name not in reasons]
        self._position.blocked = [firsts[resource] for resource in reasons]
        return [Gap(f"The table {resource} could not be read for a while.", resource=resource) for resource in returned]

    def _source(self, resource: str, status: horizon.LogStatus) -> Source:
        try:
            source = self.schema.source(resource)
        except pymysql.MySQLError as error:
            if error_number(error) not in DENIED:
                raise
            raise Unavailable(f"MySQL: {error_text(error)}. `crdtsync hub check` shows what to change.") from None
        for flow in source.readers:
            sql.require_columns(flow, source.table.columns)
        if obstacle := requirements.table_obstacle(source.table, status):
            raise Unavailable(obstacle)
        source.restores = self._position.restores
        return source
