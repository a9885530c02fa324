"""This node's own consumers of the change feed, which need not read back a batch of settled records.

All this is kept in memory.  A consumer that is opened again reads those batches after all.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence
from itertools import chain
from typing import TYPE_CHECKING

from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.tasks.steps import Signal

if TYPE_CHECKING:
    from crdtsync import Consumer

PAGES_MAX = 96  # that wait in memory for a two-way flow.  Each has about a megabyte
ALL_PAGES_MAX = 128  # for all flows together

Page = dict[str, bytes]  # by key, the rows of records that are as a backfill has created them


class MapFollower:
    """Looks for services' edits in the maps of an entity."""

    def __init__(self, consumer: Consumer, entity: str, news: Signal) -> None:
        self.consumer, self.entity, self.news = consumer, entity, news
        self.is_idle = False  # it has come to rest, so even a batch that it ignores has to wake it
        # The keys of records whose movements it ignores, until they are merged.  It changes under the pipeline's lock.
        self.unmerged: set[str] = set()
        self.is_disturbed = False  # a map has changed since the present unit of work began

    def wake(self) -> None:
        """The store calls it under its lock."""
        self.is_disturbed = True
        self.news.set()

    def may_ignore(self, batch: Sequence[Part]) -> bool:
        """A settled record's map gets every value that changes, so only another write can make the two differ.

        The merge of an expanded record leaves out the values that the map had when it was read, so it is checked.
        One that only movements have changed does not read its map.
        """
        return not any(part.entity == self.entity and part.expanded and not part.has_only_moved for part in batch)


class PageRoom:
    """The room for pages, which the flows of all entities share.  Use it under the pipeline's lock."""

    def __init__(self) -> None:
        self._holders: set[FlowFollower] = set()
        self._held = 0  # an upper bound, since flows do not report the pages that they release

    def reserve(self, follower: FlowFollower, pages: int) -> bool:
        """Returns whether there was room."""
        if self._held + pages > ALL_PAGES_MAX:
            self._holders = {each for each in self._holders if each.pages_held}
            self._held = sum(each.pages_held for each in self._holders)
        if self._held + pages > ALL_PAGES_MAX:
            return False
        self._holders.add(follower)
        self._held += pages
        return True


class FlowFollower:
    """Looks for the records that a two-way flow has to write.  It is handed the keys of the settled ones.

    A flow that `takes_pages` is handed a backfill's new records with their rows, and uses them under the pipeline's
    lock.  A record that changes leaves its page, and its key is handed over instead.
    """

    def __init__(self, consumer: Consumer, entity: str, link: str, handed_max: int, news: Signal) -> None:
        self.consumer, self.entity, self._link, self._handed_max = consumer, entity, link, handed_max
        # Deliver these before committing the consumer.  The keys of a unit of work are joined, which saves memory.
        self.handed: deque[str] = deque()
        self._added = self._taken = 0  # keys.  Different threads count them
        self.takes_pages = False
        self._arriving: list[Page] = []  # of the unit of work that is being written
        self._waiting: list[Page] = []
        self._under_way: list[Page] = []
        self.news = news  # set after each unit of work that may give it something to do
        self.is_idle = False  # as for a `MapFollower`
        self._has_all = True  # it was handed all that is due in the current unit of work

    @property
    def has_work(self) -> bool:
        return bool(self.handed or self._waiting)

    @property
    def pages_held(self) -> int:
        return len(self._arriving) + len(self._waiting) if self.takes_pages else 0

    def hand_over(self, work: Work, room: PageRoom) -> None:
        """Add the settled records that are due to `handed`, if there is room.  Call it before the work is written."""
        if (records := work.entities.get(self.entity)) is None:
            return
        self.hand(self._take_changed(records))
        due = [] if records.settled is None else records.settled.due[self._link]
        created = records.settled and records.settled.created
        pages = [each.rows for each in created.batches] if created and created.link != self._link else []
        if pages and self._has_room_for(len(pages)) and room.reserve(self, len(pages)):
            self._arriving = list(map(dict, pages))
        elif pages:
            due = [*chain.from_iterable(pages), *due]
        self._has_all = not due or self._added - self._taken + len(due) <= self._handed_max
        if self._has_all:
            self.hand(due)

    def _has_room_for(self, pages: int) -> bool:
        """The keys of any page may end up in `handed`, so that must not be full either."""
        if not self.takes_pages or self._added - self._taken >= self._handed_max:
            return False
        return self.pages_held + pages <= PAGES_MAX

    def end_unit(self, *, is_written: bool) -> None:
        """Call it after `hand_over`.  Unless all of the work is written, the store may lack rows of its pages."""
        pages, self._arriving = self._arriving, []
        if is_written:
            self._waiting += pages
        else:
            self.hand(list(chain.from_iterable(pages)))

    def hand(self, keys: Collection[str]) -> None:
        """Add keys to `handed`, even if it is full.  Hold the pipeline's lock."""
        if keys:
            self.handed.append("\0".join(keys))
            self._added += len(keys)

    def _take_changed(self, records: EntityWork) -> list[str]:
        """Take the records that a unit of work may change out of the pages.  Returns their keys."""
        if not (self._waiting or self._under_way):
            return []
        changed = {*records.expanded, *(() if records.settled is None else records.settled.changed)}
        taken = []
        for page in *self._waiting, *self._under_way:
            for key in page.keys() & changed:
                del page[key]
                taken.append(key)
        return taken

    def take_pages(self) -> list[Page]:
        """All that are waiting.  They go on losing the records that change, for as long as they are in this list."""
        self._under_way, self._waiting = self._waiting, []
        return self._under_way

    def spread_pages(self) -> None:
        """Hand over the keys of the pages that are waiting, in place of those."""
        while self._waiting:
            self.hand(self._waiting.pop(0))

    def take_handed(self) -> list[str]:
        """The keys of the oldest unit of work in `handed`."""
        keys = self.handed.popleft().split("\0")
        self._taken += len(keys)
        return keys

    def may_ignore(self, batch: Sequence[Part]) -> bool:
        return all(self._has_all and not part.expanded for part in batch if part.entity == self.entity)

    def close(self) -> None:
        """`PageRoom` may still refer to it, so it lets go of what is large."""
        self.takes_pages, self._waiting, self._under_way = False, [], []
        self.handed.clear()
        self.consumer.close()
