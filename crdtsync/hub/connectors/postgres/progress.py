"""How far the stream is behind the server, from a look at the end of the log about once a second."""

from __future__ import annotations

import time
from typing import NamedTuple

from crdtsync.hub.connector import Backlog
from crdtsync.hub.connectors.postgres.database import Database

MARKS_MAX = 1000
FLUSH_SECONDS = 1.0  # an asynchronous commit is visible at once, and flushed within three times `wal_writer_delay`
ENDS = """
    SELECT pg_current_wal_insert_lsn() - '0/0', pg_current_wal_flush_lsn() - '0/0', extract(epoch FROM now())::float8
"""


class _Mark(NamedTuple):
    """Every change that was visible at a moment has its commit before an LSN."""

    moment: float  # by `time.monotonic`
    lsn: int


class Progress:
    def __init__(self, db: Database) -> None:
        self._db = db
        self._marks: list[_Mark] = []  # that the stream has not reached
        self._reached: float | None = None  # the latest moment of those that it has
        self._looked = self._server_time = 0.0
        self.end = 0  # of the log that the stream can read

    def look(self) -> None:
        """No backlog is past the moment of the last call, so the gaps that are found after a call are in time."""
        self._looked = time.monotonic()
        ((inserted, flushed, self._server_time),) = self._db.query(ENDS)
        self.end = int(flushed)
        if len(self._marks) >= MARKS_MAX:
            del self._marks[1::2]
        # The server flushes an open transaction's log only now and then, so the first mark alone could be far off.
        self._marks += [_Mark(self._looked, int(inserted)), _Mark(self._looked - FLUSH_SECONDS, self.end)]

    def backlog(self, lsn: int, commit_time: float) -> Backlog:
        """`commit_time` is of the last transaction that this connection has brought, or 0."""
        moments = [mark.moment for mark in self._marks if mark.lsn <= lsn]
        if moments:
            self._reached = max(*moments, self._reached or moments[0])
            self._marks = [mark for mark in self._marks if mark.moment > self._reached]
        reached = self._reached
        if reached is None and commit_time:  # it is still reading what piled up before it connected
            reached = self._looked - max(self._server_time - commit_time, 0)
        return Backlog(max(self.end - lsn, 0), "bytes", None if reached is None else time.monotonic() - reached)
