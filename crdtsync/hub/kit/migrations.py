"""What a database tells the hub about its migrations, and how the hub repeats them in a copy."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from msgspec import Struct


class TableIdentity(Struct, frozen=True):
    """What stays the same while a table and its columns are renamed."""

    space: str  # within one, different identities are different tables.  Empty if the database cannot tell that
    table: str
    columns: dict[str, str]  # by name.  They are comparable only within one table


class Identities(NamedTuple):
    tables: dict[str, TableIdentity]  # by name.  A table that has none is known only by its name
    mark: Any = None  # the hub stores it with them, and hands it back


class BlankColumn(NamedTuple):
    """It has only its default, except in the rows whose changes the log still has."""

    name: str
    # Takes a row's key and a version.  Says whether the row has that default, and no change with a later version.
    is_in_unchanged_row: Callable[[Mapping[str, Any], float], bool]


class FirstValues(NamedTuple):
    """Describes what a column has in all rows of a rebuilt table, at the hub's first look."""

    only_value: Any  # as an event has it, or None if the rows differ
    is_time_of_rebuild: bool = False  # several rows have it, and the rebuild may have run at that time


class Migrating(Exception):
    """The flows have outdated names.  The stream ends without its present page, and starts again with the new ones."""


# Set in the task that reads a database's stream.  It takes the connector's `Catalogue`, and returns the stored mark.
on_migration: ContextVar[Callable[[Any], Any] | None] = ContextVar("on_migration", default=None)


def report_migration(catalogue: object) -> Any:
    """Let the hub look at the tables.  Returns `Identities.mark`.  Raises Migrating.

    A stream calls it at its start, and after a change of the schema before it yields another page.
    """
    look = on_migration.get()
    return None if look is None else look(catalogue)
