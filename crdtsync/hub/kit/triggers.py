"""What a database says about its triggers, in terms that all databases share."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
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
class Check:
    """Describes a trigger that can refuse a row."""

    dialect: str
    digest: str  # of its condition, its code and its routines
    words: frozenset[str]  # the names and numbers in those, in lower case
    messages: frozenset[str]  # a fixed part of each error message.  An empty one stands for a message that is computed
    is_pure: bool  # it does nothing else

    def is_quoted_in(self, reason: str) -> bool:
        return any(re.search(rf"(?<!\w){re.escape(each)}(?!\w)", reason) for each in self.messages if each)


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
    check: Check | None = None

    @property
    def label(self) -> str:
        return f"{self.table}.{self.name}"


@dataclass(frozen=True, slots=True)
class RunningCheck:
    """A trigger that can refuse the hub's writes."""

    label: str
    check: Check
    is_direct: bool  # the flow's writes set it off, and not only those of another trigger
    remedy: str  # a sentence


@dataclass(frozen=True, slots=True)
class FlowChecks:
    """What the checking triggers of a system mean for the writes of one flow."""

    running: Sequence[RunningCheck] = ()
    counters: Mapping[str, str] = field(default_factory=dict)  # by field, the label of a skipped trigger that checks it

    def explain(self, reason: str, *, is_explained: bool) -> str:
        """Return the sentences to add to a database's refusal.  `is_explained`: a constraint may have caused it."""
        said = reason.partition(" refused the row: ")[2]
        quoted = [each for each in self.running if each.check.is_quoted_in(said)]
        if found := [each for each in quoted if each.is_direct] or quoted:
            return "".join(f" That is the message of the trigger {each.label}. {each.remedy}" for each in found)
        suspects = (each for each in self.running if each.is_direct and "" in each.check.messages)
        hints = (f" That may come from the trigger {each.label}. {each.remedy}" for each in suspects)
        return "".join(hints) if said and not is_explained else ""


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
