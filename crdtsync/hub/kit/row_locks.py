"""What a transaction of the hub locks before it writes, and how it learns that another holds a lock."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple

from crdtsync.hub.kit.errors import Unavailable
from crdtsync.hub.kit.messages import Write
from crdtsync.hub.spec import Flow

Purpose = Literal["update", "delete", "refer"]
RowName = tuple[str, str]  # a flow's name and a write's key

BLOCKERS_MAX = 16  # rows of one table that a connector names


class RowLocks(NamedTuple):
    """Names some rows of one table by the keys of writes.  They need not exist."""

    flow: Flow
    writes: Sequence[Write]
    purpose: Purpose

    @property
    def names(self) -> list[RowName]:
        return [(self.flow.name, write.key) for write in self.writes]


class Session(NamedTuple):
    """A connection to a database.  Its statement is left out, since that may have personal data."""

    id: int
    user: str
    client: str

    def __str__(self) -> str:
        details = ", ".join(filter(None, (self.user, self.client)))
        return f"session {self.id} ({details})" if details else f"session {self.id}"


class Holders(NamedTuple):
    """The sessions of which one holds a lock, the likeliest first."""

    key: Mapping[str, Any]  # of the row, as its table has it
    sessions: Sequence[Session]
    advice: str  # what to do if the hub may not see them
    is_certain: bool = False  # otherwise the sessions are only old enough

    @classmethod
    def of(cls, held: RowLocks, sessions: Sequence[Session], advice: str = "") -> Holders:
        return cls(held.writes[0].key_data if held.writes else {}, sessions, advice)


class Locked(Unavailable):
    """Another transaction holds a lock for longer than the hub would wait.  `rows` are those known to be held."""

    def __init__(self, message: str, rows: Sequence[RowName] = ()) -> None:
        super().__init__(message)
        self.rows = rows


def lock_behind(error: BaseException | None) -> Locked | None:
    """Return the error if it is `Locked`, or the `Locked` from which it was raised."""
    while isinstance(error, Unavailable) and not isinstance(error, Locked):
        error = error.__cause__
    return error if isinstance(error, Locked) else None
