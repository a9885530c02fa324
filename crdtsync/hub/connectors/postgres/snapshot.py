"""Scans a table page by page while the stream runs, without a long transaction.

A scanned row must never have a higher version than a change that it does not show.  The log's present position is not
safe for that: a commit is logged, and may be streamed, before it becomes visible.  But a transaction holds its table
locks until it is visible.  So an LSN is safe once the transactions that were then writing to the table have ended.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Event, Page, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import Database, Relation
from crdtsync.hub.connectors.postgres.rows import Source, version_at
from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.spec import Flow

PAGE_ROWS = 1000
WITH_PARTITIONS = "(SELECT %s::oid UNION SELECT relid FROM pg_partition_tree(%s::oid))"
WRITERS = f"""
    SELECT virtualtransaction, pid FROM pg_locks
    WHERE relation IN {WITH_PARTITIONS} AND granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""
ESTIMATE = (
    f"SELECT sum(reltuples)::int8 FROM pg_class WHERE oid IN {WITH_PARTITIONS} AND relkind = 'r' AND reltuples > 0"
)


class _Horizon:
    """The latest LSN before which every commit to a table is visible."""

    def __init__(self, db: Database, table: Relation) -> None:
        self.db, self.table, self.safe = db, table, 0
        self.candidate, self.writers = 0, dict[str, int]()

    def advance(self) -> int:
        lsn = self.db.lsn()
        writers = dict(self.db.query(WRITERS, self.table.oid, self.table.oid))
        self.writers = {name: pid for name, pid in self.writers.items() if name in writers}
        if not self.writers:
            self.safe = self.candidate if writers else lsn
            self.candidate, self.writers = lsn, writers
        return self.safe

    def wait(self) -> Iterator[Page]:
        deadline, pause = time.monotonic() + self.db.settings.timeout, 0.005
        while not self.advance():
            if time.monotonic() > deadline:
                processes = ", ".join(map(str, self.writers.values()))
                raise Unavailable(
                    f"The scan of {self.table.name} waits for an open transaction that wrote to it, "
                    f"in the server process {processes}. Commit it or roll it back."
                )
            time.sleep(pause := min(pause * 2, IDLE_SECONDS))
            yield Page()


def scan(db: Database, flow: Flow, flows: Sequence[Flow], position: Any) -> Iterator[Page]:
    table, options = db.table(flow.resource), flow.options
    source, horizon, names = Source(flow.resource, table, flows), _Horizon(db, table), list(table.columns)
    total = db.one(ESTIMATE, table.oid, table.oid)
    history = options.mode == "history"
    select = f"SELECT {quoted(names)} FROM {table.rows} WHERE {quote(options.current_column) if history else 'true'}"
    order = sql.key_columns(flow) if history else next((index.columns for index in table.row_keys), [])
    resumable = bool(order)
    if options.order_column:
        resumable &= options.order_column in names and table.columns[options.order_column].not_null
        order = list(dict.fromkeys([options.order_column, *order]))
    order_by = f"ORDER BY {quoted(order)}" if order else ""

    def events(rows: list[Any], lsn: int) -> list[Event]:
        found = source.read(rows, version_at(lsn, db.settings.lsn_offset))
        for event in found if source.outbox else ():
            event.id = ""  # an outbox is replayed in full: skipping a row that was streamed would let an older one win
        return found

    yield from horizon.wait()
    if not resumable:  # the server keeps a copy of the rows, and an interrupted scan starts again
        db.query(f"CLOSE ALL; DECLARE scan CURSOR WITH HOLD FOR {select} {order_by}")
        while rows := db.query(f"FETCH {PAGE_ROWS} FROM scan", as_text=True):
            yield Page(events(rows, horizon.safe), total=total)
        db.query("CLOSE scan")
        return
    last = position if position and list(position) == order else None
    while True:
        lsn = horizon.safe if source.outbox else horizon.advance()
        after = f"AND ({quoted(order)}) > ({', '.join(map(db.literal, last.values()))})" if last else ""
        rows = db.query(f"{select} {after} {order_by} LIMIT {PAGE_ROWS}", as_text=True)
        last = {name: rows[-1][names.index(name)] for name in order} if rows else last
        yield Page(events(rows, lsn), last, total)
        if len(rows) < PAGE_ROWS:
            return
