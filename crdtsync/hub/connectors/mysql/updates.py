"""Updates many rows in one statement, in which a CASE gives each row its values.

A join with a derived table would convert the values to that table's types, and INSERT ... ON DUPLICATE KEY UPDATE would
run the triggers of an insert.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from crdtsync.hub.connectors.mysql import values
from crdtsync.hub.connectors.mysql.database import SCRIPT_CHARACTERS, quote
from crdtsync.hub.connectors.mysql.keys import Key, KeyColumns
from crdtsync.hub.connectors.mysql.tables import Column, Relation
from crdtsync.hub.kit.batching import within_size

ROWS_AT_ONCE = 100  # the server tries the branches of a CASE one after the other
DECIMAL_CHARACTERS = 32  # any two such numbers fit the 65 digits of one DECIMAL


class Updates:
    """Builds the updates of one table.  Naming one of the `kept_columns` keeps its ON UPDATE from stamping it."""

    def __init__(
        self, table: Relation, key: KeyColumns, kept_columns: Sequence[str], counters: Collection[str]
    ) -> None:
        """The values of the `counters` are amounts to add."""
        self._table, self._key, self._counters = table, key, counters
        self._kept = [name for name in kept_columns if name in table.columns]
        self._is_unique = table.index_within(key.names) is not None

    def statements(self, keys: Sequence[Key], columns: Mapping[str, list[str]]) -> Iterator[str]:
        """For rows that exist.  Each of the columns has a literal for each key."""
        if not columns:
            return
        can_share = self._is_unique and all(_are_alike(self._table.columns[name], columns[name]) for name in columns)
        rows = list(zip(keys, zip(*columns.values(), strict=True), strict=True))
        count_max = ROWS_AT_ONCE if can_share else 1
        for some in within_size(rows, lambda row: sum(map(len, row[1])), SCRIPT_CHARACTERS, count_max):
            yield self._statement(list(columns), [key for key, _ in some], [literals for _, literals in some])

    def _statement(self, names: list[str], keys: list[Key], rows: list[tuple[str, ...]]) -> str:
        subject, branches = self._key.branches(keys)
        assignments = []
        for name, literals in zip(names, zip(*rows, strict=True), strict=True):
            value = literals[0]
            if literals.count(value) < len(literals):
                cases = [f"WHEN {branch} THEN {each}" for branch, each in zip(branches, literals, strict=True)]
                value = f"CASE {subject} {' '.join(cases)} END"
            if name in self._counters:
                value = f"coalesce({quote(name)}, 0) + {value}"
            assignments.append(f"{quote(name)} = {value}")
        assignments += [f"{quote(name)} = {quote(name)}" for name in self._kept if name not in names]
        where = self._key.among(branches) if self._is_unique else self._key.identical(keys[0])
        return f"UPDATE {self._key.table_by_index} SET {', '.join(assignments)} WHERE ({where})"


def adds_exactly(column: Column) -> bool:
    """Return whether the server's own sum is exact.  For any other type it computes in binary floating point."""
    return column.type in values.INTEGERS or column.type == "decimal"


def _are_alike(column: Column, literals: list[str]) -> bool:
    """Whether the one type that a CASE has for all its results leaves each of these as it is."""
    if column.type == "decimal":
        return "e" not in "".join(literals) and max(map(len, literals)) <= DECIMAL_CHARACTERS
    beginnings = {literal[0] for literal in literals}
    return "X" not in beginnings or (column.type not in values.NUMBERS and "'" not in beginnings)
