"""Keeps one row for each state of a record, with the period in which it held."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import refusals, values
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.writer import Writer
from crdtsync.hub.connectors.sql.refusals import Results
from crdtsync.hub.kit.batching import chunks

ROWS_AT_ONCE = 100


class _Period(NamedTuple):
    start: datetime
    end: datetime | None
    is_current: bool
    version: int
    is_same: bool  # it has the values of the write


class HistoryWriter(Writer):
    def apply(self, batch: list[int]) -> Results:
        sql.require_columns(self.flow, self.table.columns, self.flow.options.history_columns)
        self.lock(self.keys[index] for index in batch)  # keeps a second hub out
        for some in chunks(batch, ROWS_AT_ONCE):
            rows = self.db.query(refusals.sendable(" UNION ALL ".join(map(self._last_period, some)), self.db.server))
            periods = {index: _Period(*rest) for index, *rest in rows}
            self.db.run([statement for index in some for statement in self._changes(index, periods.get(index))])
        return {}

    def _last_period(self, index: int) -> str:
        start, *others = map(quote, self.flow.options.history_columns)
        same = [self._has(name, value) for name, value in self.literals(self.writes[index].data).items()]
        columns = f"{index}, {start}, {', '.join(others)}, {' AND '.join(['TRUE', *same])}"
        rows = f"{self.table.sql} WHERE {self.key.identical(self.keys[index])}"
        return f"(SELECT {columns} FROM {rows} ORDER BY {start} DESC LIMIT 1)"

    def _has(self, name: str, literal: str) -> str:
        """Texts are compared exactly, whatever their collation."""
        column = self.table.columns[name]
        if column.type == "json" and not self.db.server.is_mariadb:
            return f"{quote(name)} <=> CAST({literal} AS JSON)"
        if column.type == "float":
            return f"{quote(name)} <=> CAST({literal} AS FLOAT)"
        if column.type == "vector":  # MySQL compares none
            return f"CAST({quote(name)} AS BINARY) <=> {literal}"
        if column.charset is None:
            return f"{quote(name)} <=> {literal}"
        return f"CAST(CONVERT({quote(name)} USING utf8mb4) AS BINARY) <=> CAST({literal} AS BINARY)"

    def _changes(self, index: int, last: _Period | None) -> Iterator[str]:
        write, rows = self.writes[index], self.key.identical(self.keys[index])
        start, end, current, version = self.flow.options.history_columns
        if write.erase:
            yield f"DELETE FROM {self.table.sql} WHERE {rows}"
            return
        if last and ((last.version or 0) >= write.version or (last.is_current and last.is_same and not write.deleted)):
            return
        boundary = self._boundary(write.time or time.time(), last)
        if last and last.is_current:
            # A deletion leaves its version on the last period, so that an older write cannot open another.
            closing = {end: boundary, current: False} | ({version: write.version} if write.deleted else {})
            assignments = ", ".join(f"{quote(name)} = {value}" for name, value in self.literals(closing).items())
            yield f"UPDATE {self.table.sql} SET {assignments} WHERE {rows} AND {quote(current)}"
        if not write.deleted:
            opening = {start: boundary, end: None, current: True, version: write.version}
            yield from self.insertions([write.data | opening], [self.keys[index]])

    def _boundary(self, seconds: float, last: _Period | None) -> datetime:
        """Periods never overlap and are never empty, even if the sources' clocks disagree."""
        column = self.table.columns[self.flow.options.valid_from_column]
        if column.type not in ("datetime", "timestamp"):
            raise values.Unfit(f"the column {column.name!r} must be a DATETIME or a TIMESTAMP")
        step = timedelta(microseconds=10 ** (6 - (column.scale or 0)))
        moment = datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None)
        moment -= (moment - datetime.min) % step
        return moment if last is None else max(moment, last.start + step, last.end or moment)
