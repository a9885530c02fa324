"""The result types of listings and watchers, local or remote."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_MS = 253_402_300_799_999  # the end of the year 9999, datetime's limit; a peer's timestamp may be later


class Item(NamedTuple):
    """One object returned by `items()`."""

    key: str
    type: str  # "gcounter", "orset", ...
    value: Any


class _ChangeFields(NamedTuple):
    bucket: str
    key: str
    type: str  # "gcounter", "orset", ...; objects inside a map have their own type
    path: tuple[str, ...]  # the path inside the key's map; () for a top-level object
    value: Any  # None if deleted, or if the watcher has values=False
    deleted: bool  # the object no longer exists
    token: str  # resume here: watch(after=token)


class Change(_ChangeFields):
    """An object that has changed, with its current state.

    It is a named tuple of seven fields. The attributes below are not fields, so unpacking and comparison ignore them.
    """

    if TYPE_CHECKING:  # at run time the annotations are those of the seven fields
        node: str | None  # name of the node that wrote; None if this node has not learned it
        time_ms: int | None  # `time` in milliseconds since 1970
        time_exact: bool  # whether `time` is the writer's timestamp, not an upper bound from the reporting node
        omitted: bool  # a server left the value out because it does not fit into a response
    else:
        __annotations__ = dict(_ChangeFields.__annotations__)
        node = time_ms = None
        time_exact = omitted = False

    @property
    def time(self) -> datetime | None:
        """When the object changed, in UTC.  See `time_exact`."""
        return None if self.time_ms is None else _EPOCH + timedelta(milliseconds=min(self.time_ms, _LAST_MS))
