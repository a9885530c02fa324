"""How far a stream is behind a database's log, from its looks at the end of the log."""

from __future__ import annotations

import time
from typing import NamedTuple

from crdtsync.hub.connector import Backlog

MARKS_MAX = 1000


class _Mark(NamedTuple):
    """Every change that was visible at a moment has its commit before a place in the log."""

    moment: float  # by `time.monotonic`
    place: int


class LogProgress:
    def __init__(self, unit: str) -> None:
        self._unit, self.end = unit, 0  # what places in the log count, and the last that the stream can read
        self._marks: list[_Mark] = []  # that the stream has not reached
        self._reached: float | None = None  # the latest moment of those that it has
        self.looked = self.server_time = 0.0  # of the last look: by `time.monotonic`, and by the server's clock

    def mark(self, moment: float, place: int) -> None:
        if len(self._marks) >= MARKS_MAX:
            del self._marks[1::2]
        self._marks.append(_Mark(moment, place))

    def backlog(self, place: int, commit_time: float, at_least: int = 0) -> Backlog:
        """`commit_time` is of the last transaction that this connection has brought, or 0."""
        moments = [mark.moment for mark in self._marks if mark.place <= place]
        if moments:
            self._reached = max(*moments, self._reached or moments[0])
            self._marks = [mark for mark in self._marks if mark.moment > self._reached]
        reached = self._reached
        if reached is None and commit_time:  # it is still reading what piled up before it connected
            reached = self.looked - max(self.server_time - commit_time, 0)
        seconds = None if reached is None else time.monotonic() - reached
        return Backlog(max(self.end - place, at_least), self._unit, seconds)

    def unfinished(self, place: int) -> Backlog:
        """For a page that is only a piece of what has been decoded."""
        return Backlog(max(self.end - place, 1), self._unit)
