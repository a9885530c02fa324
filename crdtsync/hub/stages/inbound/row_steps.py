"""Finds what single events of a page have changed, for the counter log, before the stages have seen any of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.generated_keys import keeps_keys_apart
from crdtsync.hub.records.glances import Glance, glance_at
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.rows import unechoed_updates
from crdtsync.hub.stages.inbound.counter_evidence import SOME_TIME, Evidence, digest_of, is_bookkeeping, rise_from
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, TICK, Time, number_in, time_of
from crdtsync.hub.store.logs.counter_log import ABSENT, PRESENT, Manner, Move, Step
from crdtsync.hub.store.state import State


class Table:
    """Says how the events of one two-way table are read."""

    def __init__(self, store: State, route: Route, counters: frozenset[str]) -> None:
        self.route, self.entity, self.counters = route, route.flow.entity, counters
        self._store, self.personal = store, route.mapper.fields.personal

    @property
    def shares_new_keys(self) -> bool:
        """Whether another site can have inserted the same row.  That is known only once the stream has begun."""
        return not (self.counters or keeps_keys_apart(self._store, self.route))

    def key_of(self, event: Event) -> str | None:
        try:
            return self.route.mapper.key(event.data)
        except Invalid:
            return None

    def values_of(self, event: Event) -> dict[str, Any]:
        """The stages report a row that cannot be read."""
        try:
            return {} if event.deleted else self.route.mapper.read(event.data) or {}
        except Invalid:
            return {}

    def tells(self, name: str) -> bool:
        """Return whether a field's value may identify a transaction."""
        return not (name in self.personal or name in self.counters or is_bookkeeping(name))


class RowSteps:
    """Follows the rows of the `chosen` events through a page.  Ask about those events in their order."""

    def __init__(self, work: Work, tables: Mapping[str, Table], page: Sequence[Event], chosen: list[Event]) -> None:
        self._work, self._tables, self._unread = work, tables, iter(page)
        self._rows: dict[tuple[str, str | None], Glance] = {}  # by resource and key, as of the last event
        self._deleted: set[tuple[str, str]] = set()  # if the page inserts them again, the stages only update them
        self._keys = {id(each): tables[each.resource].key_of(each) for each in chosen if each.resource in tables}
        self._wanted: dict[str, set[str]] = {}  # the keys, by resource
        for resource, some in grouped(chosen, lambda event: event.resource).items():
            if resource in tables:
                self._wanted[resource] = {key for event in some if (key := self._keys[id(event)]) is not None}
                work.entity(tables[resource].entity).load(self._wanted[resource])

    def add_to(self, evidence: Evidence, event: Event) -> None:
        """Give a transaction the steps of its next event."""
        if (key := self._keys.get(id(event))) is None:
            return
        self._read_up_to(event)
        table = self._tables[event.resource]
        row, values = self._row_before(event, key), table.values_of(event)
        if event.version is None or event.version < row.version or (event.version == row.version and not event.current):
            return  # the stream has brought it again
        if not event.previous and (table.counters or not evidence.is_full):
            self._add_steps(evidence, _Reading(table, key, row, event), values)
        _advance(row, event, values)

    def _row_before(self, event: Event, key: str) -> Glance:
        table = self._tables[event.resource]
        if (row := self._rows.get((event.resource, key))) is None:
            row = self._rows[event.resource, key] = glance_at(self._work.entity(table.entity), table.route, key)
        if not event.own and (passed := _writes_passed_by(event, row)):
            self._take_lost_echoes(table, key, row, event, passed)
        return row

    def _take_lost_echoes(self, table: Table, key: str, row: Glance, event: Event, names: set[str]) -> None:
        """Otherwise the hub's delivery would count as the application's move, and so as a repeat of its original."""
        work = Work(self._work.state)  # the page's own unit must not expand the record
        link = work.link(work.record(table.entity, key), table.route.link_prefix)
        lost = unechoed_updates(work.state, table.route, link, event.version)
        for name in names & lost.keys():
            row.known[name], row.seen[name] = lost[name], row.pending[name].time

    def _read_up_to(self, next_chosen: Event) -> None:
        """Echoes and other transactions may have changed the same rows in between."""
        for event in self._unread:
            if event is next_chosen:
                return
            if wanted := self._wanted.get(event.resource):
                table = self._tables[event.resource]
                if (key := table.key_of(event)) is not None and key in wanted:
                    row = self._row_before(event, key)
                    if event.version is not None and event.version >= row.version:
                        _advance(row, event, table.values_of(event))

    def _add_steps(self, evidence: Evidence, reading: _Reading, values: dict[str, Any]) -> None:
        table, key, row, event = reading.table, reading.key, reading.row, reading.event
        if event.deleted:
            if row.exists:
                self._deleted.add((event.resource, key))
                evidence.add_change(reading.step(EXISTS, PRESENT, ABSENT))
        elif row.exists:
            reading.add_update(evidence, values)
        elif (event.resource, key) in self._deleted:
            evidence.take_back_deletion(table.entity, key)
            reading.add_update(evidence, values)
        elif row.exists is False and table.counters:
            evidence.moves += reading.recreation(values)
        elif event.type == "insert" and evidence.new_rows is not None:
            evidence.add_new_row(reading.insertion(values) if table.shares_new_keys else None)


class _Reading:
    """Compares one event with its row as it was before."""

    def __init__(self, table: Table, key: str, row: Glance, event: Event) -> None:
        self.table, self.key, self.row, self.event = table, key, row, event

    def step(self, name: str, old: str, new: str) -> Step:
        return Step(self.table.entity, self.key, name, old, new, *self._times(name))

    def insertion(self, values: dict[str, Any]) -> Step:
        told = sorted((name, digest_of(value)) for name, value in values.items() if self.table.tells(name))
        return self.step(EXISTS, ABSENT, state.digest(told))

    def recreation(self, values: dict[str, Any]) -> list[Move]:
        numbers = {name: number_in(values[name]) or 0 for name in sorted(self.table.counters & values.keys())}
        return [self._counted(name, 0, number, Manner.RECREATED) for name, number in numbers.items()]

    def add_update(self, evidence: Evidence, values: dict[str, Any]) -> None:
        known, table = self.row.known, self.table
        changed = [name for name, value in values.items() if known.get(name, value) != value]
        entered = sorted(known.keys() & values.keys()) if self.event.type == "insert" else changed
        moves = [move for name in entered if name in table.counters and (move := self._move(name, values[name]))]
        evidence.moves += moves
        evidence.moves_one_counter &= len(moves) < 2
        for name in filter(table.tells, changed):
            old, new = digest_of(known[name]), digest_of(values[name])
            if not (old and new and old != new):
                continue
            if (start := rise_from(known[name], values[name])) is not None:
                evidence.add_rise(self.step(name, old, new), is_from_zero=not start)
            else:
                is_figure = new == SOME_TIME or number_in(values[name]) is not None
                evidence.add_change(self.step(name, old, new), is_figure=is_figure)

    def _move(self, name: str, value: Any) -> Move | None:
        old, new = number_in(self.row.known[name] or 0), number_in(value or 0)
        manner = Manner.REPLACED if self.event.type == "insert" else Manner.ACCOMPANIED
        if old is None or new is None or (old == new and manner is not Manner.REPLACED):
            return None
        return self._counted(name, old, new, manner)

    def _counted(self, name: str, old: Any, new: Any, manner: Manner) -> Move:
        """A row that is entered whole follows every change of it that its database has received."""
        time, seen = self._times(name)
        seen = max([seen, *self.row.seen.values()]) if manner else seen
        return Move(
            self.table.entity, self.key, name, old, new, max(time, seen + TICK), seen, self.event.version, manner
        )

    def _times(self, name: str) -> tuple[Time, Time]:
        """Return `Step.time` and `Step.seen`.  An edit is dated after all that its database had, as in `next_edit`."""
        seen = self.row.last_seen(name)
        return max(self.event.time or 0, seen + TICK, time_of(self.row.edits.get(name)) + TICK), seen


def _advance(row: Glance, event: Event, values: dict[str, Any]) -> None:
    """Bring a row to the state after an event.  A deleted row keeps its values, for the case that it returns."""
    if event.own:
        received = [name for name, value in values.items() if row.known.get(name) != value]
        for name in [EXISTS] if bool(row.exists) == event.deleted else received:
            row.seen[name] = max(row.last_seen(name), _time_of_write(row, name, event, values.get(name, True)))
    row.version, row.exists = event.version, not event.deleted
    row.known |= values


def _writes_passed_by(event: Event, row: Glance) -> set[str]:
    """Return the fields with a pending update whose place in the log is between the row's last event and this one."""
    if event.version is None:
        return set()
    places = ((name, write.version) for name, write in row.pending.items() if write.version is not None)
    return {name for name, place in places if row.version < place <= event.version}


def _time_of_write(row: Glance, name: str, echo: Event, value: Any) -> Time:
    """Return the time of the edit that an echo has brought.  Without a note of the write, it is the latest possible."""
    if (write := row.pending.get(name)) is None:
        return echo.time or 0
    is_reached = write.value == value if write.version is None else echo.version >= write.version
    return write.time if is_reached else row.last_seen(name)
