"""The wrapper around a database's connector.  To the hub, the adapted tables then have the hub's values."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from crdtsync.hub.config.adapting import key_lookup
from crdtsync.hub.connector import Connector, Event, Page, Range, Result, Write
from crdtsync.hub.kit.defaults import Defaults
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.rules.adapting.table import AdaptedTable, Renames
from crdtsync.hub.spec import Flow, Lookup


def adapted(connector: Connector, database: Connector, renames: Renames) -> Connector:
    """`database` is the system's own connector, which `connector` may wrap."""
    return Adapter(connector, database, renames) if any(flow.adapt for flow in database.flows) else connector


class Adapter(Connector):
    marks_own_writes = True
    scans_cheaply = True

    def __init__(self, inner: Connector, database: Connector, renames: Renames) -> None:
        super().__init__(inner.system, inner.flows, inner.folder)
        self._inner, self._database = inner, database
        self._tables = {flow.resource: AdaptedTable(flow, database, renames) for flow in inner.flows if flow.adapt}
        self._details = [(flow, lookup) for flow in inner.flows if flow.inbound and (lookup := key_lookup(flow))]
        others = (name for name in vars(Defaults) if not name.startswith("_") and name not in vars(Adapter))
        vars(self).update({name: getattr(inner, name) for name in (*others, "can", "has_json_null", "close")})

    # -- reading

    def _read(self, events: Sequence[Event], *, is_logged: bool = False) -> list[Event | None]:
        read = list[Event | None](events)
        for resource, table in self._tables.items():
            if places := [place for place, event in enumerate(events) if event.resource == resource]:
                own = table.read([events[place] for place in places], is_logged=is_logged)
                for place, event in zip(places, own, strict=True):
                    read[place] = event
        return read

    def _events(self, events: Sequence[Event], *, is_logged: bool = False) -> list[Event]:
        for table in self._tables.values():
            if table.past_keys is not None:
                table.past_keys.note(events)
        return [event for event in self._read(events, is_logged=is_logged) if event is not None]

    def _row(self, resource: str, data: dict[str, Any]) -> dict[str, Any] | None:
        (event,) = self._read([Event(resource, data)])
        return None if event is None else event.data

    def stream(self, position: Any) -> Iterator[Page]:
        for page in self._inner.stream(position):
            events = page.events
            for table in self._tables.values():
                events = table.with_emptying(events)
            yield replace(page, events=self._events(self._with_details(events), is_logged=True)) if events else page

    def _with_details(self, events: list[Event]) -> list[Event]:
        """Add the rows that refer to a new record.  They stood for none while its row had no key, such as an SKU."""
        details: dict[int, list[Event]] = defaultdict(list)
        for flow, lookup in self._details:
            new = [place for place, event in enumerate(events) if self._is_new_record(flow, lookup, event)]
            writes = [self._tables[flow.resource].row_of(events[place].data[lookup.id]) for place in new]
            for place, row in zip(new, self._inner.look_up(flow, writes) if new else (), strict=True):
                cause = events[place]
                if row is not None:
                    details[place].append(Event(flow.resource, row.data, time=cause.time, version=cause.version))
        return [each for place, event in enumerate(events) for each in (event, *details.get(place, ()))]

    def _is_new_record(self, flow: Flow, lookup: Lookup, event: Event) -> bool:
        if event.resource != lookup.table or event.own or event.deleted or event.error or lookup.id not in event.data:
            return False
        key, former = (row.get(lookup.value) for row in (event.data, event.previous or {}))
        return key not in (None, "") and former in (None, "") and not self._database.has_record(flow, key_text(key))

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        for page in self._inner.scan(flow, position):
            yield replace(page, events=self._events(page.events))

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        if flow.adapt and flow.adapt.lookups:
            raise NotImplementedError("The checksum of a table says nothing of the values in another.")
        found = self._inner.read_range(flow, after, until, known)
        return replace(found, events=found.events and self._events(found.events))

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        return self._events(self._inner.fetch(flow, refs))

    # -- whole rows, whose `content` stays as the database has it

    def _located(self, flow: Flow, writes: Sequence[Write]) -> dict[int, Write]:
        return self._tables[flow.resource].located(writes) if flow.adapt else dict(enumerate(writes))

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        located = self._located(flow, writes)
        rows = zip(located, self._inner.look_up(flow, list(located.values())) if located else (), strict=True)
        found = {place: row for place, row in rows if row is not None}
        events = self._read([Event(flow.resource, row.data) for row in found.values()])
        for row, event in zip(found.values(), events, strict=True):
            row.data = event.data if event else row.data
        return [found.get(place) for place in range(len(writes))]

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        for page in self._inner.cascaded_rows(flow, list(self._located(flow, writes).values())):
            rows = {resource: self._row(resource, data) for resource, data in page.records.items()}
            yield replace(page, records={resource: data for resource, data in rows.items() if data is not None})

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        rows = list(self._inner.referring_rows(flow, list(self._located(flow, writes).values()), child, columns))
        events = self._read([Event(child.resource, data) for _, data in rows])
        yield from ((key, event.data) for (key, _), event in zip(rows, events, strict=True) if event is not None)

    # -- writing

    def _own_locks(self, locks: RowLocks) -> RowLocks:
        return locks._replace(writes=list(self._located(locks.flow, locks.writes).values()))

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        return self._inner.lock_holders(self._own_locks(held), seconds)

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        located = [each for each in map(self._own_locks, wanted) if each.writes]
        self._inner.lock_rows(located, queues=queues, insists=insists)

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        """A lookup has to see the rows that earlier writes of the transaction have made."""
        return self._inner.write_at_once(request) if self._tables.keys().isdisjoint(request.resources) else None

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if not flow.adapt:
            return self._inner.write(flow, writes)
        items = self._tables[flow.resource].written(writes)
        sent = [item for item in items if isinstance(item, Write)]
        answers = iter(self._inner.write(flow, sent) if sent else ())
        results = [next(answers) if isinstance(item, Write) else item for item in items]
        self._tables[flow.resource].note_ids(writes, items, results)
        stored = {place: result.event for place, result in enumerate(results) if result.event is not None}
        for place, event in zip(stored, self._read(list(stored.values())), strict=True):
            results[place] = replace(results[place], event=event)
        return results
