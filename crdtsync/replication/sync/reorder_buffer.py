"""A short-term buffer for pushes that arrived before their base, bounded by count and by bytes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crdtsync.replication.messages import Part
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.replica import Incoming

PARKED_MAX = 64  # buffered pushes per bucket


class BufferedPush(NamedTuple):
    """A buffered push."""

    link: Link
    peer: Peer
    part: Part
    staged: Incoming


class ReorderBuffer:
    """Buffered pushes by bucket, in order of arrival."""

    def __init__(self, bytes_max: int) -> None:
        """`bytes_max` bounds the rows of all buckets together."""
        self.bytes_max, self.bytes = bytes_max, 0
        self._waiting: dict[str, list[BufferedPush]] = {}

    def add(self, parked: BufferedPush) -> list[BufferedPush]:
        """Buffer a push. Return the pushes displaced by it, oldest of its bucket first, possibly including itself."""
        bucket = parked.part.bucket
        waiting = self._waiting.setdefault(bucket, [])
        waiting.append(parked)
        self.bytes += parked.part.rows.size()
        gone: list[BufferedPush] = []
        while waiting and (len(waiting) > PARKED_MAX or self.bytes > self.bytes_max):
            gone.append(waiting.pop(0))
            self.bytes -= gone[-1].part.rows.size()
        if not waiting:
            del self._waiting[bucket]
        return gone

    def take(self, bucket: str) -> list[BufferedPush]:
        """Remove and return the buffered pushes of a bucket."""
        waiting = self._waiting.pop(bucket, [])
        self.bytes -= sum(parked.part.rows.size() for parked in waiting)
        return waiting

    def put_back(self, bucket: str, parked: Iterable[BufferedPush]) -> None:
        """Put back pushes returned by `take`, behind any that have arrived since."""
        waiting = list(parked)
        if waiting:
            self._waiting.setdefault(bucket, []).extend(waiting)
            self.bytes += sum(parked.part.rows.size() for parked in waiting)

    def of(self, bucket: str) -> list[BufferedPush]:
        """Return the buffered pushes of a bucket."""
        return self._waiting.get(bucket, [])

    def most(self) -> int:
        """Return the greatest number of pushes buffered for one bucket."""
        return max(map(len, self._waiting.values()), default=0)

    def clear(self) -> None:
        """Discard all buffered pushes."""
        self._waiting.clear()
        self.bytes = 0
