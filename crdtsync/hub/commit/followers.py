"""This node's own readers of the change feed, and the batches that they need not read back."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from crdtsync.hub.commit.rows import RecordRows
from crdtsync.hub.records.settled import UNDER_WAY

if TYPE_CHECKING:
    from crdtsync import Consumer


class Follower(Struct):
    """A consumer of one entity: that of a two-way flow, or the one that looks for edits by services."""

    consumer: Consumer
    entity: str
    link: str = ""  # of the two-way flow

    def needs(self, records: Sequence[RecordRows]) -> bool:
        """Whether a batch with these records of its entity may give it something to do."""
        for record in records:
            if record.settled is None:
                return True
            if not self.link:
                # A settled record's map gets every value that changes, so only another write can make the two differ.
                # A full merge leaves out the values that the map had when it was read, so its result is checked.
                continue
            link = record.settled.link(self.link)
            if link is None:
                return True
            may_differ = link.differs or link.lacks or link.pending
            if may_differ and link.copy not in UNDER_WAY and link.outdated(record.settled.values):
                return True
        return False
