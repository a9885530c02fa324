"""What a database says about its tables, in terms that all databases share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

# `other` has no counterpart elsewhere, and is copied as text.
ColumnKind = Literal[
    "integer", "float", "decimal", "boolean", "text", "bytes", "date", "time", "datetime", "uuid", "json", "other"
]


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    kind: ColumnKind
    declared: str = ""  # the type as its own database spells it
    size: int | None = None  # characters of a text, bytes of an integer or of binary data, digits of a decimal
    scale: int | None = None  # digits after the point, of a decimal or of the seconds
    unsigned: bool = False
    has_zone: bool = False  # a datetime that is a moment, and not a reading of some clock
    nullable: bool = True
    generated: bool = False  # the database numbers new rows in it
    computed: bool = False  # from other columns, so it cannot be written


@dataclass(frozen=True, slots=True)
class ForeignKey:
    columns: tuple[str, ...]
    table: str  # as a flow's `resource` names it
    referenced: tuple[str, ...]
    on_delete: str = "NO ACTION"  # as in SQL
    on_update: str = "NO ACTION"
    deferrable: bool = False


@dataclass(frozen=True, slots=True)
class TableDefinition:
    name: str  # as a flow's `resource` names it
    columns: tuple[Column, ...]
    primary_key: tuple[str, ...] = ()
    unique_keys: tuple[tuple[str, ...], ...] = ()
    foreign_keys: tuple[ForeignKey, ...] = ()
    unsupported: str = ""  # why the hub cannot follow it, such as that it is a view


class Catalogue(Protocol):
    """What `Connector.catalogue` returns.  Each method connects, and may raise Unavailable."""

    def tables(self) -> list[TableDefinition]:
        """All that the user can see, without those of the database itself and of the hub."""

    def table(self, name: str) -> TableDefinition | None:
        """None if there is no such table."""

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        """Create those that are missing, with their keys and foreign keys.  They may refer to each other in a cycle."""

    def add_column(self, table: str, column: Column) -> None:
        """Add it as nullable, unless the table has it."""
