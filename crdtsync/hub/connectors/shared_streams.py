"""What a built-in connector offers if several processes of one hub can each read a share of its stream.

Such a stream consists of *shards*, like the partitions of Kafka's topics.  Each has its own order and its own place in
the position, and the system decides which process has which.  See `crdtsync.hub.stages.partitions.fetchers`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any

from crdtsync.hub.connector import Page

Places = dict[str, Any]  # a position, by the name of the shard.  `codec` gives each value back as it was


class SharedStream(ABC):
    """It connects on first use.  Close it before its connector."""

    terms: list[Any]  # the settings that decide which events it gives, so that all processes need the same
    patience: float  # s for which a shard may have no reader, as while it moves

    @abstractmethod
    def places_of(self, position: Any) -> Places:
        """Split a position, as `CanStream.stream` has it, into the position of each shard."""

    @abstractmethod
    def position_of(self, places: Places) -> Any: ...

    @abstractmethod
    def pages(self, places: Places) -> Iterator[Page]:
        """Like `CanStream.stream`, for this process's shards.  A page's position is the places of all shards, or None.

        It acknowledges nothing.  Another call starts again from other places, and the process keeps its shards.
        """

    @abstractmethod
    def shards(self) -> dict[str, bool]:
        """All that there are to read, and whether this process reads them now."""

    @abstractmethod
    def note_stored(self, places: Places) -> None:
        """Called between pages with the places that the hub has on disk."""

    @abstractmethod
    def explain_unread(self, shards: list[str]) -> str:
        """For operators: what to do about shards that have had no reader for longer than `patience`."""

    @abstractmethod
    def close(self) -> None: ...


class SharesStream(ABC):
    """A further base of such a connector."""

    @abstractmethod
    def shared_stream(self) -> SharedStream | None:
        """A new one, or None if the settings do not ask for it."""
