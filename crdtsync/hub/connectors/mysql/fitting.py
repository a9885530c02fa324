"""Finds the columns whose values go beyond what their type means in other databases."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from crdtsync.hub.connectors.mysql.database import Ignoring, quote, table_name
from crdtsync.hub.connectors.mysql.paging import TIMED_OUT
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.mysql.tables import Relation, Tables
from crdtsync.hub.kit.catalogue import Column, TableDefinition

SMALL_ROWS = 10_000  # reading so many costs less than a request to a far server


def expect_small(tables: Tables, first: TableDefinition, define: Callable[[Relation], TableDefinition]) -> None:
    """Have a look examine its small tables together.  A large one is read only if it is asked for."""
    if not tables.reader.is_looking:
        return
    tables.get(first.name)
    for relation in tables.read_so_far():
        table = define(relation)
        if any(map(_is_doubtful, table.columns)) and (tables.status(relation).estimated_rows or 0) <= SMALL_ROWS:
            tables.reader.expect([_examination(table)])


def fitted(reader: Reader, table: TableDefinition) -> TableDefinition:
    """A TINYINT(1) with other values than 0 and 1 is a number, and a TIME outside a day is a duration.

    In a table that is too large to be read in time, both are taken to be, since those types hold every value.
    An ENUM can hold the empty text, which a session that is not strict stores in place of a wrong value.
    """
    doubtful = [column for column in table.columns if _is_doubtful(column)]
    if not doubtful:
        return table
    exceeds = [True] * len(doubtful)
    with Ignoring(*TIMED_OUT):
        (exceeds,) = reader.rows(_examination(table))
    wider = {column.name: _widened(column) for column, does in zip(doubtful, exceeds, strict=True) if does}
    return replace(table, columns=tuple(wider.get(column.name, column) for column in table.columns))


def _examination(table: TableDefinition) -> str:
    tests = ", ".join(f"max({_is_unusual(column)})" for column in table.columns if _is_doubtful(column))
    return f"SELECT {tests} FROM {table_name(table.name)}"


def _is_doubtful(column: Column) -> bool:
    return column.kind == "time" or column.declared == "tinyint(1)" or column.declared.startswith("enum(")


def _is_unusual(column: Column) -> str:
    name = quote(column.name)
    if column.kind == "text":
        return f"{name} = 0"
    return f"{name} < 0 OR HOUR({name}) >= 24" if column.kind == "time" else f"{name} NOT IN (0, 1)"


def _widened(column: Column) -> Column:
    if column.kind == "text":
        return replace(column, labels=("",))  # `detailed` adds the others
    if column.kind == "time":
        return replace(column, kind="duration")
    return replace(column, kind="integer", size=1, default={"TRUE": "1", "FALSE": "0"}.get(column.default, ""))
