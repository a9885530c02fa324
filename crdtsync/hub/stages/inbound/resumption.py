"""Begins to read a table that the hub has had before, but that the last file did not read.

| meanwhile, the table was | so its rows                    | and the hub                                              |
|--------------------------|--------------------------------|----------------------------------------------------------|
| left alone               | differ by its own edits        | takes those from the log, or else verifies it first      |
| written, as a copy       | are the hub's, as of some time | skips its old log, and links them without seeing edits   |

A copy's edits from that time do not count, as they did not then.  The gate saves the rows that it replaces.  So
nothing is missing if that part of the log is gone, as after `hub remove`.  The stream keeps its position all the same,
since its versions have to stay above those in the links.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from crdtsync.hub.config.checks import copies_json_null
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.mapping.pages import Invalid, Reading
from crdtsync.hub.mapping.sameness import is_sqlite_form, is_stored_form, same
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.rules.ids.former_copies import History, Row, is_alike, may_have_outlived_deletion
from crdtsync.hub.rules.storage_classes import has_other_class
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits.defaults import is_unset
from crdtsync.hub.stages.edits.openings import counters_before
from crdtsync.hub.stages.inbound.remapping import SLICE, linked_keys
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.inventory.decisions import Copy
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import BLANK, EXISTS, NEVER, REPLACING, Snapshot
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.logs import dead_letters

MISSED = "The hub file has left it out for some time, and its changes from that time are in no log."


class Resumption:
    """Resumes the inbound flows of one system.  A flow concerns it only until its backfill is complete."""

    def __init__(
        self, pipeline: Pipeline, routes: Sequence[Route], filling: Collection[str], verified: Collection[str]
    ) -> None:
        """`filling` is the changing set of `Intake`.  `verified` names the flows that can be verified."""
        self._pipeline, self._store, self._filling, self._verified = pipeline, pipeline.state, filling, verified
        readers = (route for route in routes if route.exact and not (route.flow.dry_run or route.flow.movements))
        found = ((route, decisions.holder_of(self._store, route.flow)) for route in readers)
        self._resumed = {route.flow.name: (route, holder) for route, holder in found if holder.resumed_at}
        self._in_old_log = {name for name, (_, holder) in self._resumed.items() if holder.is_in_old_log}
        self._began = self._store.clock.time()

    def is_resumed(self, route: Route) -> bool:
        return route.flow.name in self._resumed

    def was_copy(self, route: Route) -> bool:
        return self.is_resumed(route) and self._resumed[route.flow.name][1].copy is not None

    @property
    def is_under_way(self) -> bool:
        """Return whether events need the calls below, for which the compiled shortcut has no place."""
        return any(name in self._filling for name in self._resumed)

    # -- before the first event

    def prepare(self, route: Route) -> Iterator[None]:
        """Yields between slices.  It can be repeated."""
        flow, holder = route.flow, decisions.holder_of(self._store, route.flow) if self.is_resumed(route) else None
        if holder is None or holder.is_prepared:
            return
        if holder.copy is not None and holder.was_ever_read and flow.backfill:
            yield from self._forget_rows(route)
        has_position = self._store.rows.get(f"{state.POSITIONS}{flow.system}/stream") is not None
        with self._pipeline.lock:
            if holder.copy is None and flow.name in self._verified and (holder.has_missed_changes or not has_position):
                note_gap(self._store, flow.name, "lost", MISSED)
            self._store.rows.delete(state.BACKFILLS + flow.name)
            stored = decisions.load(self._store, flow.entity)
            stored.holders[flow.link].is_prepared = True
            decisions.save(self._store, flow.entity, stored)

    def _forget_rows(self, route: Route) -> Iterator[None]:
        """The links still say what the table had before it became a copy.  Its edits from before then stay."""
        for some in chunks(linked_keys(self._store, route), SLICE):
            with self._pipeline.work() as work:
                for record in work.records(route.flow.entity, some):
                    if (link := work.link(record, route.link_prefix)) != Link():
                        record.links[route.link_prefix] = Link(
                            link.version, edits=link.edits.copy(), unmerged=link.unmerged, marks=link.marks.copy()
                        )
                        record.dirty[route.link_prefix] = route.rules
            yield

    # -- for each page

    def without_old_log(self, events: list[Event]) -> list[Event]:
        """A log that the hub has followed earlier still has the time of the copy, in which no change was an edit."""
        since = {
            route.flow.resource: holder.resumed_at
            for name, (route, holder) in self._resumed.items()
            if name in self._filling and holder.has_old_log
        }
        return [each for each in events if each.resource not in since or _is_new(each, since[each.resource])]

    def unaffected_by(self, gap: Gap) -> Collection[str]:
        """Return the flows of which nothing has been read yet, so that their backfills cover what a log has lost."""
        is_only_loss = gap.kind in ("lost", "emptied") and not gap.is_replaced
        return {name for name in self._in_old_log if is_only_loss and name in self._filling}

    def note_events(self, events: list[Event]) -> None:
        """Call it before the gaps of the same page are noted, since those may come after its events."""
        if self._in_old_log:
            edited = {event.resource for event in self.without_old_log(events)}
            self._leave_old_log({name for name in self._in_old_log if self._resumed[name][0].flow.resource in edited})

    def note_stream(self, read_until: float) -> None:
        """Call it before a backfill can learn that the stream has come so far, for which it waits."""
        if self._in_old_log and read_until >= self._began:
            self._leave_old_log(self._in_old_log)

    def _leave_old_log(self, names: set[str]) -> None:
        for flow in (self._resumed[name][0].flow for name in sorted(names)):
            with self._pipeline.lock:
                stored = decisions.load(self._store, flow.entity)
                stored.holders[flow.link].is_in_old_log = False
                decisions.save(self._store, flow.entity, stored)
            self._in_old_log.remove(flow.name)

    def link_copied_rows(self, work: Work, readings: Sequence[Reading]) -> None:
        """Call it before the stage that finds the edits."""
        for name, some in grouped((each for each in readings if each.key), lambda each: each.flow.name).items():
            if name in self._resumed and name in self._filling and (copy := self._resumed[name][1].copy) is not None:
                _CopiedRows(self._pipeline, work, self._resumed[name][0], copy).link(some)


def _is_new(event: Event, since: float) -> bool:
    """The hub writes nothing before the backfill is complete.  MySQL's log has whole seconds."""
    if event.own or event.time is None:
        return not event.own
    return event.time >= (math.floor(since) if event.time % 1 == 0 else since)


class _CopiedRows:
    """Gives the rows of one page the links that they would have if the hub had written them both ways."""

    def __init__(self, pipeline: Pipeline, work: Work, route: Route, copy: Copy) -> None:
        self._config, self._work, self._route, self._copy = pipeline.config, work, route, copy
        self._flow, self._fields = route.flow, route.mapper.fields
        self._has_json_null = copies_json_null(self._config, self._flow)
        self._is_sqlite = self._config.systems[self._flow.system].type == "sqlite"

    def link(self, readings: list[Reading]) -> None:
        work, firsts = self._work, dict[str, Reading]()
        for reading in readings:
            firsts.setdefault(reading.old_key or reading.key or "", reading)
        own = decisions.own_rows(work.state, self._flow, firsts)
        by_record = self._by_record({key: reading for key, reading in firsts.items() if key not in own})
        found, deleted, taken_away = [], [], []
        for record in work.records(self._flow.entity, list(by_record)):
            reading, link = by_record[record.key], work.link(record, self._route.link_prefix)
            event = reading.arrival.event
            if link.known or record.merged.erased or (reading.values is None and not event.deleted):
                continue
            is_insert = event.type == "insert" and not reading.arrival.origin.baseline
            if reading.values is None:
                taken_away += [record] * record.merged.exists
            elif is_insert and not self._replaces_copied_row(record):
                if not record.merged.exists and record.merged.deleted_at > NEVER:
                    assumptions.assume(link, EXISTS, False)  # so that it is no old row whose deletion is still due
            elif record.merged.exists:
                with suppress(Invalid):  # it becomes a dead letter
                    found.append((record, reading, self._fields.seal(record.key, reading.values, record.merged.values)))
            elif self._may_be_new_to_copy(record):
                deleted.append(record)
        differing = [record.key for record, _, values in found if self._is_in_doubt(record, values)]
        differing += [record.key for record in taken_away if record.merged.version >= self._copy.delivered_until]
        histories = History.of(work.state, self._flow.entity, self._copy, differing + [each.key for each in deleted])
        for record in taken_away:
            self._note_delivered_edits(record, histories.get(record.key))
        for record in deleted:
            self._link_deleted(record, by_record[record.key].arrival.event.data, histories[record.key])
        for record, reading, values in found:
            self._link(record, reading, values, histories.get(record.key) or History(self._copy))

    def _by_record(self, by_row: dict[str, Reading]) -> dict[str, Reading]:
        """A row may still be under a key that its record has left."""
        places = Places(self._work, self._route)
        if not places.any:
            return by_row
        for key, reading in by_row.items():
            if (origin := places.get(key).awaits) and self._has_arrived(places.records_at(origin), reading):
                self._work.flush()
                places.finish_move(origin, key)
                self._work.flush(atomic=True)
        return {record: reading for key, reading in by_row.items() for record in places.records_at(key)[-1:]}

    def _has_arrived(self, moving: list[str], reading: Reading) -> bool:
        """Return whether a row is that of a move which the hub had sent to the copy, and whose answer was lost."""
        event, records = reading.arrival.event, self._work.records(self._flow.entity, moving)
        states = [record.merged.values for record in records]
        return not event.deleted and is_alike(self._config, self._flow, states, event.data)

    def _replaces_copied_row(self, record: Record) -> bool:
        """Call it for an insert.

        SQLite logs a REPLACE as one, with no deletion of the row that the hub had delivered.
        """
        if not self._is_sqlite:
            return False
        is_filtered = any(each.where or each.restriction for each in self._config.flows_on(self._flow.link))
        return record.merged.exists and record.merged.version < self._copy.delivered_until and not is_filtered

    def _note_delivered_edits(self, record: Record, history: History | None) -> None:
        """Note what a row had got when the application deleted it, or the deletion would seem to void unseen edits.

        A record without a `history` has not changed since the last delivery.
        """
        merged, link = record.merged, record.links[self._route.link_prefix]
        letter = state.DEAD_LETTERS + dead_letters.delivery_id(self._flow, record.key)
        if not self._route.two_way or self._work.state.rows.get(letter) is not None:
            return
        for name, value in merged.values.items():
            is_plain = self._route.rules.policies.get(name, "lww") in REPLACING and self._route.mapper.sends(name)
            if is_plain and (history is None or history.has_delivered(name)):
                time = merged.time_of(name)
                assumptions.assume_written(link, name, Written(value, value, time, time))

    def _may_be_new_to_copy(self, record: Record) -> bool:
        """Return whether the row under the key of a record that does not exist may be the copy's own.

        With local ids, `former_copies.py` has decided that already.
        """
        return record.merged.deleted_at > NEVER and not self._flow.has_local_ids

    def _link_deleted(self, record: Record, row: Row, history: History) -> None:
        """Keep a record's deletion away from a row that the copy has made itself."""
        merged, store = record.merged, self._work.state
        if merged.version >= self._copy.delivered_until:
            if self._is_another_row(row, history):
                record.inserted.add(self._flow.link)  # see `merge/creations.py`
        elif not may_have_outlived_deletion(self._config, store, self._flow, self._copy, record.key, row, history):
            assumptions.assume_form(record.links[self._route.link_prefix], EXISTS, False, False, merged.deleted_at)

    def _is_another_row(self, row: Row, history: History) -> bool:
        """Return whether the copy has made this row itself, under the key of a record whose deletion may be due."""
        is_unlike = history.may_be_undelivered and not is_alike(self._config, self._flow, history.possible_values, row)
        return is_unlike or history.was_never_seen

    def _is_in_doubt(self, record: Record, values: Snapshot) -> bool:
        """Return whether the row may differ only because a change has not been delivered."""
        ours = record.merged.values
        is_recent = record.merged.version >= self._copy.delivered_until
        return is_recent and any(values[name] != ours[name] for name in values.keys() & ours.keys())

    def _link(self, record: Record, reading: Reading, values: Snapshot, history: History) -> None:
        merged, link, states = record.merged, record.links[self._route.link_prefix], history.possible_values
        is_suspect = history.may_be_undelivered and not self._flow.has_local_ids
        if is_suspect and not is_alike(self._config, self._flow, [merged.values, *states], reading.arrival.event.data):
            record.inserted.add(self._flow.link)  # a row of its own, about which `merge/creations.py` asks
            return
        # In a table that the hub no longer writes, a difference would otherwise stay for good.
        has_edits = not (reading.arrival.origin.baseline and self._route.two_way)
        self._assume_written(record, link, EXISTS, True, True)
        counters = counters_before(self._route, reading.arrival.event)
        for name, value in counters.items():
            assumptions.assume(link, name, value)
        for name in values.keys() & merged.values.keys() - self._fields.ledgers - counters.keys():
            found, ours = values[name], merged.values[name]
            is_earlier = self._is_behind(name, found, reading, history)
            # What only looks like a rounding, as 2 does of 2.4, is written again.  The answer shows whether it is one.
            if found == ours or (self._is_same(name, found, ours) and not history.may_be_behind_in(name)):
                self._assume_written(record, link, name, ours, found)
            elif has_edits and not (is_earlier or self._is_form(name, found, ours)):
                self._assume_written(record, link, name, ours, ours)
            elif ours is not None or merged.time_of(name) > BLANK:  # a value that replaces none counts
                assumptions.assume(link, name, found)
        record.dirty[self._route.link_prefix] = self._route.rules

    def _is_behind(self, name: str, found: object, reading: Reading, history: History) -> bool:
        """Return whether a change that the copy may not have got explains the value that its row has in a field."""
        # When the hub moves a parent, the cascade gives a row that is behind a value that its record never had.
        if reading.arrival.follows_move and self._route.two_way and history.may_be_behind_in(name):
            return True
        row = reading.arrival.event.data
        if history.may_lack(name) and (found is None or is_unset(self._work, self._flow, name, row)):
            return True
        return any(name in each and self._is_form(name, found, each[name]) for each in history.possible_values)

    def _assume_written(self, record: Record, link: Link, name: str, value: object, stored: object) -> None:
        time, edit = record.merged.time_of(name), link.edits.get(name)
        is_its_own_edit = edit is not None and (edit.time, edit.value) == (time, stored)
        if is_its_own_edit or not self._route.two_way:
            assumptions.assume(link, name, stored)
        else:
            assumptions.assume_form(link, name, value, stored, time)

    def _is_same(self, name: str, found: object, written: object) -> bool:
        """Return whether a table's value is the written one, apart from its spelling."""
        if self._has_json_null and (found, written) in ((JSON_NULL, None), (None, JSON_NULL)):
            return False
        return same(found, written) and not has_other_class(self._work, self._flow, name, found, written)

    def _is_form(self, name: str, found: object, written: object) -> bool:
        """Return whether a table can have one value after the hub has written the other."""
        if has_other_class(self._work, self._flow, name, found, written):
            return False
        is_form = is_sqlite_form if self._is_sqlite and not (self._flow.map or self._flow.transform) else is_stored_form
        return self._is_same(name, found, written) or (None not in (found, written) and is_form(found, written))
