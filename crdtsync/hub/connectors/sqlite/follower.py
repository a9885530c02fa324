"""Follows the change table.  Each page is read in one snapshot, together with the proof that nothing is missing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Event, Gap, Notes, Page
from crdtsync.hub.connectors.acknowledgements import Acknowledgements
from crdtsync.hub.connectors.sqlite.catalogue import SQLiteCatalogue
from crdtsync.hub.connectors.sqlite.change_table import (
    GAP,
    NO_GAP,
    ROW_OPS,
    ChangeTable,
    Position,
    event_of,
    gap_of,
    parsed_layout,
)
from crdtsync.hub.connectors.sqlite.database import Busy, Database, Row, Transaction
from crdtsync.hub.connectors.sqlite.file_watch import FileWatch
from crdtsync.hub.connectors.sqlite.housekeeping import Chore
from crdtsync.hub.connectors.sqlite.installation import Installation
from crdtsync.hub.connectors.sqlite.layout import Layout
from crdtsync.hub.kit.migrations import report_migration
from crdtsync.hub.spec import Flow
from crdtsync.support.clock import Clock

PRUNE_SECONDS = 1.0  # between two looks at whether the table can be pruned
URGENT_CHANGES = 100_000  # from so many on, pruning is urgent
TIME_PRECISION = 0.001  # seconds.  A change can be so much older than its time says
LOG_REMOVED = "change table removed"  # a note: `hub remove` has done that, so the file has not been restored


class Follower:
    def __init__(
        self, database: Database, system: str, flows: Sequence[Flow], interval: float, clock: Clock, pruning: Chore
    ) -> None:
        self._database, self._system, self._flows, self._clock = database, system, flows, clock
        self._interval = min(max(interval, 0.001), IDLE_SECONDS)
        self._position = self._acknowledged = self._pruned = Position(0)
        self._pruning, self._considered_at = pruning, 0.0
        self._schema = 0  # the version of the catalogue for which the triggers are right
        self._tables: dict[str, Layout] = {}  # in that version
        self._kinds: dict[str, dict[str, str]] = {}  # likewise, by the layout that a trigger has recorded
        self._with_unique_keys: set[str] = set()
        self._last_gap, self._has_unreported_loss = 0, False
        # The latest change of an earlier snapshot.  Nothing else tells where a transaction ends.
        self._boundary = 0
        self._is_behind = True
        self._file = FileWatch(database.path)

    def pages(self, stored: Any, acknowledgements: Acknowledgements[Position], notes: Notes) -> Iterator[Page]:
        yield self._start(None if stored is None else Position.of(stored), was_removed=bool(notes.get(LOG_REMOVED)))
        notes.put(LOG_REMOVED, None)
        with closing(self._file):
            while True:
                self._prune(acknowledgements)
                yield self._next_page()

    def _start(self, position: Position | None, *, was_removed: bool = False) -> Page:
        """Bring the triggers up to date, and find out where to read on."""
        page = None
        while page is None:
            with self._database.reading() as db:
                version = db.one("PRAGMA schema_version")
            report_migration(SQLiteCatalogue(self._database, self._system))
            page = self._database.writing_if_needed(partial(self._install, version, position, was_removed))
        report_migration(SQLiteCatalogue(self._database, self._system))  # the new triggers give new identities
        self._position, self._is_behind = Position.of(page.position), True
        return page

    def _install(self, version: int, position: Position | None, was_removed: bool, db: Transaction) -> Page | None:
        """None unless the schema has the `version` that the hub has looked at.  New triggers hide earlier renames."""
        if db.one("PRAGMA schema_version") != version:
            return None
        is_first, changes = position is None, ChangeTable(db, self._system)
        installation = Installation(changes, self._flows)
        relation = "continues" if position is None else changes.relation_to(position)
        if position is not None and relation == "continues" and changes.ends_early(position):
            relation = "lost"
        if was_removed and relation == "restored":
            relation = "lost"
        has_logged = relation == "restored" and installation.has_needed_triggers() and not changes.has_replayed_dump()
        changes.create(installation.width)
        if position is not None and relation == "lost" and (not position.epoch or changes.goes_on_after(position)):
            # With higher versions, the remaining changes would seem to follow the hub's later writes and scans.  And
            # a position without an epoch is from release 0.2, which may have read them already.
            position = changes.begin_at(None)
        elif position is not None and relation != "continues":
            position = changes.begin_again(position, new_epoch=relation == "restored")
        elif position is None or not position.epoch:
            position = changes.begin_at(position and position.seq)
        if relation == "lost":  # kept in the file, so that it survives a crash before this page is stored
            changes.add_gap(self._removed())
            self._has_unreported_loss = True
        installation.renew(note_gaps=relation == "continues" and not is_first)
        self._schema, self._last_gap = db.one("PRAGMA schema_version"), changes.last_gap()
        self._pruned = self._acknowledged = changes.pruned() or Position(0)
        self._tables, self._kinds = {table: triggers.layout for table, triggers in installation.needed.items()}, {}
        self._with_unique_keys = installation.with_unique_keys
        backlog = self._backlog(changes, position)
        page = Page(position=list(position), backlog=backlog, blocked=installation.blocked)
        page.unfinished = backlog.size > 0
        if relation == "restored":
            reason = f"{self._database.file_name} was restored from a backup, or replaced by another file."
            page.gaps = [Gap(reason, "restored", shows_inserts=has_logged)]
        return page

    def _start_again(self) -> Page:
        """After a migration or a restore.  The page has the changes that wait, and with them any gap."""
        start = self._start(self._position)
        page = self._read()
        if page is None or page.position is None:
            return start
        page.gaps, page.blocked = [*start.gaps, *page.gaps], start.blocked
        return page

    def _removed(self) -> str:
        return f"Changes were removed from crdtsync_{self._system}_changes before this hub had read them."

    def _next_page(self) -> Page:
        """The next changes, or an empty page after IDLE_SECONDS."""
        is_quiet = not self._is_behind and self._file.stays_unchanged(IDLE_SECONDS, self._interval, self._clock)
        for _ in range(0 if is_quiet else round(IDLE_SECONDS / self._interval)):
            if (page := self._look()) is not None:
                return page
            self._clock.sleep(self._interval)
        return self._look() or Page(backlog=Backlog(0))

    def _look(self) -> Page | None:
        if not (self._file.may_have_changed(self._clock.monotonic()) or self._is_behind):
            return None
        if (page := self._read()) is None:
            return self._start_again()
        return None if page.position is None else page

    def _read(self) -> Page | None:
        """None if the catalogue or the history has changed."""
        self._file.note_read(self._clock.monotonic())
        start = self._position
        with self._database.reading_briefly() as db:
            changes = ChangeTable(db, self._system)
            if db.one("PRAGMA schema_version") != self._schema or changes.relation_to(start) != "continues":
                return None
            rows, self._is_behind = changes.page_after(start.seq)
            if not rows:
                return Page() if changes.latest() == start.seq else None
            if self._is_behind and len(rows) > 1 and rows[-1][1] == "delete":
                del rows[-1]  # it may be the first half of an update; see `triggers.py`
            if self._boundary <= start.seq:
                self._boundary = changes.latest()
            if whole := [row for row in rows if row[0] <= self._boundary]:
                rows, self._is_behind = whole, self._is_behind or len(whole) < len(rows)
            if (end := _first_replacement(rows)) and rows[end][0] - start.seq == end + 1:
                rows, self._is_behind = rows[:end], True  # after that gap, they would pass for loaded rows
            self._position = start.after(rows[-1])
            backlog = self._backlog(changes, self._position)
        events = [self._event(row) for row in rows if row[1] in ROW_OPS]
        gaps = [gap_of(row) for row in rows if row[1] == GAP and row[4] != NO_GAP]
        # The row that notes a loss comes after all changes that were waiting, and the hub has to know of it first.
        if len(rows) < self._position.seq - start.seq or (self._has_unreported_loss and self._is_behind):
            gaps.append(Gap(self._removed()))
        self._has_unreported_loss = False
        unfinished = self._is_behind and self._position.seq < self._boundary
        return Page(events, list(self._position), rescan=bool(gaps), gaps=gaps, backlog=backlog, unfinished=unfinished)

    def _event(self, change: Row) -> Event:
        event = event_of(change, self._present_kinds(change[4]))
        table = self._tables.get(event.resource)
        for name in event.data.keys() - (table.columns if table else ()):
            if event.data[name] is None:  # a trigger records that for a column that has been dropped
                del event.data[name]
        event.shares_key = event.resource not in self._with_unique_keys
        event.replaces = event.previous is not None and not event.shares_key
        return event

    def _present_kinds(self, layout: str) -> dict[str, str]:
        """After a column has got another type, its triggers record the former one until the hub has renewed them."""
        if layout not in self._kinds:
            name, _, _, kinds = parsed_layout(layout)
            if table := self._tables.get(name):
                kinds = {column: kind for column, kind in kinds.items() if column not in table.columns} | table.kinds
            self._kinds[layout] = kinds
        return self._kinds[layout]

    def _backlog(self, changes: ChangeTable, position: Position) -> Backlog:
        size = changes.latest() - position.seq
        if not size:
            return Backlog(0)
        # A gap has the time at which it was noticed, but stands for earlier changes.
        at = changes.time_after(position.seq) if position.seq >= self._last_gap else None
        return Backlog(size, seconds=None if at is None else max(self._clock.time() - at, 0) + TIME_PRECISION)

    def _prune(self, acknowledgements: Acknowledgements[Position]) -> None:
        """Delete the changes that the hub and its standbys have, at a moment when that disturbs nobody."""
        if self._pruned == self._position or self._clock.monotonic() < self._considered_at + PRUNE_SECONDS:
            return
        self._considered_at = self._clock.monotonic()
        position = self._acknowledged = acknowledgements.due(self._position) or self._acknowledged
        self._pruning.is_urgent = position.seq - self._pruned.seq >= URGENT_CHANGES
        if position == self._pruned or self._pruning.must_wait():
            return
        with suppress(Busy):
            with self._database.writing(wait=False) as db:
                changes = ChangeTable(db, self._system)
                if changes.exists and changes.relation_to(position) == "continues":
                    changes.prune(position)
            self._pruned = position
            self._pruning.note_done()


def _first_replacement(rows: Sequence[Row]) -> int:
    """Return the index of the first gap if it says that a table was replaced, and otherwise 0."""
    gaps = (index for index, row in enumerate(rows) if row[1] == GAP and row[4] != NO_GAP)
    return index if (index := next(gaps, 0)) and gap_of(rows[index]).is_replaced else 0
