"""The changes that a copy needs in order to follow a migration of its model.  None of them loses data."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from crdtsync.hub.kit.catalogue import Column, ForeignKey, SchemaObject, SchemaRefused

RULE_KINDS = ("foreign key", "unique constraint", "exclusion constraint", "check", "constraint", "trigger", "rule")


def is_rule(each: SchemaObject) -> bool:
    """Whether an object of a table can refuse, change or delete rows."""
    is_unique_index = each.id.kind == "index" and "UNIQUE" in each.definition.upper().split()[:2]
    return bool(each.id.table) and (each.id.kind in RULE_KINDS or is_unique_index)


class Alterations:
    """Each method may raise SchemaRefused and Unavailable.  Dropping what is missing does nothing."""

    def rename_table(self, table: str, name: str) -> None:
        raise SchemaRefused("the hub renames nothing in this kind of system")

    def rename_column(self, table: str, column: str, name: str) -> None:
        raise SchemaRefused("the hub renames nothing in this kind of system")

    def widen_column(self, table: str, column: Column) -> None:
        """Give a column the type that `Catalogue.add_column` would choose for this one of any database."""
        raise SchemaRefused("the hub changes no type in this kind of system")

    def add_foreign_key(self, table: str, key: ForeignKey) -> None:
        """The present rows are not checked, since their parents may be yet to come."""

    def drop_foreign_key(self, table: str, key: ForeignKey) -> None:
        """Drop all that have its columns and its parent."""

    def drop_unique_key(self, table: str, columns: tuple[str, ...]) -> None:
        """Never the primary key."""

    def drop_rule(self, table: str, name: str) -> None:
        """Drop what `Catalogue.put_rule` has made under this name."""

    def drop_object(self, present: SchemaObject) -> None:
        """Drop an object of an exact copy for which `is_rule` holds."""
        raise SchemaRefused("the hub does not drop such an object")

    def rename_object(self, present: SchemaObject, wanted: SchemaObject) -> None:
        """The two differ only in their names."""
        raise SchemaRefused("the hub does not rename such an object")


@runtime_checkable
class CanAlter(Protocol):
    def alterations(self) -> Alterations: ...


def alterations_of(catalogue: object) -> Alterations:
    return catalogue.alterations() if isinstance(catalogue, CanAlter) else Alterations()
