"""This node's own readers of the change feed, which need not read back a batch of settled records.

A settled record's map gets every value that changes, so only another write can make the two differ.  And the compiled
shortcuts know which two-way flows have something to write, so those are handed the keys.  All this is kept in memory:
a consumer that is opened again reads those batches after all.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import TYPE_CHECKING

from crdtsync.hub.records.work import Work

if TYPE_CHECKING:
    from crdtsync import Consumer


class Follower:
    """A consumer of one entity: that of a two-way flow, or the one that looks for edits by services."""

    def __init__(self, consumer: Consumer, entity: str, link: str = "", handed_max: int = 0) -> None:
        """`link` is the two-way flow's."""
        self.consumer, self.entity, self.link, self._handed_max = consumer, entity, link, handed_max
        self.handed: deque[str] = deque()  # deliver these before committing the consumer
        self.committed = threading.Event()  # set after each unit of work on the entity

    def hand_over(self, work: Work) -> bool:
        """Add the settled records that are due to `handed`.  Returns False if there is no room for them."""
        records = work.entities.get(self.entity)
        if not self.link or records is None or records.settled is None:
            return True
        due = records.settled.due[self.link]
        if due and len(self.handed) + len(due) > self._handed_max:
            return False
        self.handed.extend(due)
        return True
