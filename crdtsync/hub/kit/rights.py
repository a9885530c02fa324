"""Who may use the objects of a database.  The hub compares that between a copy and its model."""

from __future__ import annotations

from collections import UserDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol, runtime_checkable

EVERYBODY = "public"  # no role can have this name


class Grant(NamedTuple):
    role: str
    privilege: str


class Role(NamedTuple):
    groups: frozenset[str]  # the roles whose rights it has, with itself and `EVERYBODY`
    is_superuser: bool
    sees_all_rows: bool  # despite row security


class Roles(UserDict[str, Role]):
    """It has all roles of a database, by name."""


@dataclass(frozen=True, slots=True)
class Access:
    """It has the rights on one table, view, sequence, routine or schema."""

    name: str  # as in a GRANT, such as "TABLE public.orders"
    table: str  # the `TableDefinition.name` of the table that it is or belongs to, if any
    is_table: bool
    owner: str
    is_own: bool  # the hub's role may change its rights
    hides_rows: bool  # by row security
    grants: frozenset[Grant]  # without those of its owner
    grantable: frozenset[Grant]  # those that their roles may pass on
    defaults: frozenset[Grant]  # those that the database was told to give to each new object like it
    entrants: frozenset[str] | None  # the roles that may use its schema, unless that is copied with its own rights
    roles: Roles = field(compare=False, repr=False)

    def denies(self, grant: Grant, *, on_all_rows: bool = False) -> bool:
        """Return whether the role lacks the privilege.  It is False for a role that the database does not have."""
        role = self.roles.get(grant.role)
        if role is None or role.is_superuser or self.owner in role.groups:
            return False
        if on_all_rows and self.hides_rows and not role.sees_all_rows:
            return True
        if self.entrants is not None and self.entrants.isdisjoint(role.groups):
            return True
        return all(Grant(group, grant.privilege) not in self.grants for group in role.groups)


class RightsChange(NamedTuple):
    name: str  # an `Access.name`
    revoked: list[Grant]
    granted: list[Grant]


@runtime_checkable
class HasRights(Protocol):
    """A `Catalogue` has this if its database can open a new object to others by itself."""

    def access(self, *, only_shared: bool = False) -> list[Access]:
        """`only_shared` leaves out the objects on which nobody but their owner has ever had a right."""

    def change_rights(self, changes: Sequence[RightsChange]) -> None:
        """Make all of the changes or none.  Raises SchemaRefused."""
