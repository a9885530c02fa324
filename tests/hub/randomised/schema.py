"""What the test knows of its tables."""

from dataclasses import dataclass, field

from tests.hub.randomised.column_types import Type


@dataclass
class Column:
    name: str
    type: Type
    is_nullable: bool = True
    default: object = None
    formula: str = ""  # of a computed column
    ids_of: str = ""  # the table whose generated ids it holds, as that table's key or as a reference
    is_filled: bool = False  # by the database, so the application never names it
    is_predictable: bool = True  # otherwise the oracle has other values, and the copies are compared with the source


@dataclass(frozen=True)
class Reference:
    """A foreign key.  It always leads to the parent's primary key."""

    columns: tuple[str, ...]
    parent: str
    on_delete: str
    on_update: str
    is_late: bool = False  # added by a migration, so only exact copies get it


@dataclass
class Table:
    """Each has the column `tag`, which names a row in all databases and never changes."""

    name: str
    columns: dict[str, Column] = field(default_factory=dict)
    key: tuple[str, ...] = ()
    uniques: list[tuple[str, ...]] = field(default_factory=list)
    references: list[Reference] = field(default_factory=list)
    is_open: bool = True  # to the generator's writes, references and migrations

    def add(self, column):
        self.columns[column.name] = column
        return column

    @property
    def has_generated_key(self):
        return bool(self.key) and self.columns[self.key[0]].ids_of == self.name and len(self.key) == 1

    @property
    def rules(self):
        """The groups of columns whose values are unique."""
        return [self.key, *self.uniques] if self.key else self.uniques

    @property
    def groups(self):
        """The groups of columns that tie a row to others."""
        return [*self.rules, *(reference.columns for reference in self.references)]

    @property
    def free_columns(self):
        """Those that take any value of their type."""
        tied = {"tag"}.union(*self.groups)
        return [column for column in self.columns.values() if column.name not in tied and not column.is_filled]


class Schema(dict):
    """The tables by name, parents first."""

    @property
    def open_tables(self):
        return [table for table in self.values() if table.is_open]

    def with_descendants(self, table):
        """Return the table, and all that a cascade from it can reach."""
        reached = {table.name}
        for _ in self:
            reached |= {each.name for each in self.values() if any(to.parent in reached for to in each.references)}
        return [each for each in self.values() if each.name in reached]
