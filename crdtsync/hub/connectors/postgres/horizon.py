"""The version of rows that are read while the stream runs.

A scanned row must never have a higher version than a change that it does not show.  The log's present position is not
safe for that: a commit is logged, and may be streamed, before it becomes visible.  But a transaction holds its table
locks until it is visible.  So an LSN is safe once the transactions that were then writing to the table have ended.
"""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Relation, tree_sql
from crdtsync.hub.kit.waiting import looks

# The LSN has to be read before the locks, so their subquery depends on it.
LSN_AND_WRITERS = f"""
    SELECT lsn, (SELECT coalesce(json_object_agg(virtualtransaction, pid), '{{}}') FROM pg_locks
        WHERE lsn IS NOT NULL AND relation IN (SELECT oid FROM ({tree_sql("$1::oid")}) tree)
            AND granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
    FROM (SELECT (pg_current_wal_flush_lsn() - '0/0')::int8 OFFSET 0) log (lsn)
"""


class Horizon:
    """The latest LSN before which every commit to a table is visible."""

    def __init__(self, db: Database, table: Relation) -> None:
        self.db, self.table, self.safe = db, table, 0
        self.candidate, self.writers = 0, dict[str, int]()

    def advance(self) -> int:
        ((lsn, writers),) = self.db.prepared("crdtsync_horizon", LSN_AND_WRITERS, str(self.table.oid))
        self.writers = {name: pid for name, pid in self.writers.items() if name in writers}
        if not self.writers:
            self.safe = self.candidate if writers else lsn
            self.candidate, self.writers = lsn, writers
        return self.safe

    def wait(self) -> Iterator[None]:
        """Yields now and then until there is a safe LSN."""
        for _ in looks(self.db.settings.timeout):
            if self.advance():
                return
            yield
        raise Unavailable(
            f"The scan of {self.table.name} waits for an open transaction that wrote to it, "
            f"in the server process {', '.join(map(str, self.writers.values()))}. Commit it or roll it back."
        )
