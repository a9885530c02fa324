"""Remembers the column types that the log does not show, such as a UUID that it logs as BINARY(16).

The catalogue is ahead of the stream, so a logged row can have a column that has been dropped or renamed since.
The types are kept in the connector's notes, because that can also happen while the hub is stopped.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.mysql.rows import Source

NOT_LOGGED = ("uuid", "inet4", "inet6", "json")
FORMER_MAX = 200  # columns that are remembered for a table which no longer has them.  The oldest are forgotten


class DeclaredType(NamedTuple):
    """Holds the attributes of a `Column` that are needed to read its logged values."""

    type: str
    holds: str
    is_boolean: bool


def remember(notes: Notes, source: Source) -> None:
    """Note the types of the table's present columns."""
    _store(notes, source, of_former_columns(notes, source))


def follow_renames(notes: Notes, source: Source, new_names: Mapping[str, str]) -> None:
    """Note the types under the names from `Renaming.columns` too, which the hub may never see in the catalogue."""
    former = of_former_columns(notes, source)
    for name, declared in list(former.items()):
        if (new := new_names.get(name.lower())) and new.isprintable() and new not in source.table.columns:
            former.setdefault(new, declared)
    _store(notes, source, former)


def of_former_columns(notes: Notes, source: Source) -> dict[str, DeclaredType]:
    """Return the remembered types of the columns that the table no longer has, by name."""
    entries = notes.get(_note_name(source)) or ()
    return {name: DeclaredType(*rest) for name, *rest in entries if name not in source.table.columns}


def _store(notes: Notes, source: Source, former: Mapping[str, DeclaredType]) -> None:
    entries = [[name, *declared] for name, declared in former.items()][-FORMER_MAX:]
    for name, column in source.table.columns.items():
        if column.type in NOT_LOGGED or column.holds != column.type or column.is_boolean:
            entries.append([name, column.type, column.holds, column.is_boolean])
    if entries != (notes.get(_note_name(source)) or []):
        notes.put(_note_name(source), entries or None)


def _note_name(source: Source) -> str:
    """Return a name that stays the same when the table is renamed."""
    return f"declared types/{source.first_resource}"
