"""Follows a replication slot.

A position holds an LSN before which every transaction has been yielded in full.  Only positions that the hub has
stored, and that have reached its standbys, are confirmed.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from operator import attrgetter
from typing import Any

import psycopg2
from psycopg2 import errors

from crdtsync.hub.connector import IDLE_SECONDS, Gap, Notes, Page, Unavailable
from crdtsync.hub.connectors.acknowledgements import Acknowledgements
from crdtsync.hub.connectors.postgres.catalogue import PostgresCatalogue
from crdtsync.hub.connectors.postgres.completion import await_visibility, complete
from crdtsync.hub.connectors.postgres.database import AS_STORED, Database
from crdtsync.hub.connectors.postgres.lineage import SLOT_AHEAD, SLOT_GONE, Lineage, Resumption, new_witness
from crdtsync.hub.connectors.postgres.page_ends import PageEnds
from crdtsync.hub.connectors.postgres.pgoutput import Decoder, read_page
from crdtsync.hub.connectors.postgres.position import REPLACED_TABLE, SLOT_REPLACED_AT, Commit, Position
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.rows import lsn_of
from crdtsync.hub.connectors.postgres.watch import Watch
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.log_progress import LogProgress
from crdtsync.hub.kit.migrations import report_migration
from crdtsync.hub.kit.page_sizes import events_at_once
from crdtsync.hub.kit.waiting import haste, takes_look
from crdtsync.support.portable.sockets import is_readable

PAGE_MESSAGES = 3000  # with BEGIN and COMMIT, PAGE_EVENTS transactions of one row
PAGE_EVENTS = 1000
PAGE_BYTES = 8 << 20
# Extra wait for the rest of a transaction.  In a page of their own, the first rows of a DELETE would pass the brake.
FINISHING_SECONDS = 2.0
CONFIRM_SECONDS = 1.0
FEEDBACK_SECONDS = 10.0  # the same while the log brings nothing, or only the hub's own writes
LARGE_DELIVERY_BYTES = 4 << 20  # of log.  So much is confirmed as soon as it has ended, and the server can free it
SKIPPED_CONFIRMATIONS = 2  # after each one while pages are full, because the stream waits for the disk to confirm
LOOK_SECONDS = 1.0  # at least between two looks at the end of the log and at the catalog
LOOK_SECONDS_PER_TABLE = 0.015  # the same for many tables
OFFSET_MARGIN = 1 << 36  # scans and writes may have used later versions than the stream
FLUSH_SECONDS = 1.0  # an asynchronous commit is visible at once, and flushed within three times `wal_writer_delay`
ENDS = """
    SELECT pg_current_wal_insert_lsn() - '0/0', pg_current_wal_flush_lsn() - '0/0', extract(epoch FROM now())::float8
"""


class Replication:
    """Making one publishes the tables, opens the slot and finds what was missed since the position."""

    def __init__(self, db: Database, publication: Publication, stored: Any, notes: Notes) -> None:
        self.db, self.publication, offset = db, publication, db.settings.lsn_offset
        self.position = Position.load(stored, offset) if stored else Position(offset, {}, offset)
        self.watch, self.progress = Watch(db, publication, self.position), LogProgress("bytes")
        self.cursor: Any = None
        self._connection = ExitStack()  # closes that of the cursor
        self.confirmed = 0
        self._feedback_due = 0.0
        self._has_only_echoes: bool | None = None  # among the events since the last feedback; None without any
        self._offered: Commit | None = None  # the last transaction before the last call of `_confirm`
        self._needs_witness = False  # changes were read after the last one
        self._without_loss: Gap | None = None  # a restore after which the slot has every later change
        self._schema_version = ""  # at the last report of a migration
        self._report_migration()
        gaps = self._resume(notes, is_first=not stored)
        self.decoder = Decoder(publication.slot, self.position.offset, db.catalog.parser)
        self._ends = PageEnds(self.decoder)
        self.decoder.lsn, self.decoder.gaps = self.position.server_lsn, gaps
        self.decoder.is_current = lambda source: db.oid_of(source.resource) == source.table.oid
        self.decoder.is_replaced = lambda oid: bool(notes.get(REPLACED_TABLE.format(oid)))
        self.decoder.attributes_of = self.watch.attributes_of
        self._use_sources()

    def close(self) -> None:
        self._connection.close()

    def _resume(self, notes: Notes, *, is_first: bool) -> list[Gap]:
        """Move the position to where this server's slot goes on."""
        position, lineage = self.position, Lineage(self.db, self.publication)
        before, server, resources = position.server, lineage.server, set(position.tables)
        if before and before.system == server.system and before.database != server.database:
            self.publication.drop_slot_in(before.database)
            self.publication.note_slots_in(before)
        self._look_at_the_log()
        gaps = self.watch.look()
        self._report_migration()  # the next look will not find one that this look has seen
        resumption = Resumption(0) if is_first else lineage.resume(position)
        if resumption.gap is SLOT_AHEAD and notes.get(SLOT_REPLACED_AT) == position.lsn:
            resumption = resumption._replace(gap=SLOT_GONE)
        elif resumption.gap and resumption.gap is not SLOT_AHEAD:
            notes.put(SLOT_REPLACED_AT, position.lsn)
            notes.sync()
        lsn = max(self.publication.open_slot(), resumption.lsn)
        if resumption.parted:
            position.offset = max(position.offset, position.lsn + OFFSET_MARGIN - lsn)
        if resumption.gap or position.witness is None:
            position.witness = new_witness(self.db)
        if resumption.gap or before is None or not position.tables.keys() <= resources:  # tables are read in full
            position.read_until = self.db.lsn()
        if resumption.gap or position.last is None:
            position.last = Commit(lsn - 1, 0, position.last.microseconds if position.last else 0)
        position.lsn, position.server = lsn + position.offset, server
        if resumption.gap and resumption.gap.kind == "restored":
            self._without_loss = resumption.gap if lsn == resumption.lsn and not gaps else None
            self.watch.note_restore()
            return [resumption.gap]
        return [resumption.gap, *gaps] if resumption.gap else gaps

    def _use_sources(self) -> None:
        for source in self.watch.sources:
            source.restores = self.position.restores
        self.decoder.use(self.watch.sources)

    def follow(self, acknowledgements: Acknowledgements[int]) -> Iterator[Page]:
        decoder = self.decoder
        self._start()
        yield from self._pages()
        stored, confirm_at, looked_at, look_pause = decoder.lsn, 0.0, time.monotonic(), LOOK_SECONDS
        acknowledges = True  # the last page did, so all pages are on disk
        while True:
            speed = haste.get()()
            try:
                sync_can_wait = self._read(stored if acknowledges else None, IDLE_SECONDS / speed)
            except psycopg2.Error as error:
                # A server that shuts down asks for a last confirmation, and psycopg2 gives it without waiting for us.
                self._note_keepalive()
                if decoder.lsn > stored:
                    if decoder.has_new_layout:
                        self._report_migration()
                    yield from self._pages()
                self._read_text_as_stored(error)
                sync_can_wait = False
            now, changed = time.monotonic(), False
            is_due = now >= looked_at + look_pause / speed
            # A gap goes before the events after it.
            if decoder.gaps or decoder.has_new_layout or (is_due and takes_look.get()()):
                changed, decoder.has_new_layout = self._look(), False
                looked_at, look_pause = now, max(LOOK_SECONDS, LOOK_SECONDS_PER_TABLE * len(decoder.sources))
            is_behind = sync_can_wait and bool(decoder.events)
            confirms = now >= confirm_at + (SKIPPED_CONFIRMATIONS * CONFIRM_SECONDS if is_behind else 0)
            acknowledges = confirms or not is_behind
            if decoder.events or decoder.gaps or changed or (decoder.lsn > stored and confirms):
                stored = decoder.lsn
                yield from self._pages(acknowledges=acknowledges)
            else:
                backlog = self.progress.backlog(decoder.lsn, decoder.commit_time)
                yield Page(backlog=backlog, unfinished=self._ends.is_unfinished)
            if confirms:
                self._confirm(acknowledgements, stored)
                if decoder.in_transaction:
                    self._show_life()
                confirm_at = now + CONFIRM_SECONDS

    def _confirm(self, acknowledgements: Acknowledgements[int], stored: int) -> None:
        """While idle, psycopg2 confirms the end of the log instead.  A standby that lacks that position sees a gap."""
        is_idle, self._offered = self.decoder.last_commit == self._offered, self.decoder.last_commit
        if (lsn := acknowledgements.due(stored, is_idle=is_idle)) is not None:
            now = time.monotonic()
            is_news = lsn != self.confirmed and not self._has_only_echoes
            ends_large_delivery = is_idle and lsn - self.confirmed >= LARGE_DELIVERY_BYTES
            if is_news or ends_large_delivery or now >= self._feedback_due:
                self.cursor.send_feedback(write_lsn=lsn, flush_lsn=lsn, force=True)
                self.confirmed, self._feedback_due, self._has_only_echoes = lsn, now + FEEDBACK_SECONDS, None

    def _show_life(self) -> None:
        """Repeat the last confirmation.  On a slow line, the server's request for it waits behind the rows."""
        with suppress(psycopg2.Error):  # the next read reports it, after the pages that have arrived
            self.cursor.send_feedback(force=True)

    def _look(self) -> bool:
        """Collect the gaps that the catalog shows.  Returns whether the hub has anything else to store."""
        watch, position = self.watch, self.position
        before = (watch.blocked, self.publication.notes, position.shapes, position.tables, position.witness)
        if self._needs_witness:
            position.witness, self._needs_witness = new_witness(self.db), False
        self._look_at_the_log()
        decoder = self.decoder
        if decoder.has_new_layout and (commit := decoder.last_commit):  # the transaction may be the migration itself
            with suppress(Unavailable):  # it waits for a standby, and a later look finds what it has done
                await_visibility(self.db, {commit.xid})
        try:
            decoder.gaps += watch.look(thoroughly=bool(decoder.gaps))
        except Unavailable:  # as when its only table was renamed
            self._report_migration()
            raise
        if decoder.has_new_layout or watch.sources is not decoder.sources:
            self._report_migration()
        if watch.sources is not self.decoder.sources:
            self._use_sources()
        return before != (watch.blocked, self.publication.notes, position.shapes, position.tables, position.witness)

    def _report_migration(self) -> None:
        """The server describes a table again before its first row after a change of it, or of a key to it."""
        catalogue = PostgresCatalogue(self.db)
        if (version := catalogue.schema_version()) != self._schema_version:
            report_migration(catalogue)
            self._schema_version = version

    def _look_at_the_log(self) -> None:
        """No backlog is past the moment of the last call, so the gaps that are found after a call are in time."""
        progress = self.progress
        progress.looked = time.monotonic()
        ((inserted, flushed, progress.server_time),) = self.db.query(ENDS)
        progress.end = int(flushed)
        # The server flushes an open transaction's log only now and then, so the first mark alone could be far off.
        progress.mark(progress.looked, int(inserted))
        progress.mark(progress.looked - FLUSH_SECONDS, progress.end)

    def _start(self) -> None:
        self.cursor = self._connection.enter_context(self.db.replication(is_stream=True))
        if self.decoder.codec:
            self.cursor.execute(AS_STORED.format(local="false"))
        options = {"proto_version": "1", "publication_names": quote(self.publication.name), "messages": "true"}
        slot, lsn = self.publication.slot, self.decoder.lsn
        self.publication.with_slot(  # the long status interval leaves all feedback to `follow`
            lambda: self.cursor.start_replication(slot, start_lsn=lsn, options=options, status_interval=86_400)
        )

    def _read_text_as_stored(self, error: psycopg2.Error) -> None:
        """Start again without the server's conversion if that has failed on a byte.  Raises any other error."""
        is_about_text = isinstance(error, errors.CharacterNotInRepertoire | errors.UntranslatableCharacter)
        if not is_about_text or self.decoder.codec or not self.db.unchecked_codec:
            raise error
        self.close()
        self.decoder.restart(self.db.unchecked_codec)
        self.confirmed = 0
        self._start()

    def _read(self, stored: int | None, patience: float) -> bool:
        """Decode until a page is full, or nothing more is waiting after a commit, or for `patience` seconds.

        `stored` and the result are those of `read_page`.
        """
        decoder, deadline = self.decoder, time.monotonic() + patience

        def waits() -> bool:
            self._note_keepalive()
            if decoder.in_transaction:
                return self._await_data(deadline + FINISHING_SECONDS)
            return not decoder.events and self._await_data(deadline)

        read = partial(read_page, self.cursor.read_message, waits, decoder, self.confirmed)
        most = events_at_once(self.publication.flows, PAGE_EVENTS)
        limits = (PAGE_MESSAGES + 3 * (most - PAGE_EVENTS), most, PAGE_BYTES)
        try:
            is_full = read(stored, limits)
            if stored is not None and decoder.lsn > stored and self._has_only_a_first_row():
                stored = decoder.lsn  # keepalives have moved it, so there is no earlier transaction to store first
                is_full = read(stored, limits)
            return is_full
        except errors.UndefinedObject:
            self.close()
            self.publication.drop_old_slot()
            raise Unavailable("The publication was missing for a while, so the hub replaces its slot.") from None

    def _has_only_a_first_row(self) -> bool:
        """Whether the page has one event, which is of the transaction that is being read."""
        decoder, events = self.decoder, self.decoder.events
        is_one = decoder.in_transaction and len(events) == 1
        return is_one and lsn_of(events[0].version, self.position.offset) >= decoder.lsn

    def _note_keepalive(self) -> None:
        """Advance past log that has nothing for the hub, which the slot would otherwise retain."""
        if not self.decoder.in_transaction:
            self.decoder.lsn = max(self.decoder.lsn, self.cursor.wal_end)

    def _await_data(self, deadline: float) -> bool:
        remaining = deadline - time.monotonic()
        return remaining > 0 and is_readable(self.cursor.fileno(), remaining)

    def _pages(self, *, acknowledges: bool = True) -> Iterator[Page]:
        """What has been decoded.  That is one page, unless large values had to be added."""
        decoder, position = self.decoder, self.position
        events, moved = self._ends.take(events_at_once(self.publication.flows, PAGE_EVENTS))
        gaps, decoder.gaps = list({repr(gap): gap for gap in decoder.gaps}.values()), []
        if events:
            self._needs_witness = True
            self._has_only_echoes = self._has_only_echoes is not False and all(map(attrgetter("own"), events))
            position.read_until = max(position.read_until, lsn_of(events[-1].version, position.offset) + 1)
        for piece in complete(self.db, decoder.sources, events, moved):
            yield Page(piece, backlog=self.progress.unfinished(position.server_lsn), unfinished=True)
            self._show_life()
        position.lsn, position.last = decoder.lsn + position.offset, decoder.last_commit or position.last
        if gaps:
            position.read_until = max(position.read_until, self.progress.end)
        yield Page(
            events,
            position.dump(),
            rescan=any(gap.kind != "emptied" and gap is not self._without_loss for gap in gaps),
            gaps=gaps,
            backlog=self.progress.backlog(decoder.lsn, decoder.commit_time),
            blocked=self.watch.blocked,
            notes=self.publication.notes,
            acknowledges=acknowledges,
            unfinished=self._ends.is_unfinished,
        )
