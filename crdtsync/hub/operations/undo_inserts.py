"""Tells whether a record's creation in the change log was an insert in its system.

The hub also creates a record when it first sees an old row: in a backfill or a verification, when the row enters a
`where` or becomes valid, or when it is edited before any backfill has read it.  An undo must not delete such a row.
The event log has each event's type, so a creation counts as an insert only while that log shows it.
"""

from __future__ import annotations

import re
import sqlite3

from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.policies import UNDO
from crdtsync.hub.store.logs.change_log import Entry
from crdtsync.hub.store.logs.event_log import EventLog, logged_at
from crdtsync.hub.store.state import State

# A database's "insert", Debezium's "create", and topics such as "products/create" and "product.created".
INSERT_TYPE = re.compile(r"(.*[./])?(insert|created?)")


class Inserts:
    """It reads the event log when it is first asked, and keeps the inserts in a SQLite database."""

    def __init__(self, store: State, db: sqlite3.Connection, since: float) -> None:
        """It is asked only about changes that were committed from `since` on."""
        self._store, self._db, self._since, self._is_loaded = store, db, since, False

    def has(self, creation: Entry) -> bool:
        change = creation.change
        if change.system in (STORE, UNDO):
            return True
        if not self._is_loaded:
            self._load()
        query = "SELECT 1 FROM inserts WHERE record = ? AND system = ? AND correlation = ?"
        wanted = (f"{creation.entity}:{change.key}", change.system, change.correlation)
        return self._db.execute(query, wanted).fetchone() is not None

    def _load(self) -> None:
        self._db.execute("CREATE TABLE inserts (record TEXT, system TEXT, correlation TEXT)")
        for key, system, _, entries in EventLog(self._store).pages():
            if logged_at(key) < self._since:
                break
            inserts = (entry for entry in entries if INSERT_TYPE.fullmatch(str(entry.type)))
            rows = ((record, system, str(entry.correlation)) for entry in inserts for record in entry.records)
            self._db.executemany("INSERT INTO inserts VALUES (?, ?, ?)", rows)
        self._db.execute("CREATE INDEX by_record ON inserts (record)")
        self._is_loaded = True
