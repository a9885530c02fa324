"""This node's own consumers of the change feed, which need not read back a batch of settled records.

All this is kept in memory.  A consumer that is opened again reads those batches after all.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from crdtsync.hub.runtime.tasks.steps import Signal
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.store.records.work import Work

if TYPE_CHECKING:
    from crdtsync import Consumer


class MapFollower:
    """Looks for services' edits in the maps of an entity."""

    def __init__(self, consumer: Consumer, entity: str, news: Signal) -> None:
        self.consumer, self.entity, self.news = consumer, entity, news
        self.is_idle = False  # it has come to rest, so even a batch that it ignores has to wake it
        # The keys of records whose movements it ignores, until they are merged.  It changes under the pipeline's lock.
        self.unmerged: set[str] = set()

    def may_ignore(self, batch: Sequence[Part]) -> bool:
        """A settled record's map gets every value that changes, so only another write can make the two differ.

        The merge of an expanded record leaves out the values that the map had when it was read, so it is checked.
        One that only movements have changed does not read its map.
        """
        return not any(part.entity == self.entity and part.expanded and not part.has_only_moved for part in batch)


class FlowFollower:
    """Looks for the records that a two-way flow has to write.  It is handed the keys of the settled ones."""

    def __init__(self, consumer: Consumer, entity: str, link: str, handed_max: int, news: Signal) -> None:
        self.consumer, self.entity, self._link, self._handed_max = consumer, entity, link, handed_max
        # Deliver these before committing the consumer.  The keys of a unit of work are joined, which saves memory.
        self.handed: deque[str] = deque()
        self._added = self._taken = 0  # keys.  Different threads count them
        self.news = news  # set after each unit of work that may give it something to do
        self.is_idle = False  # as for a `MapFollower`
        self._has_all = True  # it was handed all that is due in the current unit of work

    def hand_over(self, work: Work) -> None:
        """Add the settled records that are due to `handed`, if there is room.  Call it before the work is written."""
        if (records := work.entities.get(self.entity)) is None:
            return
        due = [] if records.settled is None else records.settled.due[self._link]
        self._has_all = not due or self._added - self._taken + len(due) <= self._handed_max
        if due and self._has_all:
            self.handed.append("\0".join(due))
            self._added += len(due)

    def take_handed(self) -> list[str]:
        """The keys of the oldest unit of work in `handed`."""
        keys = self.handed.popleft().split("\0")
        self._taken += len(keys)
        return keys

    def may_ignore(self, batch: Sequence[Part]) -> bool:
        return all(self._has_all and not part.expanded for part in batch if part.entity == self.entity)
