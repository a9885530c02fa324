"""What a database says about its tables, in terms that all databases share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Protocol, TypeVar, runtime_checkable

from crdtsync.hub.kit.migrations import BlankColumn, FirstValues, Identities, TableIdentity
from crdtsync.hub.kit.rules import Rule

OWN_PREFIXES = ("crdtsync_", "_crdtsync")  # of the names of the tables that the hub keeps for itself
NOT_NULL = "NOT NULL on"  # a kind of `ObjectId`.  A new column gets it once the old rows have their values
ENUM_VALUE = "enum value"  # another kind.  It is a part of its type
LARGE_OBJECTS = "pg_largeobject"  # their name in `Catalogue.other_data`

# `other` has no counterpart elsewhere, and is copied as text.  An array is `json`.
ColumnKind = Literal[
    "integer",
    "float",
    "decimal",
    "boolean",
    "text",
    "bytes",
    "date",
    "time",
    "duration",
    "datetime",
    "uuid",
    "json",
    "other",
]


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    kind: ColumnKind
    declared: str = ""  # the type as its own database spells it
    size: int | None = None  # characters of a text, bytes of a number or of binary data, digits of a decimal
    scale: int | None = None  # digits after the point, of a decimal or of the seconds
    unsigned: bool = False
    has_zone: bool = False  # a datetime that is a moment, and not a reading of some clock
    nullable: bool = True
    generated: bool = False  # the database numbers new rows in it
    computed: bool = False  # from other columns, so it cannot be written
    default: str = ""  # in standard SQL, if it is a constant or the present time; see `ddl.portable_default`
    dialect: str = ""  # the type of system in which `declared` means the same.  Empty for a type that a user defined
    labels: tuple[str, ...] = ()  # of an enum, in its order.  See `Catalogue.detailed`
    ignores_case: bool = False  # when it is compared.  Likewise
    longest: int = 0  # characters in any row, of a text in a key that has no `size`.  See `Catalogue.fitted`
    is_pointer: bool = False  # its numbers stand for what only this database has, such as PostgreSQL's large objects
    has_default: bool = field(default=False, compare=False)  # other than NULL, even one that `default` cannot express
    literal: str = field(default="", compare=False)  # a constant default, portable or not; see `ddl.literal_default`


@dataclass(frozen=True, slots=True)
class ForeignKey:
    columns: tuple[str, ...]
    table: str  # its `TableDefinition.name`
    referenced: tuple[str, ...]
    on_delete: str = "NO ACTION"  # as in SQL
    on_update: str = "NO ACTION"
    deferrable: bool = False
    is_enforced: bool = True  # for all rows.  Not if only some partitions have it, or if old rows are exempt
    obstacle: str = ""  # why these fields do not describe it, so that only an exact copy can have it


@dataclass(frozen=True, slots=True)
class TableDefinition:
    name: str  # the shortest `resource` that names it, in the database's own spelling
    columns: tuple[Column, ...]
    primary_key: tuple[str, ...] = ()
    unique_keys: tuple[tuple[str, ...], ...] = ()
    foreign_keys: tuple[ForeignKey, ...] = ()
    unsupported: str = ""  # why the hub cannot follow it, such as "it is a view"
    schema: str = ""  # empty in the default schema, or in one of the search path
    rules: tuple[Rule, ...] = ()  # see `Catalogue.detailed`
    has_transactions: bool = True

    def column(self, name: str) -> Column | None:
        return next((column for column in self.columns if column.name == name), None)

    @property
    def keys(self) -> list[tuple[str, ...]]:
        """The primary key, if there is one, and the unique keys."""
        return [key for key in (self.primary_key, *self.unique_keys) if key]


class ObjectId(NamedTuple):
    """Names a part of a schema, in the same way in every database of one kind.

    The hub knows the kinds "table", "column", `NOT_NULL`, "sequence", "foreign key" and "trigger".  Any other is only
    a word for messages.
    """

    kind: str
    name: str  # of a table, its `TableDefinition.name`; of a column, its `Column.name`
    table: str = ""  # the `TableDefinition.name` of the table that it belongs to.  A table belongs to itself

    @classmethod
    def of_table(cls, name: str) -> ObjectId:
        return cls("table", name, name)

    def __str__(self) -> str:
        owner = f"of {self.table}" if self.table and self.kind != "table" else ""
        return " ".join(filter(None, [self.kind, self.name, owner]))


@dataclass(frozen=True, slots=True)
class SchemaObject:
    """A part of a schema, with the statements that create it in another database of the same kind."""

    id: ObjectId
    statements: tuple[str, ...]
    needs: tuple[ObjectId, ...] = ()  # what must exist first, such as its table, and the parent of a foreign key
    part_of: ObjectId | None = None  # whose statements create it too, as with a column.  Its own add it afterwards
    waits: bool = False  # until the tables that it needs have had their first copy, as a plain index does
    definition: str = ""  # changes when the object does, and not when one of its parts does.  Empty: it never changes
    # What belongs to no table is copied if another object needs or uses it, or if the hub has created all the tables of
    # its namespace.  An empty one stands for any, and None for none.
    namespace: str | None = ""
    uses: tuple[ObjectId, ...] = ()  # what is copied with it, in any order, such as the functions that a function calls
    spares_old_rows: bool = field(default=False, kw_only=True)  # a rule that the table's present rows may break

    def __init_subclass__(cls) -> None:
        OBJECT_CLASSES[cls.__name__] = cls

    def recognised(self, ids: Iterable[ObjectId]) -> SchemaObject:
        """Return it under the name that it has in `ids`, if it is a copy whose name had to be shortened."""
        return self


OBJECT_CLASSES: dict[str, type[SchemaObject]] = {}  # by name, so that a stored object gets its connector's class


AnyObject = TypeVar("AnyObject", bound=SchemaObject)


def in_order(objects: Sequence[AnyObject]) -> list[AnyObject]:
    """Each after those that it needs, except in a cycle, and otherwise as they are."""
    unseen, ordered = {each.id: each for each in objects}, []
    for first in objects:
        path = [(first, iter(first.needs))] if unseen.pop(first.id, None) else []
        while path:
            if (need := next(path[-1][1], None)) is None:
                ordered.append(path.pop()[0])
            elif needed := unseen.pop(need, None):
                path.append((needed, iter(needed.needs)))
    return ordered


class Closest(NamedTuple):
    """What a database can make of a table of another kind."""

    rules: list[Rule]  # that it can have
    differences: list[str]  # each a clause, such as "tags is JSON instead of text[]"


class SchemaRefused(Exception):
    """A database will not create or change an object.  The message is the reason."""

    def __init__(self, reason: str, *, is_passing: bool = False) -> None:
        """`is_passing`: it may soon work, as when a table is locked or still lacks rows."""
        super().__init__(reason)
        self.is_passing = is_passing


class Catalogue(Protocol):
    """What `CanDescribe.catalogue` returns.  Each method connects, and may raise Unavailable."""

    def tables(self) -> list[TableDefinition]:
        """Returns a `TableDefinition` for each table that the user can see, except the database's own and the hub's."""

    def table(self, name: str) -> TableDefinition | None:
        """Returns the definition of one table, or None if there is no such table."""

    def cascades_from(self, name: str) -> list[tuple[str, tuple[str, ...]]]:
        """Return the table and columns of each foreign key through which a deletion in this table changes rows.

        It is asked before deletions, so it must be cheap, and must not wait for a lock on an unrelated table.
        """
        return []

    def one_look(self) -> AbstractContextManager[None]:
        """Within it, the connector may read all its flows' tables at the first question, and remember the answers.

        It does not connect, and may be nested.  The code inside must not change the schema, or wait for a change.
        """
        return nullcontext()

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        """Creates the tables that do not exist yet, with their keys and foreign keys, which may form a cycle."""

    def add_column(self, table: str, column: Column) -> None:
        """Adds a column, unless the table has it.

        The hub calls it in a target when the source has gained a column. It is null in the existing rows, and its
        default applies to new ones.
        """

    def allow_null(self, table: str, column: str) -> None:
        """Removes NOT NULL from a column of a table that `create_tables` has made.

        The hub calls it in a target when the source has dropped that column.
        """

    def fitted(self, table: TableDefinition) -> TableDefinition:
        """Returns a definition that fits the table's actual rows.

        Override it if the database does not enforce its declarations. For example, SQLite allows text in an integer
        column. By default, it returns the definition unchanged. It may read all rows.
        """
        return table

    def other_data(self) -> dict[str, str]:
        """The users' data outside the `tables`, which no copy gets.  Words for each kind, by the name of its table."""
        return {}

    def data_version(self) -> str:
        """A text that changes with every commit, to any table or to the schema.  Empty if that cannot be known now.

        While it stays the same, the hub does not read again what it has read before.
        """
        return ""

    def identities(
        self, tables: Mapping[str, TableDefinition], known: Mapping[str, TableIdentity], mark: Any
    ) -> Identities:
        """Identify these present tables.  `known` and `mark` are from the last result that the hub has stored."""
        return Identities({})

    def blank_columns(self, table: str, key: Sequence[str], *, is_rebuilt: bool) -> list[BlankColumn]:
        """Return the columns that may have been dropped and added again, if their `identities` would not show that."""
        return []

    def first_values(self, table: str, column: str) -> FirstValues | None:
        """Describe a column that a rebuild has added.  Return None if no row has a value in it.

        Override it if the first writes to a new column can be missing from the log.
        """
        return None

    # -- the closest copies between kinds

    def detailed(self, table: TableDefinition) -> TableDefinition:
        """With its `rules`, and the `labels` and `ignores_case` of its columns, which take longer to read."""
        return table

    def closest(self, table: TableDefinition) -> Closest:
        """For a `detailed` table of any database.  It changes nothing."""
        return Closest([], [f"{rule} is left out" for rule in table.rules])

    def put_rule(self, table: str, rule: Rule) -> None:
        """Add one of the `closest` rules to a table, or replace the one with its name.  Raises SchemaRefused."""
        raise SchemaRefused("this kind of database takes no rules")

    # -- exact copies between databases of one kind

    def schema_version(self) -> str:
        """A text that changes whenever the schema does, from one cheap query.  Empty if there is no such thing."""
        return ""

    def forget(self) -> None:
        """The schema has just changed, so nothing that was read before may be used again."""
        return

    def schema_objects(self) -> list[SchemaObject]:
        """All of the schema, without what is the database's or the hub's.  Empty if it cannot be copied exactly.

        The hub creates them in this order, except that what an object needs comes before it.
        """
        return []

    def extensions(self) -> list[str]:
        """The names of those among the `schema_objects`."""
        return []

    def obstacles_to_extensions(self, names: Sequence[str]) -> dict[str, str]:
        """For each of these extensions that the hub could not create here, a sentence that says what to do."""
        return {}

    def create_object(self, wanted: SchemaObject) -> None:
        """Create an object of another database.  A trigger must not run for the hub's writes.  Raises SchemaRefused."""
        raise SchemaRefused("this kind of database takes no exact copies")

    def update_object(self, wanted: SchemaObject, present: SchemaObject) -> None:
        """Follow a change of `definition`, without the loss of any data.  Raises SchemaRefused."""
        raise SchemaRefused("the hub does not change such an object")

    def interrupt(self) -> None:
        """From another thread: make a slow `create_object` or `update_object` raise Unavailable, and all later ones."""
        return

    def one_change(self) -> AbstractContextManager[None]:
        """Others see the objects that are created inside at once, if the database can.  A refusal undoes only one."""
        return nullcontext()


@runtime_checkable
class CreatesAtOnce(Protocol):
    """A `Catalogue` can have this if its database undoes changes of the schema."""

    def create_at_once(self, objects: Sequence[SchemaObject]) -> bool:
        """Within `one_change`, create all of them in one request, or none.  Returns whether it has."""


def cascades_from(catalogue: Catalogue, name: str) -> list[tuple[str, tuple[str, ...]]]:
    """Call `Catalogue.cascades_from`, which a catalogue that was written for an earlier release may lack."""
    return catalogue.cascades_from(name) if hasattr(catalogue, "cascades_from") else []


def one_look(catalogue: Catalogue | None) -> AbstractContextManager[None]:
    """Return `Catalogue.one_look`.  A system may have no catalogue, and a user's own may lack that method."""
    return getattr(catalogue, "one_look", nullcontext)()


def tables_named(catalogue: Catalogue, names: Iterable[str]) -> dict[str, TableDefinition | None]:
    """Return `Catalogue.table` for each name.  The tables of flows take one request together."""
    with one_look(catalogue):
        return {name: catalogue.table(name) for name in names}
