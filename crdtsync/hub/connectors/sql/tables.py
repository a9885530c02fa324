"""A table as its own database describes it.  Each connector extends these classes by what only it needs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from crdtsync.hub.connectors.sql import SchemaMismatch, quote

Address = tuple[str, str]  # of a table: its schema, which may be empty, and its name
GENERATED_KEY = "my_row_id"  # the invisible column that MySQL can add to a new table without a primary key


class NoTable(SchemaMismatch):
    """A flow's resource is not an ordinary table."""


class MissingTable(NoTable):
    """A flow's resource does not exist on a server."""

    def __init__(self, resource: str) -> None:
        super().__init__(f"The database has no table {resource!r}. Create it, or correct `resource`.")


class NotATable(NoTable):
    """A flow's resource on a server is of another kind, such as "a view"."""

    def __init__(self, resource: str, kind: str) -> None:
        super().__init__(
            f"{resource!r} is {kind}. The hub reads and writes only tables, since only their changes are in the log. "
            "Name a table in `resource`, with one flow for each table that you need."
        )


@dataclass
class Column:
    nullable: bool
    generated: bool  # from other columns, so it cannot be written


@dataclass
class Index:
    columns: list[str]
    sql: str  # its name
    unique: bool
    immediate: bool = True  # it is checked after each statement, and not only at the commit
    is_ordered: bool = True  # by the whole values of its columns
    collations: Sequence[str] = ()  # of its columns, where an index has its own


@dataclass
class Table:
    schema: str
    name: str
    label: str  # tells it from the tables of other schemas, for a person
    sql: str  # its name in an INSERT
    rows: str  # and in other statements
    columns: Mapping[str, Column]
    indexes: list[Index]  # the primary key first

    quote = staticmethod(quote)

    def quoted(self, names: Iterable[str]) -> str:
        return ", ".join(map(self.quote, names))

    @property
    def address(self) -> Address:
        return self.schema, self.name

    @property
    def row_keys(self) -> list[Index]:
        """The indexes that tell all rows apart."""
        return [i for i in self.indexes if i.unique and not any(self.columns[name].nullable for name in i.columns)]

    @property
    def key(self) -> list[str]:
        """Columns that tell all rows apart; empty if there are none."""
        return next((index.columns for index in self.row_keys), [])

    @property
    def generated_key(self) -> str:
        """The column with which the server numbers the rows of a table that was declared without a key, if any."""
        return ""

    def index_within(self, names: Collection[str]) -> Index | None:
        """An index that makes these columns unique."""
        return next((index for index in self.indexes if index.unique and set(index.columns) <= set(names)), None)

    def places(self, names: Iterable[str]) -> list[int]:
        """Return the positions of these columns in a row that has all columns."""
        return list(map(list(self.columns).index, names))
