"""What the test knows of its tables."""

from dataclasses import dataclass, field, replace

from tests.hub.randomised.column_types import Type

PERIOD = "period"  # the column by which a table is partitioned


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
    former_names: list[str] = field(default_factory=list)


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
    is_spare: bool = False  # made to be dropped
    checks: list[str] = field(default_factory=list)  # names.  Only the tables that are made for migrations list them
    triggers: list[str] = field(default_factory=list)  # names
    views: list[str] = field(default_factory=list)  # names
    partitions: dict[int, str] = field(default_factory=dict)  # their names, by period
    unique_index: str = ""  # its name, if the table's only unique rule is an index and no constraint
    former_names: list[str] = field(default_factory=list)

    def add(self, column):
        self.columns[column.name] = column
        return column

    def rename_column(self, column, name):
        def renamed(names):
            return tuple(name if each == column.name else each for each in names)

        self.key, self.uniques = renamed(self.key), list(map(renamed, self.uniques))
        self.references = [replace(each, columns=renamed(each.columns)) for each in self.references]
        column.former_names.append(column.name)
        column.name = name
        self.columns = {each.name: each for each in self.columns.values()}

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

    def is_leaf(self, table):
        """Whether no foreign key leads to the table, not even one of its own."""
        return not any(to.parent == table.name for each in self.values() for to in each.references)

    def rename(self, table, name):
        tables, old = list(self.values()), table.name
        for each in tables:
            each.references = [replace(to, parent=name) if to.parent == old else to for to in each.references]
            for column in (column for column in each.columns.values() if column.ids_of == old):
                column.ids_of = name
        table.former_names.append(old)
        table.name = name
        self.clear()
        self.update((each.name, each) for each in tables)

    def with_descendants(self, table):
        """Return the table, and all that a cascade from it can reach."""
        reached = {table.name}
        for _ in self:
            reached |= {each.name for each in self.values() if any(to.parent in reached for to in each.references)}
        return [each for each in self.values() if each.name in reached]
