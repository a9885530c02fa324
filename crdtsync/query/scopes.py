"""The names that an expression can use: the columns of its `from` clause, its aliases, and those of outer queries."""

from __future__ import annotations

from dataclasses import dataclass, field
from decimal import Decimal
from difflib import get_close_matches
from typing import NamedTuple

from crdtsync.query.syntax import Column, Expression, Window
from crdtsync.query.types import Type


class Compiled(NamedTuple):
    """An expression as SQLite runs it."""

    sql: str
    type: Type
    units: str | None = None  # for a decimal: SQL for it as an integer of its last place, if that is known to be exact
    literal: Decimal | None = None  # the number that the query has written, of which `sql` is the nearest float
    constant: bool = False  # a literal or a parameter
    parts: tuple[Compiled, ...] = ()  # of a list in parentheses, or the columns of a subquery after `in`
    json: str | None = None  # for a value that is taken out of JSON: SQL for it as JSON text
    shows: tuple[str, ...] = ()  # for a value that is made of personal columns: their SQL


Columns = list[tuple[str, Compiled]]


class Dependency(NamedTuple):
    """Rows that agree in some columns agree in others, unless an outer join has left those null. Both are SQL."""

    given: set[str]
    following: set[str]


@dataclass
class Relation:
    """One item of a `from` clause."""

    alias: str
    columns: Columns  # what `*` stands for
    records: str = ""  # for a table of records, its name
    empty: bool = False  # it is a table without records, so its columns are unknown
    complete: bool = True  # False: its records have more fields than a table has columns
    starred: list[Relation] = field(default_factory=list)  # for a subquery, the tables that its `*` stands for
    is_described: bool = False  # it is a table with the columns of a database's
    key_columns: set[str] = field(default_factory=set)  # those of its columns that are taken from `_key`
    dependencies: list[Dependency] = field(default_factory=list)

    @property
    def tables(self) -> list[Relation]:
        """The tables of records whose fields are all among its columns."""
        return [self] if self.records else self.starred


def named(columns: Columns, name: str) -> list[Compiled]:
    """Return the columns with this name or, if there is none, those whose name differs only in case."""
    exact = [value for each, value in columns if each == name]
    return exact or [value for each, value in columns if each.lower() == name.lower()]


@dataclass
class Scope:
    """The names of one `select`."""

    outer: Scope | None = None
    relations: list[Relation] = field(default_factory=list)
    columns: Columns = field(default_factory=list)  # of all relations; one for each name in `using`
    aliases: dict[str, Expression] = field(default_factory=dict)  # of the outputs, in lower case
    windows: dict[str, Window] = field(default_factory=dict)
    before_grouping: bool = False  # in `where`, in `group by` and inside an aggregate
    equalities: list[Dependency] = field(default_factory=list)  # from its conditions; see `personal`
    is_about_key: bool = False  # in a comparison or call that names `_key`

    def chain(self) -> list[Scope]:
        """Return this scope and those around it, innermost first."""
        return [self] if self.outer is None else [self, *self.outer.chain()]

    def relation(self, alias: str) -> Relation | None:
        """Return the innermost relation with this name."""
        relations = (each for scope in self.chain() for each in scope.relations)
        return next((each for each in relations if each.alias.lower() == alias.lower()), None)

    def stored_columns(self) -> Columns:
        """Return the columns without those that are taken from `_key`."""
        in_keys = {
            value.sql
            for relation in self.relations
            for name, value in relation.columns
            if any(name in table.key_columns for table in relation.tables)
        }
        return [(name, value) for name, value in self.columns if value.sql not in in_keys]

    def candidates(self, column: Column) -> list[Relation]:
        """Return the relations that a column could belong to."""
        if column.table is None:
            return [each for scope in self.chain() for each in scope.relations]
        relation = self.relation(column.table)
        return [] if relation is None else [relation]

    def tables(self, column: Column) -> list[Relation]:
        """Return the tables of records of which a column could be a field."""
        return [table for each in self.candidates(column) for table in each.tables]

    def advice(self, column: Column) -> str:
        """Return the hint for a column that does not exist."""
        relations = self.candidates(column)
        close = get_close_matches(column.name, [name for each in relations for name, _ in each.columns], 1)
        if close:
            return f"Did you mean {close[0]!r}?"
        if self.tables(column):
            return "Text goes in single quotes. A field that may be missing from all records goes in double quotes."
        return "Text goes in single quotes."
