"""What a transaction of the hub locks before it writes, and how it learns that another holds a lock."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple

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
