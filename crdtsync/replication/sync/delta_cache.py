"""Time-sliced delta reads, shared by peers that pull with the same version vector."""

from __future__ import annotations

from collections.abc import Generator

from crdtsync.replication.messages import Clock
from crdtsync.replication.replica import Replica
from crdtsync.rows.packed import Delta


class DeltaRead:
    """One delta being read into memory, and kept there while any peer is being sent it."""

    def __init__(self, replica: Replica, bucket: str, clock: Clock, bytes_max: int) -> None:
        """A delta larger than `bytes_max` bytes is discarded."""
        self._replica, self.bucket, self.clock, self._bytes_max = replica, bucket, clock, bytes_max
        self._slices: Generator[None, None, Delta | None] | None = None
        self._as_of: tuple[Clock, Clock, int] = {}, {}, 0  # the bucket's state when the read began
        self.large = False  # one time slice was not enough
        self.done = False
        self.answer: Delta | None = None  # stays None if the delta is too large or the bucket is corrupt
        self.bytes = 0  # of its rows

    @property
    def under_way(self) -> bool:
        """Whether the read is in progress."""
        return self._slices is not None

    @property
    def waits(self) -> bool:
        """Whether the read has been deferred."""
        return self.large and not self.under_way and not self.done

    def serves(self, bucket: str, clock: Clock, bytes_max: int) -> bool:
        """Return whether this read gives the same result as a new read with these arguments would."""
        # RULE: a delta never reflects a state older than its request. Repair depends on this.
        if (bucket, clock, bytes_max) != (self.bucket, self.clock, self._bytes_max):
            return False
        return not (self.under_way or self.done) or self._as_of == self._state()

    def _state(self) -> tuple[Clock, Clock, int]:
        """Return the bucket's current version vector, GC horizon and stamp floor."""
        store = self._replica.store
        return (
            store.buckets.clock(self.bucket),
            store.buckets.floor(self.bucket),
            store.buckets.stamp_floor(self.bucket),
        )

    def turn(self) -> None:
        """Read for one time slice. If the store raises, the error propagates and the next call restarts the read."""
        if self._slices is None:
            self._as_of = self._state()
            self._slices = self._replica.answering(self.bucket, self.clock, self._bytes_max)
        try:
            next(self._slices)
            self.large = True
        except StopIteration as end:
            self._slices, self.done, self.answer = None, True, end.value
            self.bytes = 0 if self.answer is None else sum(part.size() for part in self.answer.parts)
        except BaseException:
            self.defer()
            raise

    def defer(self) -> None:
        """Discard an unfinished read."""
        if self._slices is not None:
            self._slices.close()
            self._slices = None
