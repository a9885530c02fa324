"""What is read for those who ask: in turns, and once for all who lack the same of the same state."""

from __future__ import annotations

from collections.abc import Generator

from crdtsync.replication.messages import Clock
from crdtsync.replication.replica import Replica
from crdtsync.rows.packed import Answer


class Reading:
    """Everything beyond a clock, on its way into memory, or there as long as somebody is sent it."""

    def __init__(self, replica: Replica, bucket: str, clock: Clock, bytes_max: int) -> None:
        """Of more than `bytes_max` bytes nothing is kept."""
        self._replica, self.bucket, self.clock, self._bytes_max = replica, bucket, clock, bytes_max
        self._turns: Generator[None, None, Answer | None] | None = None
        self._as_of: tuple[Clock, Clock, int] = {}, {}, 0  # what there was when it began
        self.large = False  # one turn was not enough
        self.done = False
        self.answer: Answer | None = None  # still None when it is done: it is too much, or the bucket makes no claims
        self.bytes = 0  # of its rows

    @property
    def under_way(self) -> bool:
        """Whether it has begun and goes on."""
        return self._turns is not None

    @property
    def waits(self) -> bool:
        """Whether it has been put off."""
        return self.large and not self.under_way and not self.done

    def serves(self, bucket: str, clock: Clock, bytes_max: int) -> bool:
        """Whether it brings what reading that anew would."""
        # RULE: an answer is never of a state from before it was asked for: a repair counts on that
        if (bucket, clock, bytes_max) != (self.bucket, self.clock, self._bytes_max):
            return False
        return not (self.under_way or self.done) or self._as_of == self._state()

    def _state(self) -> tuple[Clock, Clock, int]:
        """What there is now, and what of it has been forgotten."""
        store = self._replica.store
        return store.clock(self.bucket), store.floor(self.bucket), store.stamp_floor(self.bucket)

    def turn(self) -> None:
        """Read some more.  Raises what the store does; then the next turn begins anew."""
        if self._turns is None:
            self._as_of = self._state()
            self._turns = self._replica.answering(self.bucket, self.clock, self._bytes_max)
        try:
            next(self._turns)
            self.large = True
        except StopIteration as end:
            self._turns, self.done, self.answer = None, True, end.value
            self.bytes = 0 if self.answer is None else sum(part.size() for part in self.answer.parts)
        except BaseException:
            self.put_off()
            raise

    def put_off(self) -> None:
        """Let go of what has been read so far."""
        if self._turns is not None:
            self._turns.close()
            self._turns = None
