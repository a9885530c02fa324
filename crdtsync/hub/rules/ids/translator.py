"""The wrapper around a database's connector.  To the hub, the database then has the hub's keys."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from operator import attrgetter
from typing import Any

from crdtsync.hub.config.ids import IdColumns, holds_rows
from crdtsync.hub.connector import (
    Backlog,
    Connector,
    Event,
    Page,
    Range,
    Result,
    TransactionRefused,
    Unavailable,
    Write,
)
from crdtsync.hub.connectors.sql.drawing_ahead import DrawsAhead
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.recovery.id_question import IdQuestion, Unanswered
from crdtsync.hub.recovery.reused_ids import ReusedIds
from crdtsync.hub.rules.extension import RowMatcher, extension_of
from crdtsync.hub.rules.ids import origins
from crdtsync.hub.rules.ids.assigned_ids import assign_ids, assigns_ids
from crdtsync.hub.rules.ids.at_once.translation import Translation
from crdtsync.hub.rules.ids.locating import locate
from crdtsync.hub.rules.ids.loose import LooseReferences
from crdtsync.hub.rules.ids.pairs import Keys, Pairs
from crdtsync.hub.rules.ids.reading import Reader
from crdtsync.hub.rules.ids.referrers import Referrers, RenamedId
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.writing import Writer
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

PAGES_AT_ONCE = 100  # of a cascade, whose ids are looked up together
# What the wrapper takes from the connector as it is.  A pair outlasts its row, so `put_back` restores the same record.
UNTRANSLATED = (
    "can", "has_json_null", "lists_records", "proves_absence", "data_epoch", "identity", "leave_mark", "catalogue",
    "put_back", "part_of", "count", "estimate", "triggers", "delivery_numbers", "without_foreign_keys",
    "mirror_obstacle", "doubt_about_login", "keeps_json_null", "close",
)  # fmt: skip
_RESULT_FIELDS = [field.name for field in dataclasses.fields(Result)]
_before_event, _after_event = attrgetter(*_RESULT_FIELDS[:2]), attrgetter(*_RESULT_FIELDS[3:])  # `replace` is slow


class Translator(Connector):
    marks_own_writes = True
    scans_cheaply = True

    def __init__(self, config: HubConfig, store: State, inner: Connector, *, matches_rows: bool) -> None:
        """`matches_rows`: it belongs to the running hub, which alone decides which record a new row is."""
        super().__init__(inner.system, inner.flows, inner.folder)
        self._config, self._store, self._inner = config, store, inner
        self._tables = Tables(config, store, inner)
        self._reader = Reader(self._tables)
        self._referrers = Referrers(store, inner, self._tables, self._reader.present)
        self._reused_ids = ReusedIds(config, store, inner, self._reader.present)
        self._renamed: list[RenamedId] = []  # by this transaction
        self._loose = LooseReferences(config, store, self._tables, self._pairs, inner.has_record)
        self._matchers = extension_of(config).row_matchers(config, store) if matches_rows else {}
        self._assigns_ids = matches_rows and assigns_ids(config.whole, inner.system.name)
        self._in_transaction = self._is_locked = self._defers = False
        self._unusable: dict[str, Unavailable] = {}  # by entity, why its table is not ready for this transaction
        vars(self).update({name: getattr(inner, name) for name in UNTRANSLATED})

    def _translates(self, flow: Flow) -> bool:
        return flow.resource in self._tables.columns and holds_rows(self._config, flow)

    def _pairs(self, entity: str) -> Pairs | None:
        if self._in_transaction and entity in self._unusable:
            raise self._unusable[entity]
        if table := self._tables.local.get(entity):  # a write could reach a new row under its record's id
            IdQuestion(self._store, table.flow).require_answer()
        return self._tables.pairs(entity)

    def _matcher(self, entity: str) -> RowMatcher | None:
        if entity not in self._matchers or entity not in self._tables.local:
            return None
        pairs = self._tables.logged_pairs(entity)
        return None if pairs is None else self._matchers[entity](pairs)

    @contextmanager
    def _adding_pairs(self) -> Iterator[None]:
        with nullcontext() if self._in_transaction else self._inner.transaction():
            self._tables.pair_table.lock()
            yield

    # -- reading

    def stream(self, position: Any) -> Iterator[Page]:
        tables = [table for table in self._tables.local.values() if table.is_read]
        return self._referrers.among(self._reused_ids.with_searches(tables, self._log(position), self._present_pairs))

    def _log(self, position: Any) -> Iterator[Page]:
        is_first, blocked = True, None
        for page in self._inner.stream(position):
            if is_first or page.gaps or page.blocked not in (None, blocked):  # it asks about every table
                self._tables.watch()
                blocked = page.blocked
            self._reused_ids.forget_answers(self._tables.local.values(), page)
            try:
                events = self._logged(page) if page.events else []
            except Unanswered:
                yield Page(gaps=page.gaps, backlog=Backlog(1))  # they hold the writes until the rows have their keys
                raise
            yield dataclasses.replace(page, events=events) if events else page
            is_first = False

    def _present_pairs(self, table: IdColumns) -> Pairs | None:
        return self._tables.pairs(table.flow.entity) if self._tables.db.has_table(table.flow.resource) else None

    def _logged(self, page: Page) -> list[Event]:
        events, highest_ids = self._reader.logged(page.events)
        for entity, highest in highest_ids.items():
            if (pairs := self._tables.logged_pairs(entity)) is None:
                continue
            if pairs.spelling.is_plain:
                origins.note_highest_id(self._store, entity, highest)
            table = self._tables.local[entity]
            if self._reused_ids.pair_newcomers(table, pairs, page, events):
                events = self._reader.logged(page.events).events
            if (matcher := self._matcher(entity)) is not None:
                matcher.meet(page.events, self._adding_pairs, is_log=True)
                events = self._reader.logged(page.events).events
            if self._assigns_ids:
                assign_ids(self._config, self._store, table, events)
        return events

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        for page in self._inner.scan(flow, position):
            yield dataclasses.replace(page, events=self._present(flow, page.events))

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        found = self._inner.read_range(flow, after, until, known)
        return dataclasses.replace(found, events=found.events and self._present(flow, found.events))

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        return self._present(flow, self._inner.fetch(flow, refs))

    def _present(self, flow: Flow, events: list[Event]) -> list[Event]:
        if not self._translates(flow):
            return events
        if flow.inbound and (matcher := self._matcher(flow.entity)) is not None:
            matcher.meet(events, self._adding_pairs, is_log=False)
        events = self._reader.present(events)
        if self._assigns_ids and flow.inbound and flow.entity in self._tables.local:
            assign_ids(self._config, self._store, self._tables.local[flow.entity], events)
        return events

    # -- whole rows, whose `content` has the database's own ids

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if not self._translates(flow):
            return self._inner.look_up(flow, writes)
        located = self._located(flow, writes)
        rows = zip(located, self._inner.look_up(flow, list(located.values())), strict=True)
        found = {place: row for place, row in rows if row is not None}
        events = self._reader.present([Event(flow.resource, row.data) for row in found.values()])
        for row, event in zip(found.values(), events, strict=True):
            row.data = event.data
        return [found.get(place) for place in range(len(writes))]

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        located = list(self._located(flow, writes).values()) if self._translates(flow) else writes
        for pages in chunks(self._inner.cascaded_rows(flow, located), PAGES_AT_ONCE):
            rows = [Event(resource, data) for page in pages for resource, data in page.records.items()]
            events = iter(self._reader.present(rows))
            for page in pages:
                yield dataclasses.replace(page, records={resource: next(events).data for resource in page.records})

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        located = list(self._located(flow, writes).values()) if self._translates(flow) else writes
        rows = list(self._inner.referring_rows(flow, located, child, columns))
        events = self._reader.present([Event(child.resource, data) for _, data in rows])
        yield from ((key, event.data) for (key, _), event in zip(rows, events, strict=True))

    def with_local_ids(self, flow: Flow, row: dict[str, Any]) -> dict[str, Any] | None:
        """Return a row with the database's ids in place of the hub's keys, unless one of those has none.

        It also works for a table that a migration has just renamed.
        """
        if not self._translates(flow):
            return row
        table, writes = self._tables.columns[flow.resource], [Write("", row, {}, {})]
        located = locate(table, flow, writes, self._loose, self._tables.logged_pairs)
        return located[0].key_data if located else None

    def _located(self, flow: Flow, writes: Sequence[Write]) -> dict[int, Write]:
        return locate(self._tables.columns[flow.resource], flow, writes, self._loose, self._pairs)

    # -- writing

    def _open_tables(self) -> None:
        self._unusable = {}
        self._tables.open_together(self._tables.local)
        for entity, table in self._tables.local.items():
            try:
                self._tables.pairs(entity)
                if table.is_written:
                    self._tables.reserve(entity)
            except Unavailable as error:
                self._unusable[entity] = error

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self._open_tables()
        try:
            with self._inner.transaction():
                self._in_transaction = True
                yield
            self._referrers.note(self._renamed)
        finally:
            self._in_transaction = self._is_locked = False
            self._renamed = []

    @contextmanager
    def deferring(self) -> Iterator[None]:
        self._defers = True
        try:
            with self._inner.deferring():
                yield
        finally:
            self._defers = self._is_locked = False  # a rollback gives up the locks that were taken within it

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        if held.writes and self._translates(held.flow):
            held = held._replace(writes=[] if self._unusable else list(self._located(held.flow, held.writes).values()))
        return self._inner.lock_holders(held, seconds)

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        """While a table is not ready, no ids are looked up, so that only its own write reports that."""
        located = []
        for each in wanted:
            if not self._translates(each.flow):
                located.append(each)
            elif not self._unusable and (writes := self._located(each.flow, each.writes)):
                located.append(each._replace(writes=list(writes.values())))
        self._inner.lock_rows(located, queues=queues, insists=insists)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if not (writes and self._translates(flow)):
            return self._inner.write(flow, writes)
        if not self._in_transaction:
            return self._write_alone(flow, writes)
        table = self._tables.columns[flow.resource]
        known: dict[str, Keys] = {}
        send = partial(self._write_rows, flow, known)
        results = self._loose.write(table, writes, send) if table.typed else send(table, writes)
        return self._with_keys(results, known)

    def _with_keys(self, results: list[Result], known: dict[str, Keys]) -> list[Result]:
        stored = {place: result.event for place, result in enumerate(results) if result.event is not None}
        for place, event in zip(stored, self._reader.present(list(stored.values()), known), strict=True):
            if event is not stored[place]:
                fields: list[Any] = [*_before_event(results[place]), event, *_after_event(results[place])]
                results[place] = Result(*fields)
        return results

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        if self._tables.columns.keys().isdisjoint(request.resources):
            return self._inner.write_at_once(request)
        if not isinstance(self._inner, DrawsAhead):
            return None
        self._open_tables()
        translation = Translation(
            self._config, self._store, self._inner, self._tables, unusable=self._unusable, matched=self._matchers
        )
        translated, drawn = translation.of(request), translation.drawn_ids()
        for entity, ids in drawn.items():
            self._tables.unused_ids[entity].note(ids)
        if translated is None:
            return None
        known = translation.known_keys()
        if (answers := self._inner.write_at_once(translated)) is None:
            return None
        for entity, ids in drawn.items():
            self._tables.unused_ids[entity].forget(ids)
        return self._answers_with_keys(request, answers, known)

    def _answers_with_keys(
        self, request: SingleRequest, answers: list[list[Result]], known: dict[str, Keys]
    ) -> list[list[Result]]:
        """A reference that the application has changed needs a look-up, which comes after the commit."""
        try:
            return [
                self._with_keys(results, known) if self._translates(call.flow) else results
                for call, results in zip(request.calls, answers, strict=True)
            ]
        except Unavailable as error:
            raise Unavailable(str(error)) from None  # after `Locked`, the hub would repeat the writes

    def _write_rows(
        self, flow: Flow, known: dict[str, Keys], table: IdColumns, writes: Sequence[Write]
    ) -> list[Result]:
        """It leaves in `known`, by entity, keys that are up to date."""
        for entity in (flow.entity, *table.references.values()):
            if entity in self._unusable:
                raise self._unusable[entity]
        if not self._is_locked and self._tables.pairs(flow.entity) is not None:
            self._tables.pair_table.lock()
            self._is_locked = True
        writer = Writer(self._inner, self._tables, flow, table, self._loose, self._matcher(flow.entity), self._matchers)
        results = writer.write(writes, defers=self._defers)
        self._renamed += writer.renamed
        known.clear()
        known |= writer.keys
        return results

    def _write_alone(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        try:
            with self.transaction():
                return self.write(flow, writes)
        except TransactionRefused as error:
            if len(writes) == 1:
                return [Result("rejected", error.reason, curable=error.curable)]
        half = len(writes) // 2
        return self._write_alone(flow, writes[:half]) + self._write_alone(flow, writes[half:])
