"""Adds the statements for one table to a script, and makes results of their answers."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.mysql import gtids, values
from crdtsync.hub.connectors.mysql.at_once.script import Rows, Script, requirement
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.rows import version_at
from crdtsync.hub.connectors.mysql.tables import Column
from crdtsync.hub.connectors.mysql.updates import ROWS_AT_ONCE, adds_exactly
from crdtsync.hub.connectors.mysql.whole_rows import MySQLRows
from crdtsync.hub.connectors.mysql.writer import Writer
from crdtsync.hub.connectors.sql.expectations import as_stale, guarded_columns
from crdtsync.hub.connectors.sql.multisets import Multiset
from crdtsync.hub.connectors.sql.refusals import OK
from crdtsync.hub.connectors.sql.single_requests import Changes, NeedsSteps, changes_of
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.single_requests import Call

PLAIN_TYPES: dict[type, tuple[str, ...]] = {
    bool: ("tinyint",),
    int: tuple(values.INTEGERS),
    Decimal: ("decimal",),
    str: ("varchar", "tinytext", "text", "mediumtext", "longtext", "enum"),
    date: ("date",),
    datetime: ("datetime", "timestamp"),
}


class TableScript(Writer):
    """Serves one call for a table with a key."""

    def add_to(self, script: Script, call: Call) -> None:
        """Raises NeedsSteps, and Unfit."""
        changes = changes_of(call, self.table.columns)
        if not self.table.has_transactions:
            raise NeedsSteps
        self.writes, self._script = call.writes, script
        self._stored: Rows = []
        self._log_end: Rows = []
        self._edited: Rows = []  # of each compared write: its index, and a flag for each of its `_edits`
        self._edits: dict[int, dict[str, str]] = {}  # by write and column, the condition for leaving it alone
        self._add_changes(changes)

    def _add_changes(self, changes: Changes) -> None:
        script, stored = self._script, self.key.stored_as_given([write.key_data for write in self.writes])
        if stored is None or self.owners.has_claims or not self._is_unique:
            raise NeedsSteps
        self.keys = dict(enumerate(stored))
        for some in chunks(changes.updated, ROWS_AT_ONCE):
            self._add_comparison(some)
        for key in (stored[index] for index in changes.deleted):
            script.statements.append(f"DELETE FROM {self.table.sql} WHERE {self.key.identical(key)}")
        live = sorted(changes.updated + changes.inserted)
        script.statements += self._statements(live, {stored[index] for index in changes.updated})
        # Not at the end of the transaction: what the triggers of later tables do to these rows is an edit.
        if live and self._offset is not None:
            variable = "gtid_binlog_pos" if self.db.server.is_mariadb else "gtid_executed"
            script.ask(self._log_end, [f"SELECT @@global.{variable}"])
            script.ask(self._stored, self.key.selects(self.source.format.sql, [stored[index] for index in live], ""))

    def _add_comparison(self, batch: list[int]) -> None:
        """Lock the rows of some updates, require that all exist, and ask which columns have been edited."""
        script, keys = self._script, [self.keys[index] for index in batch]
        cases = [f"WHEN {self.key.identical(self.keys[index])} THEN {self._prepare_update(index)}" for index in batch]
        locking = "FOR UPDATE" if self.db.server.is_mariadb else "FOR UPDATE NOWAIT"
        script.statements.append(self.key.counting(f"CASE {' '.join(cases)} END", keys, "@crdtsync_found", locking))
        script.statements.append(requirement(f"@crdtsync_found = {len(batch)}"))
        if guarded := [index for index in batch if self._edits[index]]:
            flags = {index: ", ".join([str(index), *self._edits[index].values()]) for index in guarded}
            cases = [
                f"WHEN {self.key.equal(self.keys[index])} THEN concat_ws(' ', {flags[index]})" for index in guarded
            ]
            compared = [self.keys[index] for index in guarded]
            script.ask(self._edited, self.key.selects(f"CASE {' '.join(cases)} END", compared, locking))

    def _prepare_update(self, index: int) -> str:
        """Note what an update assigns and what it may leave alone.  Returns the condition that its row has to meet.

        Where a difference in SQL does not prove an edit, the row must have none, since `Expectations` has to decide.
        """
        write, columns = self.writes[index], self.table.columns
        amounts, expected = write.increments or {}, write.expected or {}
        if not all(adds_exactly(columns[name]) for name in amounts):
            raise NeedsSteps
        self._resolved[index], self._edits[index], required = write.changed | amounts, {}, []
        for name, old in self.literals({name: expected[name] for name in guarded_columns(write)}).items():
            column, value = columns[name], write.changed[name]
            is_known = f"({self._has(name, old)} OR {self._has(name, self.literals({name: value})[name])})"
            if _is_plain(column, expected[name]) and _is_plain(column, value):
                self._edits[index][name] = f"NOT {is_known}"
            else:
                required.append(is_known)
        return " AND ".join(required) or "1"

    def _has(self, name: str, literal: str) -> str:
        """Return the condition that a column has exactly this value, whatever its collation."""
        column = self.table.columns[name]
        if column.charset is not None:
            return f"CAST(CONVERT({quote(name)} USING utf8mb4) AS BINARY) <=> CAST({literal} AS BINARY)"
        if column.type in ("json", "float"):
            return f"{quote(name)} <=> CAST({literal} AS {column.type})"
        return f"{quote(name)} <=> {literal}"

    def _updates_to(self, batch: list[int], literals: dict[str, list[str]]) -> Iterator[str]:
        """A row in which every column may be left alone has its own statement, which then fires no trigger."""
        shared: list[int] = []
        for place, index in enumerate(batch):
            edits = {name: is_edited for name, is_edited in self._edits[index].items() if name in literals}
            for name, is_edited in edits.items():
                literals[name][place] = f"IF({is_edited}, {quote(name)}, {literals[name][place]})"
            if edits and len(edits) == len(literals):
                (update,) = super()._updates_to([index], _at(literals, [place]))
                yield f"{update} AND NOT ({' AND '.join(edits.values())})"
            else:
                shared.append(place)
        if shared:
            yield from super()._updates_to([batch[place] for place in shared], _at(literals, shared))

    def results(self) -> list[Result]:
        """Call it after the commit."""
        results = [OK] * len(self.writes)
        if self._log_end and self._offset is not None:
            logged = gtids.parse(self._log_end[0][0].decode(), is_mariadb=self.db.server.is_mariadb)
            version, indexes = version_at(logged.count, self._offset), {key: at for at, key in self.keys.items()}
            for row in (self.source.format.parse(raw[:-1]) for raw in self._stored):
                if (index := indexes.get(self.key.of_row(row))) is not None:
                    results[index] = Result("ok", "", self.source.event(row, version, own=True))
        for text, _ in self._edited:
            index, *flags = map(int, text.split())
            left_alone = [name for name, flag in zip(self._edits[index], flags, strict=True) if flag]
            results[index] = as_stale(results[index], left_alone)
        return results


class MultisetScript(TableScript):
    """Inserts the first copies of rows into a table without a key, and requires that it stores them as they are."""

    def _add_changes(self, changes: Changes) -> None:
        script, table = self._script, self.table.sql
        self._multiset = Multiset(MySQLRows(self.schema), self.flow, self.owners.notes, self.table)
        if self._multiset.have_notes(self.writes):
            raise NeedsSteps
        for some in chunks(self.writes, ROWS_AT_ONCE):
            new, (condition,) = self._multiset.first_copies(some)
            exact = " OR ".join(" AND ".join(self._has(*cell) for cell in self.literals(row).items()) for row in new)
            script.checks.append(requirement(f"NOT EXISTS (SELECT 1 FROM {table} WHERE {condition})"))
            script.statements += self.insertions(new)
            script.ask(self._stored, [f"SELECT {self.source.format.sql} FROM {table} WHERE {condition} AND ({exact})"])
            script.statements.append(requirement(f"FOUND_ROWS() = {len(new)}"))

    def results(self) -> list[Result]:
        return self._multiset.results_of_first_copies(self.writes, map(self.source.format.parse, self._stored))


def _at(literals: dict[str, list[str]], places: list[int]) -> dict[str, list[str]]:
    return {name: [cells[place] for place in places] for name, cells in literals.items()}


def _is_plain(column: Column, value: Any) -> bool:
    """Return whether the server compares a value with a column as the hub does."""
    if value is None:
        return any(column.type in types for types in PLAIN_TYPES.values())
    if type(value) is Decimal and not (value.is_finite() and -int(value.as_tuple().exponent) <= (column.scale or 0)):
        return False
    if type(value) is datetime and value.microsecond % 10 ** (6 - min(column.scale or 0, 6)):
        return False
    return column.type in PLAIN_TYPES.get(type(value), ())
