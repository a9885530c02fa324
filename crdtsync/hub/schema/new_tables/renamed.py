"""Tells a renamed table from a new one: it appears while another with mostly the same columns vanishes.

Only PostgreSQL has an identity for tables that outlasts a restart, and a dump does not keep it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

SEEN = state.ROOT + "seen-tables/"  # + system/digest of a name: a `Seen`


class Seen(Struct):
    """A table at the last look.  It is stored as a dict."""

    name: str
    columns: list[str]
    former: str = ""  # the name that it seems to have had


class Changes(NamedTuple):
    former_names: dict[str, str]  # of each table that seems to have been renamed, at any time
    new_columns: set[tuple[str, str]]  # (table, column), since the last look at the table


def note_tables(store: State, system: str, tables: Mapping[str, TableDefinition]) -> Changes:
    """Store those that a system has now."""
    prefix, found = f"{SEEN}{system}/", Changes({}, set())
    before = {row["name"]: msgspec.convert(row, Seen) for _, row in store.rows.items(prefix)}
    vanished = [seen for name, seen in before.items() if name not in tables]
    for name, table in tables.items():
        seen = Seen(name, [column.name for column in table.columns])
        if name in before:
            seen.former = before[name].former
            found.new_columns.update((name, column) for column in set(seen.columns) - set(before[name].columns))
        elif similar := [each for each in vanished if _likeness(each, seen) > 0.5]:
            closest = max(similar, key=lambda each: _likeness(each, seen))
            seen.former = closest.former or closest.name
        if seen != before.get(name):
            store.rows.put(prefix + state.short_digest(name), msgspec.to_builtins(seen))
        if seen.former not in ("", name):
            found.former_names[name] = seen.former
    store.rows.delete_all(prefix + state.short_digest(each.name) for each in vanished)
    return found


def _likeness(one: Seen, other: Seen) -> float:
    return len(set(one.columns) & set(other.columns)) / max(len(one.columns), len(other.columns), 1)
