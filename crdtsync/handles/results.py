"""What listings and watchers tell of objects, here or from elsewhere."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_MS = 253_402_300_799_999  # of the year 9999, where datetime ends; a peer's timestamp may be later


class Item(NamedTuple):
    """One object of `items()`."""

    key: str
    type: str  # "gcounter", "orset", ...
    value: Any


class _ChangeFields(NamedTuple):
    bucket: str
    key: str
    type: str  # "gcounter", "orset", ...; objects inside a map have their own type
    path: tuple[str, ...]  # fields inside the key's map; () for an object of its own
    value: Any  # None when deleted, and when the watcher was asked to leave values out
    deleted: bool  # nothing of it is live
    token: str  # resume here: watch(after=token)


class Change(_ChangeFields):
    """An object whose state has changed, with its state now.

    It is a named tuple of seven fields.  The attributes below are not among them: unpacking and comparison ignore them.
    """

    if TYPE_CHECKING:  # at run time the annotations are those of the seven fields
        node: str | None  # name of the node that wrote; None if this node has not learned it
        time_ms: int | None  # `time` in milliseconds since 1970
        time_exact: bool  # `time` is the writer's timestamp; else the reporting node's, at or after the write
        omitted: bool  # a server left the value out because it does not fit into a response
    else:
        __annotations__ = dict(_ChangeFields.__annotations__)
        node = time_ms = None
        time_exact = omitted = False

    @property
    def time(self) -> datetime | None:
        """When the object changed, in UTC.  See `time_exact`."""
        return None if self.time_ms is None else _EPOCH + timedelta(milliseconds=min(self.time_ms, _LAST_MS))
