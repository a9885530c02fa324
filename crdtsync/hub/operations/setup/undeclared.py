"""Finds the columns that seem to hold ids, although no foreign key says so, as in WordPress and many Rails schemas.

Such a column is copied as a number.  If its table had local ids, that number would name another row elsewhere.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crdtsync.hub.kit.catalogue import TableDefinition

WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z\d]+")


class Undeclared(NamedTuple):
    table: str
    column: str
    parents: list[str]  # the tables with a generated key whose names fit best; perhaps none


def undeclared_references(tables: Sequence[TableDefinition]) -> Iterator[Undeclared]:
    numbered = [table for table in tables if any(column.generated for column in table.columns)]
    for table in tables:
        declared = {name for key in table.foreign_keys for name in key.columns}
        for column in table.columns:
            *stem, last = _words(column.name) or [""]
            if stem and last == "id" and column.kind == "integer" and not (column.generated or column.name in declared):
                fits = {other.name: _fit(stem, other) for other in numbered}
                best = max(fits.values(), default=0)
                parents = [name for name, fit in fits.items() if fit and fit == best]
                if stem[-1] == "parent" and not parents and table in numbered:
                    parents = [table.name]
                yield Undeclared(table.name, column.name, parents)


def _words(name: str) -> list[str]:
    return [word.lower() for word in WORD.findall(name)]


def _fit(stem: list[str], table: TableDefinition) -> int:
    """How many of the last words of a column's name, before `id`, are the last words of a table's name."""
    count = 0
    for ours, theirs in zip(reversed(stem), reversed(_words(table.name)), strict=False):
        if theirs not in (ours, f"{ours}s", f"{ours}es", f"{ours[:-1]}ies"):
            break
        count += 1
    return count
