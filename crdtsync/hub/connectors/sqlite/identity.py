"""Tells which database a file holds, and leaves the hub's mark in it.  A file has no identifier, so the mark tells."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Sequence

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import hub_marks
from crdtsync.hub.connectors.sql.hub_marks import COLUMNS, TABLE
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.spec import Flow

CREATE = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (hub TEXT, system_name TEXT, counter INTEGER NOT NULL, "
    "PRIMARY KEY (hub, system_name)) WITHOUT ROWID"
)
UPSERT = f"""
    INSERT INTO {TABLE} ({COLUMNS}) VALUES (?, ?, ?)
    ON CONFLICT (hub, system_name) DO UPDATE SET counter = max(counter, excluded.counter)
"""


class FileIdentity:
    """Notices a replaced file: after `identify`, a transaction fails if the file lacks a mark that it had."""

    def __init__(self, database: Database, system: str, flows: Sequence[Flow]) -> None:
        self._database, self._system, self._flows = database, system, flows
        self._seen: dict[str, int] = {}  # by hub, the counter of its mark under this system's name

    def identify(self) -> Identity:
        database = self._database
        database.on_begin = None
        if not database.path.exists() and any(flow.may_create_table for flow in self._flows):  # the hub will create it
            found = Identity({}, database.file_name, is_empty=True)
        else:
            with database.reading_briefly() as db:
                marks, status = _marks(db), database.path.stat()
                is_empty = hub_marks.is_empty(self._system, self._flows, marks, db.has_rows)
            found = Identity({}, database.file_name, marks, is_empty, instance=f"{status.st_dev}:{status.st_ino}")
        self._seen, database.on_begin = self._counters(found.marks), self._require_same
        return found

    def _counters(self, marks: Sequence[Mark]) -> dict[str, int]:
        return {mark.hub: mark.counter for mark in marks if mark.system == self._system}

    def _require_same(self, db: Transaction) -> None:
        counters = self._counters(_marks(db))
        if any(counters.get(hub, 0) < counter for hub, counter in self._seen.items()):
            raise Unavailable(hub_marks.REPLACED)
        self._seen = counters

    def leave_mark(self, mark: Mark) -> bool:
        if not os.access(self._database.path, os.W_OK):
            return False
        with self._database.writing() as db:
            db.execute(CREATE)
            db.execute(UPSERT, (mark.hub, mark.system, mark.counter))
        self._seen[mark.hub] = mark.counter
        return True


def _marks(db: Transaction) -> list[Mark]:
    try:
        return [Mark(*row) for row in db.rows(hub_marks.SELECT)]
    except sqlite3.OperationalError as error:
        if not str(error).startswith("no such table"):
            raise
        return []
