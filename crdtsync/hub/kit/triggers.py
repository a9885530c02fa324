"""What a database says about its triggers, in terms that all databases share."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Literal, Protocol

ANY_COLUMN = "*"
# The note in which the hub lists, by resource, the columns with ON UPDATE that its updates leave as they are.
KEPT_COLUMNS = "kept columns"

TriggerEvent = Literal["INSERT", "UPDATE", "DELETE"]


@dataclass(frozen=True, slots=True)
class TableChange:
    """What a statement does to a table."""

    table: str  # a flow's `resource`, or any other name for a table that no flow has
    event: TriggerEvent
    columns: frozenset[str] = frozenset([ANY_COLUMN])  # in lower case


@dataclass(frozen=True, slots=True)
class Trigger:
    """Its effects include those of the routines that it calls.  One that is disabled has none."""

    name: str
    table: str  # as in `TableChange`
    events: frozenset[str]
    kind: Literal["trigger", "rule", "column"] = "trigger"  # a column is one with MySQL's ON UPDATE
    stamps: frozenset[str] = frozenset()  # the columns that it sets in the row that is being written, in lower case
    changes: tuple[TableChange, ...] = ()
    unreadable: str = ""  # why it may do more than that, such as "it runs dynamic SQL"
    is_guarded: bool = False
    address: Any = None  # by which its database finds it again

    @property
    def label(self) -> str:
        return f"{self.table}.{self.name}"


class GuardRefused(Exception):
    """The trigger stays as it was.  The message says why, and what to do."""


class Triggers(Protocol):
    """What `CanDescribe.triggers` returns.  Each method connects, and may raise Unavailable."""

    def version(self) -> object:
        """It changes with the triggers and their routines.  The hub asks before it writes, so it has to be cheap."""

    def read(self, resources: Collection[str]) -> list[Trigger]:
        """Those of all tables, without the database's own and the hub's.  It changes nothing."""

    def set_guard(self, trigger: Trigger, *, is_wanted: bool) -> None:
        """Put the guard in or take it out.  The application never sees the trigger missing.  Raises GuardRefused."""

    def obstacle(self, trigger: Trigger) -> str:
        """Why `set_guard` would probably be refused, and what to do.  It changes nothing."""
        return ""

    def creation_obstacle(self) -> str:
        """Why the server lets the user create no trigger at all, and what to do."""
        return ""

    def lacking_privilege(self) -> str:
        """The statement that lets the user see the triggers, if they are hidden."""
        return ""

    def recover(self) -> None:
        """Finish a `set_guard` that was cut off.  Raises GuardRefused."""
        return
