"""The base classes of the SQL connectors."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import cached_property
from typing import Any

from crdtsync.hub.capabilities import CanLookUp, CanMirror
from crdtsync.hub.connector import Connector, Event, Gap, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import flow_notes, table_modes
from crdtsync.hub.connectors.sql.cascade import Cascade, Reached, acting_keys, referring_rows
from crdtsync.hub.connectors.sql.dialect import Row, SqlRows, Unreadable
from crdtsync.hub.connectors.sql.mirrors import Link, Obstacles, link_obstacles, running_triggers
from crdtsync.hub.connectors.sql.multisets import Multiset
from crdtsync.hub.connectors.sql.put_back import Content, PutBack
from crdtsync.hub.connectors.sql.references import ReferenceChecks, columns_without_parents
from crdtsync.hub.connectors.sql.rewriting import Rewriting
from crdtsync.hub.connectors.sql.tables import NoTable, Table
from crdtsync.hub.kit.known_rows import known_rows
from crdtsync.hub.kit.prospects import Change, Prospect
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.spec import Flow

RECOGNITION_SECONDS = 2.0  # how long a scan or a write waits for the stream to recognise a server
COUNTED_MAX = 500_000  # rows, for an estimate where the database has none
SMALL_PAGE_EVENTS = 200
GATHERING_FACTOR = 4  # times as long as counting has taken
GATHERING_MIN, GATHERING_MAX = 0.005, 0.1  # s
OBSTACLE_SECONDS = 5.0  # after which it is looked for again, since a grant changes no version
BATCH_SIZE = 5000  # rows.  Each statement has a cost of its own, and the hub bounds the bytes of a batch


class SqlConnector(Connector, CanLookUp, CanMirror):
    """A database, whose `whole_rows` serves `look_up`, `cascaded_rows`, `put_back`, `count` and `rewrite`."""

    marks_own_writes = True
    serves_partitions = True
    scans_cheaply = True
    has_json_null = True
    _has_foreign_keys = True  # outside `without_foreign_keys`
    _checks_references = False  # within it
    _references: ReferenceChecks | None = None  # within `_checking_references`
    _obstacles = Obstacles()
    _obstacles_hold: tuple[object, float] = (None, 0.0)  # for which version, and until when

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        return {} if flow.get("deliver") == "changes" else {"batch_size": BATCH_SIZE}

    def whole_rows(self) -> SqlRows[Any]:
        raise NotImplementedError

    def planned_changes(self, prospect: Prospect) -> list[Change]:
        """Return what a start would create or alter for the connector's own needs.  It changes nothing."""
        return []

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        with self._reading(flow) as (db, table):
            found: dict[int, list[Row]] = defaultdict(list)
            for index, row in self._find(db, flow, table, writes):
                found[index].append(row)
            doomed = [(index, row) for index, rows in found.items() if writes[index].deleted for row in rows]
            counts: Mapping[int, Mapping[str, int]] = {}
            if may_cascade := bool(doomed and self._has_foreign_keys and acting_keys(db, table)):
                with closing(Cascade(db, table, doomed, reads_all=False)) as cascade:
                    counts = cascade.counts()
            keys, whole = sql.key_columns(flow), list[WholeRow | None]([None] * len(writes))
            multiset = self._multiset(db, flow) if flow.is_keyless else None
            for index, rows in found.items():
                data = db.data(table, flow.resource, rows[0])
                content = _own_content(table, keys, rows)
                if multiset is not None:
                    data, content = multiset.named(data, len(rows)), _copies_content(db, table, rows)
                whole[index] = WholeRow(data, content, dict(counts.get(index, {})), may_cascade)
            return whole

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        deletions = [write for write in writes if write.deleted]
        with self._reading(flow) as (db, table):
            doomed = list(self._find(db, flow, table, deletions))
            with closing(Cascade(db, table, doomed, reads_all=True)) as cascade:
                for page in cascade.pages():
                    key, content = deletions[page.owner].key, _cascaded_content(page)
                    yield CascadedRows(key, page.table.label, len(page.rows), content, page.records, page.resource)

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        with self._reading(flow) as (db, table):
            below, places = db.table_of(child.resource), table.places(list(columns.values()))
            multiset = self._multiset(db, child) if child.is_keyless else None
            parents = {
                writes[index].key: [row[at] for at in places] for index, row in self._find(db, flow, table, writes)
            }
            for key, row in referring_rows(db, table, parents, below, columns):
                if multiset is None:
                    yield key, db.data(below, child.resource, row)
                else:
                    yield key, multiset.named(db.logged_data(below, child.resource, row), 1)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        return PutBack(self.whole_rows(), flow, contents, self.flows).results()

    def part_of(self, content: Any, names: Sequence[str], *, if_blank: bool) -> Any:
        return list(Content(*content)._replace(mode="fill" if if_blank else "update", names=list(names)))

    def count(self, flow: Flow, at_most: int) -> int:
        with self._reading(flow) as (db, table):
            ((count,),) = db.read(table, f"SELECT count(*) FROM (SELECT 1 FROM {table.rows} LIMIT {at_most:d}) t")
            return int(count)

    def estimate(self, flow: Flow) -> int:
        with self._reading(flow) as (db, table):
            rows = db.estimate(table)
        if rows:
            return rows
        counted = self.count(flow, COUNTED_MAX)
        if counted == COUNTED_MAX:
            raise NotImplementedError("The table has no statistics, and is too large to be counted.")
        return counted

    @contextmanager
    def without_foreign_keys(self, *, checks_references: bool = False) -> Iterator[None]:
        self._has_foreign_keys, self._checks_references = False, checks_references
        self._use_foreign_keys(are_on=False)
        try:
            yield
        finally:
            self._has_foreign_keys, self._checks_references = True, False
            self._use_foreign_keys(are_on=True)

    def _use_foreign_keys(self, *, are_on: bool) -> None:
        """Say whether the next transactions have them.  It makes no request."""
        raise NotImplementedError

    @contextmanager
    def _checking_references(self, *, is_wanted: bool) -> Iterator[None]:
        """Within a transaction.  At its end, it raises BrokenReference for the writes that were `_noting`."""
        if not is_wanted:
            yield
            return
        is_all_written = not (self._checks_references and self._obstacles.unchecked)
        written = (
            None if is_all_written else {each.resource for each in self.flows if each.outbound and not each.dry_run}
        )
        try:
            with closing(ReferenceChecks(self.whole_rows(), self._find, written)) as self._references:
                yield
                self._references.check()
        finally:
            self._references = None

    @contextmanager
    def _noting(self, flow: Flow, writes: Sequence[Write], *, in_transaction: bool) -> Iterator[None]:
        """Make each call of `write` within it.  References can be checked only within a transaction."""
        with (
            self.transaction() if self._checks_references and not in_transaction else nullcontext(),
            self._references.noting(flow, writes) if self._references else nullcontext(),
        ):
            yield

    def mirror_obstacle(self, flows: Sequence[Flow], *, checks_references: bool = False) -> str:
        version, now = (self._mirror_version(), [flow.name for flow in flows]), self.clock.monotonic()
        known_version, until = self._obstacles_hold
        if version != known_version or (self._obstacles.unchecked and now >= until):
            written, own = {flow.resource for flow in flows}, self._own_obstacle(flows)
            obstacles = Obstacles(own, own)
            if flows and not own:
                running = running_triggers(self.triggers().read(written), written)
                obstacles = link_obstacles(self._links(written), running, written)
            self._obstacles, self._obstacles_hold = obstacles, (version, now + OBSTACLE_SECONDS)
        return self._obstacles.checked if checks_references else self._obstacles.unchecked

    def columns_without_parents(self, flow: Flow) -> list[str]:
        return columns_without_parents(self.whole_rows(), flow.resource)

    def _mirror_version(self) -> object:
        """Return a cheap value that changes with the constraints and the triggers."""
        return self.triggers().version()

    def _own_obstacle(self, flows: Sequence[Flow]) -> str:
        """Return an obstacle that only this kind of database has."""
        return ""

    def _links(self, resources: Collection[str]) -> list[Link]:
        """Return all foreign keys of the database."""
        raise NotImplementedError

    def rewrite(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with (db := self.whole_rows()).session():
            table = db.table_of(flow.resource)
            sql.require_columns(flow, table.columns)
            try:
                return Rewriting(db, flow, table, writes).results()
            except Unreadable as error:
                raise Unavailable(f"{error} Grant SELECT on it, which a change of a key needs.") from None

    def swap_note(self, flow: Flow, text: str) -> str:
        return flow_notes.swap(self.whole_rows(), hub, flow, text) if (hub := self.hub_id()) else ""

    def _find(
        self, db: SqlRows[Any], flow: Flow, table: Table, writes: Sequence[Write], *, locks: bool = False
    ) -> Iterable[tuple[int, Row]]:
        if not flow.is_keyless:
            return db.find(flow, table, writes, locks=locks)
        multiset = self._multiset(db, flow)
        keys = [multiset.key_of(write.key_data) for write in writes]
        found = multiset.rows_with(keys)
        return [(index, row) for index, key in enumerate(keys) for row in found[key]]

    # -- tables without a key

    def _multiset(self, db: SqlRows[Any], flow: Flow) -> Multiset:
        return Multiset(db, flow, self.stored_notes)

    def _scanned(self, flow: Flow, rows: Callable[[Any], Iterator[Page]], position: Any) -> Iterator[Page]:
        """`scan`, from the function that reads the table's `rows` from a position."""
        if not flow.is_keyless:
            return rows(position)
        with (db := self.whole_rows()).session():
            multiset = self._multiset(db, flow)
        return multiset.scanned(rows(None))

    def _counted(self, pages: Iterator[Page], await_commits: Callable[[list[Event]], None]) -> Iterator[Page]:
        """`stream`, from the pages of the log.  `await_commits` returns once queries see some changes.

        Counting may scan a table, however few rows have changed.  After a small page, the next changes gather for a
        while, so that the database does not scan all the time.
        """
        flows = {flow.resource: flow for flow in self.flows if flow.inbound and flow.is_keyless}
        for page in pages:
            pause = 0.0
            if flows and (changes := [event for event in page.events if event.resource in flows]):
                await_commits(changes)
                began = self.clock.monotonic()
                events: dict[int, list[Event]] = {}
                for resource in {change.resource for change in changes}:
                    own = [change for change in changes if change.resource == resource]
                    events.update(zip(map(id, own), self._count(flows[resource], own, page), strict=True))
                page.events = [each for event in page.events for each in events.get(id(event), [event])]
                if len(page.events) < SMALL_PAGE_EVENTS and not page.unfinished:
                    pause = min(GATHERING_FACTOR * (self.clock.monotonic() - began), GATHERING_MAX)
            yield page
            if pause >= GATHERING_MIN:
                time.sleep(pause)

    def _count(self, flow: Flow, changes: list[Event], page: Page) -> list[list[Event]]:
        """A table that has gone meanwhile is a gap, so that it does not hold up the others."""
        if any(gap.resource in ("", flow.resource) for gap in page.gaps):
            known_rows.get().note_gap(flow)
        with (db := self.whole_rows()).session():
            try:
                return self._multiset(db, flow).counted(changes, with_echoes=self.has_outdated_notes(flow))
            except (NoTable, Unreadable) as error:
                page.gaps = [*page.gaps, Gap(str(error), resource=flow.resource)]
                return [[] for _ in changes]

    def _is_read(self, flow: Flow) -> bool:
        return flow.resource in self._read_tables

    @cached_property
    def _read_tables(self) -> set[str]:
        return {flow.resource for flow in self.flows if flow.inbound}

    @contextmanager
    def _reading(self, flow: Flow) -> Iterator[tuple[SqlRows[Any], Table]]:
        """A role that may only write has to go on writing, so for its flows the methods are not implemented."""
        if getattr(flow.options, "mode", "") == "history":
            raise NotImplementedError("A history table loses no rows.")
        db = self.whole_rows()
        try:
            with db.session():
                table = db.table_of(flow.resource)
                sql.require_columns(flow, table.columns)
                yield db, table
        except Unreadable as error:
            raise NotImplementedError(str(error)) from None


class SqlServer(SqlConnector):
    """A database server whose log the hub follows."""

    Options = table_modes.Options

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        return bool(flow.options.mode != "history")

    def validate(self) -> list[Problem]:
        return list(table_modes.validate(self.flows))

    def lists_records(self, flow: Flow) -> bool:
        return bool(flow.options.mode != "outbox")

    def check_mark(self) -> list[Problem]:
        """Return what keeps the hub from leaving its mark, except in a replica, where no grant would help.

        It is no part of `check`, whose errors keep a running hub from adding new tables.
        """
        return []

    def pulse(self) -> object:
        """Return a cheap value that changes with the schema, and when a table that no stream follows is emptied."""
        return self.catalogue().schema_version()

    def server_time(self) -> float | None:
        """Return the seconds since 1970 by the clock that dates the changes in the log, or None if that is unknown."""
        return None

    def standstill(self) -> str:
        """Return why the log lacks the application's changes although it can be read, or an empty string."""
        return ""

    def _recognised_offset(self) -> int | None:
        """The offset in the stream's stored position; None if that may be of another server's log."""
        raise NotImplementedError

    def _offset_for(self, flow: Flow) -> int | None:
        """What versions add to places in the log; None if no flow reads the table, whose rows then need none."""
        if not self._is_read(flow):
            return None
        for _ in looks(RECOGNITION_SECONDS):
            if (offset := self._recognised_offset()) is not None:
                return offset
        raise Unavailable(
            f"The server may have been restored or replaced. The table {flow.resource} waits until the hub has "
            f"read its log: see that the hub runs, and that no inbound flow of {self.system.name} is paused."
        )


def _own_content(table: Table, keys: list[str], rows: list[Row]) -> list[Any]:
    """Without a unique index, several rows can have the record's key."""
    key, is_unique = (keys, True) if len(rows) == 1 else (table.key or keys, bool(table.key))
    return list(Content(list(table.address), "replace", list(table.columns), rows, key, is_unique))


def _copies_content(db: SqlRows[Any], table: Table, rows: list[Row]) -> list[Any]:
    """Equal rows are looked for by their whole numbers, since other types may have no equality."""
    values = zip(table.columns, rows[0], strict=True)
    key = [name for name, value in values if value is not None and db.kind_of(table, name) == "integer"]
    return list(Content(list(table.address), "insert", list(table.columns), rows, key, False))


def _cascaded_content(page: Reached) -> list[Any]:
    table, columns, rows = page.table, list(page.table.columns), page.rows
    if page.cleared and table.key:  # the rest of such a row stays where it is
        columns = [name for name in columns if name in table.key or name in page.cleared]
        places = table.places(columns)
        rows = [[row[place] for place in places] for row in rows]
    content = Content(list(table.address), "insert", columns, rows, table.key or page.referring, bool(table.key))
    return list(content._replace(mode="fill", names=page.cleared) if page.cleared else content)
