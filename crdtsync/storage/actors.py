"""A store's actor table, which maps small local indexes to 64-bit actor ids and back.

Index 0 is the private actor. Its id is 0 until the store is published (first gets a cluster).
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.clocks.vector import Clock

PRIVATE = 0


class Actors:
    """Indexes are assigned in order. Once an index is in the WAL it is never reassigned."""

    __slots__ = ("ids", "index")

    def __init__(self) -> None:
        self.ids: list[int] = [0]
        self.index: dict[int, int] = {0: PRIVATE}

    def add(self, first: int, ids: Iterable[int]) -> None:
        """Assign `ids` to the indexes starting at `first`. Repeating a call changes nothing."""
        for index, actor in enumerate(ids, first):
            if index == len(self.ids):
                self.ids.append(actor)
            self.ids[index] = actor
            self.index[actor] = index

    def drop(self, first: int) -> None:
        """Remove the ids from index `first` on, because the change that added them was rejected."""
        for actor in self.ids[first:]:
            del self.index[actor]
        del self.ids[first:]

    def publish(self, actor: int) -> None:
        """Give the private actor its id. Id 0 stays a local alias for it, so earlier tokens remain valid."""
        self.ids[PRIVATE] = actor
        self.index[actor] = PRIVATE

    def unknown(self, ids: Iterable[int]) -> list[int]:
        """Return the ids that have no index yet, without duplicates."""
        return [actor for actor in dict.fromkeys(ids) if actor not in self.index]

    def to_ids(self, clock: Clock) -> Clock:
        """Convert a version vector from indexes to ids."""
        ids, converted = self.ids, {}
        for index, seq in clock.items():
            converted[ids[index]] = seq
        return converted

    def to_indexes(self, clock: Clock) -> Clock:
        """Convert a version vector from ids to indexes, dropping unknown ids."""
        index, converted = self.index, {}
        for actor, seq in clock.items():
            if actor in index:
                converted[index[actor]] = seq
        return converted
