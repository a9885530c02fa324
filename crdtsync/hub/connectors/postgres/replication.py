"""Follows a replication slot.

A position holds an LSN before which every transaction has been yielded in full.  Only positions that the hub has
stored are confirmed.  A slot that is ahead of the stored position has therefore skipped changes, which calls for a
rescan.
"""

from __future__ import annotations

import select
import time
from collections.abc import Iterator
from typing import Any

import psycopg2
from psycopg2 import errors
from psycopg2.extras import LogicalReplicationConnection

from crdtsync.hub.connector import IDLE_SECONDS, Page, Unavailable
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.pgoutput import Decoder, read_page
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.sql import quote, quoted

PAGE_MESSAGES = 3000  # with BEGIN and COMMIT, PAGE_EVENTS transactions of one row
PAGE_EVENTS = 1000
PAGE_BYTES = 8 << 20
CONFIRM_SECONDS = 1.0
CATALOG_SECONDS = 5.0  # how often to look for tables that a migration replaced
SLOT_ATTEMPTS = 20  # the server takes a moment to release the slot of a closed connection
OFFSET_MARGIN = 1 << 36  # scans and writes may have used later versions than the stream


class Replication:
    def __init__(self, db: Database, publication: Publication) -> None:
        self.db, self.publication, self.offset = db, publication, db.settings.lsn_offset
        self.decoder = Decoder(publication.slot, self.offset, db.parser)
        self.cursor: Any = None
        self.tables: dict[str, int | None] = {}
        self.confirmed = 0

    def close(self) -> None:
        if self.cursor is not None:
            self.cursor.connection.close()

    def follow(self, position: Any) -> Iterator[Page]:
        decoder, stored = self.decoder, position["lsn"] - self.offset if position else None
        if stored is not None and stored > self.db.lsn():
            raise Unavailable(
                "The server's log ends before the hub's position, as after a restore or a move to a new server. "
                f"Set lsn_offset = {position['lsn'] + OFFSET_MARGIN} for this system. The hub then reads it again."
            )
        self.tables = position["tables"] if position else {}
        replaced = self._publish()
        first = self.publication.open_slot()
        decoder.lsn = max(first, stored or 0)
        self._start()
        yield self._page(rescan=replaced or (stored is not None and stored < first))
        stored, confirm_at, catalog_at = decoder.lsn, 0.0, time.monotonic() + CATALOG_SECONDS
        acknowledges = True  # the last page did, so all pages are on disk
        while True:
            try:
                sync_can_wait = self._read(stored if acknowledges else None)
            except psycopg2.Error:
                # A server that shuts down asks for a last confirmation, and psycopg2 gives it without waiting for us.
                self._note_keepalive()
                if decoder.lsn > stored:
                    yield self._page(rescan=decoder.lacked_column)
                raise
            now, replaced = time.monotonic(), False
            if now >= catalog_at or decoder.lacked_column:  # `_publish` raises while the column is missing
                replaced, catalog_at = self._publish() or decoder.lacked_column, now + CATALOG_SECONDS
                decoder.lacked_column = False
            acknowledges = now >= confirm_at or not (sync_can_wait and decoder.events)
            if decoder.events or replaced or (decoder.lsn > stored and now >= confirm_at):
                stored = decoder.lsn
                yield self._page(rescan=replaced, acknowledges=acknowledges)
            else:
                yield Page()
            if now >= confirm_at:
                self.cursor.send_feedback(write_lsn=stored, flush_lsn=stored, force=True)
                self.confirmed, confirm_at = stored, now + CONFIRM_SECONDS

    def _publish(self) -> bool:
        """Whether a table was out of the publication for a while."""
        before = self.tables
        self.decoder.sources, self.tables = self.publication.publish()
        return any(before.get(resource, member) != member for resource, member in self.tables.items())

    def _start(self) -> None:
        self.cursor = self.db.connect(LogicalReplicationConnection).cursor()
        options = {"proto_version": "1", "publication_names": quote(self.publication.name), "messages": "true"}
        slot = self.publication.slot
        for _ in range(SLOT_ATTEMPTS):
            try:  # the long status interval leaves all feedback to `follow`
                self.cursor.start_replication(slot, start_lsn=self.decoder.lsn, options=options, status_interval=86_400)
                return
            except errors.ObjectInUse:
                time.sleep(0.05)
        raise Unavailable(f"Another process reads the slot {slot}. Stop it, or set `slot` to a name of this hub's own.")

    def _read(self, stored: int | None) -> bool:
        """Decode until a page is full, or nothing more is waiting after a commit, or IDLE_SECONDS have passed.

        `stored` and the result are those of `read_page`.
        """
        decoder, deadline = self.decoder, time.monotonic() + IDLE_SECONDS

        def waits() -> bool:
            self._note_keepalive()
            return (decoder.in_transaction or not decoder.events) and self._await_data(deadline)

        limits = (PAGE_MESSAGES, PAGE_EVENTS, PAGE_BYTES)
        try:
            return read_page(self.cursor.read_message, waits, decoder, self.confirmed, stored, limits)
        except errors.UndefinedObject:
            raise Unavailable(self.publication.slot_too_old) from None

    def _note_keepalive(self) -> None:
        """Advance past log that has nothing for the hub, which the slot would otherwise retain."""
        if not self.decoder.in_transaction:
            self.decoder.lsn = max(self.decoder.lsn, self.cursor.wal_end)

    def _await_data(self, deadline: float) -> bool:
        poll = select.poll()
        poll.register(self.cursor, select.POLLIN)
        remaining = deadline - time.monotonic()
        return remaining > 0 and bool(poll.poll(remaining * 1000))

    def _present(self, resource: str, data: dict[str, Any]) -> dict[str, Any]:
        """The row as it is now, or nothing if it is gone."""
        table = self.db.table(resource)
        key = {name: values.json_input(data.get(name), table.columns[name].parser) for name in table.identity}
        types = ", ".join(f"{quote(name)} {table.columns[name].type}" for name in key)
        wanted = f"json_to_record({self.db.literal(values.dumps(key).decode())}) wanted ({types})"
        rows = self.db.query(f"SELECT {quoted(table.columns)} FROM {table.rows} NATURAL JOIN {wanted}", as_text=True)
        return values.parse_row(table.parsers, rows[0]) if rows else {}

    def _page(self, *, rescan: bool, acknowledges: bool = True) -> Page:
        decoder = self.decoder
        for source, event in decoder.moved:  # the record under the new key has no earlier value to keep
            event.data = self._present(source.resource, event.data) | event.data
        events, decoder.events, decoder.moved = decoder.events, [], []
        position = {"lsn": decoder.lsn + self.offset, "tables": self.tables}
        return Page(events, position, rescan=rescan, acknowledges=acknowledges)
