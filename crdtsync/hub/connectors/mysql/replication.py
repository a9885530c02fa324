"""Follows the binary log, in pages that end between transactions unless one is large."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Gap, Page, Unavailable
from crdtsync.hub.connectors.mysql import gtids, horizon, lineage
from crdtsync.hub.connectors.mysql.binlog import BinaryLog
from crdtsync.hub.connectors.mysql.cascades import Cascades
from crdtsync.hub.connectors.mysql.completion import completed
from crdtsync.hub.connectors.mysql.decoder import Decoder
from crdtsync.hub.connectors.mysql.migrations import steps_in
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.transactions import Tally
from crdtsync.hub.connectors.mysql.watch import Watch
from crdtsync.hub.connectors.sql.log_progress import LogProgress
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.migrations import report_migration
from crdtsync.hub.kit.page_sizes import events_at_once
from crdtsync.hub.kit.waiting import haste, takes_look

PAGE_EVENTS = 1000
PAGE_BYTES = 8 << 20
LOOK_SECONDS = 1.0  # at least between two looks at the end of the log, and two positions of an idle stream
TABLES_SECONDS = 5.0  # how often to look at the tables and the server's settings, beside after a migration
STALL_SECONDS = 10.0  # after which a stream that is behind and gets nothing starts again


class Replication:
    """Making one finds what was missed since the position."""

    def __init__(self, schema: Schema, mark: str, stored: Any, catalogue: Callable[[], Catalogue]) -> None:
        self._catalogue = catalogue
        steps = steps_in(report_migration(catalogue()))
        self._db = db = schema.db
        position = Position.load(stored) if stored else lineage.first_position(db)
        self._watch = Watch(schema, position)
        gaps = self._watch.look()
        if stored:
            gaps += lineage.resume(db, position)
        self._keyless = {flow.resource for flow in schema.flows if flow.is_keyless}  # their changed rows are counted
        self._tally = Tally(position)
        self._cascades = Cascades(self._watch, self._tally)
        self._decoder = Decoder(self._watch, self._cascades, self._tally, mark)
        self._decoder.gaps += gaps
        self._decoder.expect(steps)
        self._progress = LogProgress("transactions")
        self._seen, self._advanced = "", time.monotonic()  # the transactions at the last look, and since when
        self._tables_seen = time.monotonic()
        self._log = BinaryLog(db, self._tally.done)
        self._events = self._log.events()

    def close(self) -> None:
        self._log.close()
        self._cascades.close()

    def follow(self) -> Iterator[Page]:
        decoder = self._decoder
        decoder.look()
        self._look()
        self._cascades.learn()
        yield from self._pages(is_due=True)
        store_at = time.monotonic() + LOOK_SECONDS
        while True:
            is_learning, speed = self._cascades.learn(), haste.get()()
            try:
                self._read(0 if is_learning else IDLE_SECONDS / speed)
                now = time.monotonic()
                if looks := now >= self._progress.looked + LOOK_SECONDS / speed and takes_look.get()():
                    self._look()
                if is_due := looks or now >= store_at:
                    store_at = now + LOOK_SECONDS
            finally:  # also if it cannot read any table now, since its only one may have been renamed
                self._report_migration()
            if decoder.events or decoder.gaps or is_due:
                yield from self._pages(is_due=is_due)
            else:
                yield Page(backlog=self._backlog(), unfinished=decoder.is_unfinished, acknowledges=False)

    def _report_migration(self) -> None:
        if self._decoder.has_migrated:
            self._decoder.has_migrated = False
            self._decoder.expect(steps_in(report_migration(self._catalogue())))

    def _read(self, patience: float) -> None:
        """Decode until a page is full, or nothing more is waiting, or IDLE_SECONDS have passed."""
        decoder, started = self._decoder, time.monotonic()
        feed, events = decoder.feed, decoder.events
        most = events_at_once(self._watch.schema.flows, PAGE_EVENTS)
        for event in self._events:
            if event is not None:
                feed(event)
                if len(events) >= most or decoder.size >= PAGE_BYTES or (decoder.gaps and _is_load(decoder.gaps[-1])):
                    return
                continue
            spent = time.monotonic() - started
            if spent >= IDLE_SECONDS or not self._log.receive(0 if events or decoder.gaps else patience - spent):
                return

    def _look(self) -> None:
        db, progress, now = self._db, self._progress, time.monotonic()
        if self._tally.done.count >= progress.end:  # it had nothing to wait for since the last look
            self._advanced = now
        variable = "gtid_binlog_pos" if db.server.is_mariadb else "gtid_executed"
        ((server_time, text),) = db.texts(f"SELECT UNIX_TIMESTAMP(NOW(6)) t, @@global.{variable} g")
        logged = gtids.parse(text, is_mariadb=db.server.is_mariadb)
        progress.looked, progress.server_time, progress.end = now, float(server_time), logged.count
        progress.mark(now, progress.end)
        self._require_same_history(now, logged)
        if now >= self._tables_seen + TABLES_SECONDS:
            self._tables_seen, before = now, self._watch.sources
            try:
                if not self._watch.is_current():
                    self._decoder.look()
            finally:  # the catalogue is ahead of the log
                self._decoder.has_migrated |= self._watch.sources != before

    def _require_same_history(self, now: float, logged: gtids.GtidSet) -> None:
        """An administrator can reset the GTIDs of a running server, or add some that its log does not have."""
        db, done = self._db, self._tally.done
        seen = gtids.parse(self._seen, is_mariadb=db.server.is_mariadb)
        if not (logged.includes(seen) or horizon.has_applied(db, seen)):
            raise Unavailable("The server no longer lists transactions that the hub has read.")
        if str(done) != self._seen or done.count >= self._progress.end or self._decoder.in_transaction:
            self._seen, self._advanced = str(done), now
        elif now > self._advanced + max(STALL_SECONDS, db.settings.timeout):
            raise Unavailable("The server lists transactions that it does not send.")

    def _backlog(self) -> Backlog:
        count, last = self._tally.done.count, self._tally.last
        return self._progress.backlog(count, last.time if last else 0, int(self._decoder.is_unfinished))

    def _pages(self, *, is_due: bool) -> Iterator[Page]:
        """What has been decoded.  That is one page, unless columns had to be read from the tables."""
        decoder = self._decoder
        events, incomplete, gaps = decoder.events, decoder.incomplete, decoder.gaps
        decoder.events, decoder.incomplete, decoder.gaps, decoder.size = [], [], [], 0
        if incomplete or gaps or (self._keyless and any(event.resource in self._keyless for event in events)):
            horizon.visible_count(self._db, self._tally.done.count + decoder.is_unfinished)
        if incomplete or (events and any(map(_is_load, gaps))):
            for piece in completed(self._db, events, incomplete, gaps):
                behind = self._progress.unfinished(self._tally.done.count)
                earlier = [gap for gap in gaps if not _is_load(gap)]
                yield Page(piece, gaps=_distinct(earlier), backlog=behind, unfinished=True, acknowledges=False)
            events = []
        yield Page(
            events,
            self._tally.position().dump(),
            rescan=any(gap.kind in ("lost", "failover", "restored") for gap in gaps),
            gaps=_distinct(gaps),
            backlog=self._backlog(),
            blocked=self._watch.blocked,
            unfinished=decoder.is_unfinished,
            acknowledges=is_due,
        )


def _is_load(gap: Gap) -> bool:
    """Such a gap ends its page, and is reported after the earlier changes, which would pass for loaded rows."""
    return gap.kind == "emptied" or gap.is_replaced


def _distinct(gaps: list[Gap]) -> list[Gap]:
    return list({repr(gap): gap for gap in gaps}.values())
