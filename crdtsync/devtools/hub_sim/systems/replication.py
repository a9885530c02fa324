"""The stream of a database's log.  It reports what PostgreSQL's connector would, gaps included."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Any, NamedTuple

from crdtsync.devtools.hub_sim.systems.database import Commit, Database, Lineage
from crdtsync.devtools.hub_sim.systems.engine import Recorded
from crdtsync.hub.connector import Backlog, Connector, Event, Gap, Page
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.acknowledgements import Acknowledgements
from crdtsync.hub.connectors.sqlite.layout import layout_of

ACKNOWLEDGE_SECONDS = 1.0
OTHER_DATABASE = Gap("The database is not the one that the hub has read, as after a restore from a dump.", "restored")
WENT_BACK = Gap("The server lacks changes that the hub has read.", "restored")
PROMOTED = Gap("A standby has been promoted. It had all changes that the hub has read.", "failover")
SLOT_GONE = Gap("The replication slot was dropped, or has lost its log.")
SLOT_AHEAD = Gap("The replication slot is ahead of the hub's position, as after a restore of the hub's store.")


class Position(NamedTuple):
    """It is stored as a list."""

    server_id: str
    database_id: str
    history: str
    commits: int  # that have been read
    last: str  # the id of the last of them

    @classmethod
    def after(cls, lineage: Lineage, commits: int) -> Position:
        last = lineage.log[commits - 1].id if commits else ""
        return cls(lineage.server_id, lineage.database_id, lineage.histories[-1], commits, last)

    def gap_in(self, lineage: Lineage, slot: str) -> Gap | None:
        """Why a stream cannot simply go on from here."""
        if (self.server_id, self.database_id) != (lineage.server_id, lineage.database_id):
            return OTHER_DATABASE
        if self.commits > len(lineage.log) or Position.after(lineage, self.commits).last != self.last:
            return WENT_BACK
        if self.history != lineage.histories[-1]:
            return PROMOTED if self.history in lineage.histories else WENT_BACK
        if slot not in lineage.slots:
            return SLOT_GONE
        return SLOT_AHEAD if lineage.slots[slot] > self.commits else None


class Replication:
    """Streams the log over one connection.  Every accident breaks the connection, so the lineage stays the same."""

    def __init__(self, connector: Connector, server: Database) -> None:
        self._server, self._lineage, self._slot = server, server.lineage, connector.system.name
        self._clock = connector.clock
        self._acknowledgements = Acknowledgements[int](connector.replicated_until, connector.clock)
        self._acknowledged_at = self._connected_at = 0.0
        self._read = 0  # commits
        self._keys: dict[str, list[str]] = {}  # by table, the columns that identify a row to its flows
        self._with_shared_keys: set[str] = set()  # the tables in which a flow's key is not unique
        with server.engine.reading() as db:
            for flow in (flow for flow in connector.flows if flow.inbound):
                table, keys = flow.resource, sql.key_columns(flow)
                self._keys[table] = [*self._keys.get(table, ()), *keys]
                if db.has(table) and layout_of(db, table).index_within(keys) is None:
                    self._with_shared_keys.add(table)

    def pages(self, stored: Any) -> Iterator[Page]:
        yield self._page([], self._start(stored and Position(*stored)))
        while True:
            self._acknowledge()
            if not self._has_arrived(self._read):
                self._clock.sleep(self._server.idle_seconds)
                yield Page(backlog=self._backlog())
            else:
                yield from self._next_pages()

    def _has_arrived(self, commit: int) -> bool:
        log, delay = self._lineage.log, self._server.log_delay
        if commit >= len(log) or not delay:
            return commit < len(log)
        now = self._server.network.clock.time()
        self._connected_at = self._connected_at or now
        return max(log[commit].time, self._connected_at) + delay <= now

    def _start(self, position: Position | None) -> list[Gap]:
        slots = self._lineage.slots
        gap = position.gap_in(self._lineage, self._slot) if position else None
        if position and gap is None:
            self._read = position.commits
        elif gap in (None, SLOT_AHEAD) and self._slot in slots:
            self._read = slots[self._slot]
        else:
            self._read = self._server.create_slot(self._slot)
        return [gap] if gap else []

    def _next_pages(self) -> Iterator[Page]:
        """Whole transactions until a page is full.  One that is too large for a page begins in unfinished ones."""
        log, size = self._lineage.log, self._server.page_rows
        events: list[Event] = []
        gaps: list[Gap] = []
        end = self._read
        while self._has_arrived(end) and not gaps:
            commit = log[end]
            more = [self._event(commit, change) for change in commit.changes if self._is_reported(change)]
            if events and len(events) + len(more) > size:
                break
            events, gaps, end = events + more, self._truncations(commit), end + 1
        while len(events) > size:
            yield Page(events[:size], backlog=self._backlog(), unfinished=True)
            events = events[size:]
        self._read = end
        yield self._page(events, gaps)

    def _page(self, events: list[Event], gaps: list[Gap]) -> Page:
        position, rescan = Position.after(self._lineage, self._read), any(gap.kind != "emptied" for gap in gaps)
        return Page(events, list(position), rescan=rescan, gaps=gaps, backlog=self._backlog())

    def _is_reported(self, change: Recorded) -> bool:
        return change.table in self._keys and change.cause != "truncate"

    def _truncations(self, commit: Commit) -> list[Gap]:
        tables = (table for table in commit.truncated if table in self._keys)
        return [Gap(f"The table {table} was truncated.", "emptied", table, commit.id) for table in tables]

    def _event(self, commit: Commit, change: Recorded) -> Event:
        """Make the event of a change, with only the key of the old row.

        A table with a deferred key needs REPLICA IDENTITY FULL, so its deletions have the whole row.
        """
        table, before, after = change.table, change.before, change.after
        old_key = {name: before.get(name) for name in self._keys[table]} if before else {}
        is_deferred = table in self._server.deferred_keys
        data = after or (is_deferred and before) or old_key
        event = Event(table, deepcopy(data), deleted=after is None, time=commit.time, own=change.own)
        event.type = "delete" if after is None else "update" if before else "insert"
        event.version, event.transaction = change.version, commit.id
        event.shares_key = table in self._with_shared_keys
        if after and any(after.get(name) != value for name, value in old_key.items()):
            event.previous, event.replaces = old_key, not (event.shares_key or is_deferred)
        elif is_deferred and before is None:
            event.previous = dict.fromkeys(self._keys[table])
        return event

    def _backlog(self) -> Backlog:
        log = self._lineage.log
        if self._read == len(log):
            return Backlog(0, "transactions")
        return Backlog(len(log) - self._read, "transactions", self._server.network.clock.time() - log[self._read].time)

    def _acknowledge(self) -> None:
        slots = self._lineage.slots
        if slots[self._slot] < self._read and self._clock.monotonic() >= self._acknowledged_at + ACKNOWLEDGE_SECONDS:
            self._acknowledged_at = self._clock.monotonic()
            slots[self._slot] = max(slots[self._slot], self._acknowledgements.due(self._read) or 0)
