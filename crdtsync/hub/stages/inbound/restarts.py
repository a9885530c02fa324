"""Knows whether a system's stream has yet to find out that the server has restarted or failed over."""

from __future__ import annotations

from crdtsync.support.clock import Clock


class Restarts:
    """Either may have lost the log.  Any new connection shows the restart, but only the stream's shows the gap."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.count = self._streamed = 0
        self._awaited_since = 0.0

    def note(self) -> None:
        self._awaited_since = 0
        self.count += 1

    def note_streamed(self, count: int) -> None:
        """A page is stored, with its gaps, whose connection was opened after so many restarts."""
        self._streamed = count

    def is_unread(self, read_until: float) -> bool:
        """A stream that does not connect again, such as a partition's, has to pass the time of the first call."""
        if self._streamed == self.count:
            return False
        since = self._awaited_since = self._awaited_since or self._clock.time()
        return read_until < since
