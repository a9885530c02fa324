"""The backlog in the slot."""

from __future__ import annotations

import time

from crdtsync.hub.connector import Backlog
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.sql.log_progress import LogProgress

FLUSH_SECONDS = 1.0  # an asynchronous commit is visible at once, and flushed within three times `wal_writer_delay`
ENDS = """
    SELECT pg_current_wal_insert_lsn() - '0/0', pg_current_wal_flush_lsn() - '0/0', extract(epoch FROM now())::float8
"""


class Progress(LogProgress):
    def __init__(self, db: Database) -> None:
        super().__init__()
        self._db = db
        self.end = 0  # of the log that the stream can read

    def look(self) -> None:
        """No backlog is past the moment of the last call, so the gaps that are found after a call are in time."""
        self.looked = time.monotonic()
        ((inserted, flushed, self.server_time),) = self._db.query(ENDS)
        self.end = int(flushed)
        # The server flushes an open transaction's log only now and then, so the first mark alone could be far off.
        self.mark(self.looked, int(inserted))
        self.mark(self.looked - FLUSH_SECONDS, self.end)

    def backlog(self, lsn: int, commit_time: float) -> Backlog:
        """`commit_time` is of the last transaction that this connection has brought, or 0."""
        return Backlog(max(self.end - lsn, 0), "bytes", self.seconds_behind(lsn, commit_time))
