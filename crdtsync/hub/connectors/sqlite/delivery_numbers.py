"""Commits the numbers of deliveries, and fences them; see `sql/delivery_numbers.py`."""

from __future__ import annotations

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import delivery_numbers, hub_marks
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.kit.delivery_numbers import FENCED, Fenced, Reserve, Sender


class SQLiteNumbers:
    def __init__(self, database: Database, fence: Fence) -> None:
        self._database, self._term, self.sender = database, fence.term, Sender()

    def read(self, hub: str) -> dict[int, int] | None:
        with self._database.reading() as db:
            return delivery_numbers.read(db.rows, hub) if db.has(hub_marks.TABLE) else None

    def fence(self, hub: str, writers: int, reserve: Reserve) -> Fenced | None:
        """No commit outlives its process, so a hub without other nodes spares the application the write lock."""
        if (found := self.read(hub)) is None:
            return None
        if (term := self._term()) is not None and term.is_lone:
            reserve(found)
            return Fenced(found, found)
        with self._database.writing() as db:
            return delivery_numbers.fence(db.rows, hub, writers, reserve)

    def commit(self, db: Transaction) -> None:
        with self.sender.committing() as numbers:
            for number in numbers:
                if not number.least:
                    db.execute(f"{delivery_numbers.insert_sql(number.hub, number.writer, 0)} ON CONFLICT DO NOTHING")
                if not db.execute(delivery_numbers.update_sql(number)).rowcount:
                    raise Unavailable(f"{FENCED}.")
            db.commit()
