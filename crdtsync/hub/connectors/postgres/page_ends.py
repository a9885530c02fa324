"""Makes the stream's pages end between transactions, unless a transaction is large.

A read of the log can end at any message.  If a site stored the first rows of a transaction and then failed, the other
sites would have only those until its return.  So they stay in the decoder.  That loses nothing, since the stream's
position is before their commit, and a new connection brings the transaction again.
"""

from __future__ import annotations

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.postgres.partition_moves import PartitionMoves
from crdtsync.hub.connectors.postgres.pgoutput import Decoder
from crdtsync.hub.connectors.postgres.rows import Source

READS_MAX = 2  # The held rows come from at most so many reads, each of which is bounded in bytes.


class PageEnds:
    def __init__(self, decoder: Decoder) -> None:
        self._decoder, self._moves = decoder, PartitionMoves(decoder)
        self._divided = ""  # the last transaction of which a page has had only a part
        self._held = ""  # the last transaction that was held back
        self._counts: set[int] = set()  # how many events that one had after each read

    @property
    def is_unfinished(self) -> bool:
        """Return whether a part of the transaction that is being read has been passed on."""
        return self._decoder.in_transaction and self._decoder.transaction_id == self._divided

    def take(self, events_max: int) -> tuple[list[Event], list[tuple[Source, Event]]]:
        """Take a page's `events` and `moved` out of the decoder.  Call it before the decoder's gaps are taken."""
        decoder, halves = self._decoder, self._moves.join()
        events, moved, end = decoder.events, decoder.moved, len(decoder.events) - self._hold(events_max)
        # Even a large transaction is not divided within a move, unless a whole page has followed its first half.
        end = min([end, *(index for index in halves if len(events) - index <= events_max)])
        held = set(map(id, events[end:]))
        decoder.events, decoder.moved = events[end:], [each for each in moved if id(each[1]) in held]
        return events[:end], [each for each in moved if id(each[1]) not in held]

    def _hold(self, events_max: int) -> int:
        """Return how many of the last events wait for their commit.  None do beside a gap, which may be theirs."""
        decoder = self._decoder
        if not decoder.in_transaction or self.is_unfinished:
            return 0
        if self._held != decoder.transaction_id:
            self._held, self._counts = decoder.transaction_id, set()
        if count := decoder.count_open_events():
            self._counts.add(count)
        if decoder.gaps or count >= events_max or len(self._counts) > READS_MAX:
            self._divided = decoder.transaction_id
            return 0
        return count
