"""Decides what becomes of a copy's edits from before a migration, on their way to the model.

Every such edit passes the plan of the model's flow, wherever and whenever it was read.  By then the hub has read the
migration's own changes, since the flow waits for those.  `rules/migrations/column_notes.py` says what is outdated.

| the migration has                       | a new row of the copy                  | an edit of an existing row   |
|-----------------------------------------|----------------------------------------|------------------------------|
| given all rows one value in a column    | gets that value                        |                              |
| dropped the column                      | is listed                              | is listed                    |
| converted it, and the value fits        | is carried over                        | is carried over              |
| converted it, and the value does not    | is listed, and gets the nearest value  | is listed, and is taken back |
| computed new values with the conversion | is listed, and gets the nearest value  | is listed, and is taken back |

An edit is listed as a report among the dead letters, with its value.  Only a person removes that.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.column_notes import ColumnNote, editing_copies, followed_by, load_notes
from crdtsync.hub.rules.migrations.defaults import is_default
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.rules.migrations.values import nearest, survives
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits.defaults import mark_as_first_value
from crdtsync.hub.stages.outbound.migrated_values import MigratedValues, may_be_part_of
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import (
    EXISTS,
    INITIAL,
    NEVER,
    REPLACING,
    Edit,
    is_dated,
    is_reinsertion,
    just_after,
    time_of,
)
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs import dead_letters

LINGER_SECONDS = 600.0  # for which a note outlasts the last copy's return and the last outdated edit

DROPPED = "{model} has dropped the column {column} of {table} before an edit of it has arrived from {copy}."
TAKEN_BACK = (
    "{model} has converted the column {column} of {table} before an edit of it has arrived from {copy}. The row has "
    "the value of {model}."
)
UNCONVERTED = (
    "{model} has converted the column {column} of {table} before a value for it has arrived from {copy}. The hub has "
    "not converted that value as the migration would have."
)
ADVICE = "`crdtsync hub dlq show` has the value. Correct the row, and then drop this report."


class _Copy(NamedTuple):
    route: Route  # that reads it
    followed: dict[str, float]  # see `followed_by`
    is_ours: bool  # otherwise its own migration sees to its edits


class _Outdated(NamedTuple):
    key: str
    note: ColumnNote
    copy: _Copy
    edit: Edit  # of the note's field, or for a new column that of the row's creation

    @property
    def report_id(self) -> str:
        return self.note.report_id(self.copy.route.flow.link, self.key, self.edit.time)

    @property
    def listed_key(self) -> str:
        return self.note.listed_key(self.report_id)


class OutdatedEdits:
    """It serves the flow that writes a model's table."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._store, self._route, self._flow = pipeline, pipeline.state, route, route.flow
        self._readers = [pipeline.routes[each.name] for each in editing_copies(pipeline.config, route.flow)]
        self._needed_at: dict[str, float] = {}  # by the id of a note

    def carry_over(self, work: Work, keys: Sequence[str]) -> None:
        """Call it before the records are loaded for their plan.  It commits the unit of work if it changes any."""
        if not (notes := load_notes(self._store, self._flow.system, self._flow.entity) if self._readers else []):
            return
        reading = Work(self._store, self._pipeline.layouts)  # so that the others stay settled for the plan
        copies, records = self._copies(), reading.records(self._flow.entity, list(keys))
        values, has_changes = MigratedValues(reading, self._route), False
        for note in notes:
            found = [each for record in records for each in self._outdated(reading, record, note, copies)]
            if found or note.id not in self._needed_at:  # later edits would blur the traces of the migration
                self._examine(reading, note, values, may_be_derived=any(each.topic == "dropped" for each in notes))
            for each in found:
                has_changes |= self._fill(work, each) if note.topic == "added" else self._list(work, each)
            self._end_if_unneeded(note, is_needed=bool(found) or any(note.id not in e.followed for e in copies))
        if has_changes:
            work.flush()

    def _copies(self) -> list[_Copy]:
        times = ((route, followed_by(self._store, route.flow.system)) for route in self._readers)
        return [_Copy(each, at, self._is_ours(each)) for each, at in times if at is not None]

    def _is_ours(self, reader: Route) -> bool:
        return any(is_created_by_hub(self._store, flow) for flow in self._pipeline.config.flows_on(reader.flow.link))

    def _end_if_unneeded(self, note: ColumnNote, *, is_needed: bool) -> None:
        """A copy's last edits may arrive after the news that it has followed."""
        now = self._store.clock.monotonic()
        if is_needed or note.id not in self._needed_at:
            self._needed_at[note.id] = now
        elif now > self._needed_at[note.id] + LINGER_SECONDS:
            note.delete(self._store, self._flow.system)
            del self._needed_at[note.id]

    def _examine(self, reading: Work, note: ColumnNote, values: MigratedValues, *, may_be_derived: bool) -> None:
        """Complete the note with what the migration has done to the values, once that shows."""
        if note.topic == "converted" and not note.is_computed and values.is_computed(note):
            note.is_computed = True
            note.save(self._store, self._flow.system)
        elif note.topic == "added" and note.fill is None:
            model = model_in(reading.cached, self._flow.system, self._flow.resource)
            note.column = column = (model and model.table.column(self._flow.column_for(note.field))) or note.column
            fill = values.fill(note, may_be_derived=may_be_derived)
            is_declared = is_default(self._store, self._route, column, note.field, {note.field: fill})
            if fill is not None and not (column.generated or is_declared):
                note.fill = fill
                if note.field not in self._route.mapper.fields.personal:
                    note.save(self._store, self._flow.system)

    # -- which edits are outdated

    def _outdated(self, work: Work, record: Record, note: ColumnNote, copies: list[_Copy]) -> Iterator[_Outdated]:
        model, name = work.link(record, self._route.link_prefix), EXISTS if note.topic == "added" else note.field
        for copy in copies if record.merged.exists else ():
            link = work.link(record, copy.route.link_prefix)
            edit = link.edits.get(name)
            if edit is None or not is_dated(edit.time) or edit.time >= copy.followed.get(note.id, math.inf):
                continue
            if model.written.get(name, Written()).time >= edit.time or link.basis(name, edit.time) < Basis.REPORTED:
                continue
            found = _Outdated(record.key, note, copy, edit)
            is_affected = self._lacks_column if note.topic == "added" else self._is_stranded
            if is_affected(record, found, model, link):
                yield found

    def _lacks_column(self, record: Record, found: _Outdated, model: Link, link: Link) -> bool:
        """A column that the hub has added to the copy is NULL in the rows that were there."""
        name = found.note.field
        has_no_value = record.merged.values.get(name) is None and not is_dated(record.merged.time_of(name))
        is_new = bool(found.edit.value) and (not model.exists or model.created_at <= record.merged.deleted_at)
        return is_new and has_no_value and (found.copy.is_ours or name not in link.known) and self._is_plain(name)

    def _is_stranded(self, record: Record, found: _Outdated, model: Link, link: Link) -> bool:
        note, edit = found.note, found.edit
        if not found.copy.is_ours or equal(edit.value, edit.old) or self._store.rows.get(found.listed_key):
            return False
        is_undelivered = _has_won(record, found) and not model.has(note.field, record.merged.values.get(note.field))
        if note.topic == "dropped":
            return is_undelivered and not _is_left_out(self._store, found, link)
        rival = model.edits.get(note.field)
        if rival is None or not may_be_part_of(note, rival.time):
            return is_undelivered
        return edit.after < rival.time and (is_undelivered or self._is_overtaken(note.field, edit, rival))

    def _is_overtaken(self, name: str, edit: Edit, rival: Edit) -> bool:
        """Return whether the model has made a later edit without having the value of the copy's.

        The times alone do not prove that, since a restored hub knows its later deliveries only from undated echoes.
        """
        has_old_value = rival.old is not None or rival.after > NEVER
        has_replaced_it = self._is_plain(name) and has_old_value and equal(rival.old, edit.value)
        return rival.after < edit.time < rival.time and not has_replaced_it

    def _is_plain(self, name: str) -> bool:
        """Return whether one edit of the field replaces another, unlike those of a counter."""
        return self._route.rules.policies.get(name, "lww") in REPLACING

    # -- what becomes of them

    def _fill(self, work: Work, found: _Outdated) -> bool:
        """Give the record the value as the model's default, which loses to any other."""
        record, name, value = work.record(self._flow.entity, found.key), found.note.field, None
        if found.note.fill is not None:
            value = self._route.mapper.fields.seal(record.key, {name: found.note.fill})[name]
        elif name not in record.merged.dropped_fields:  # the copy has inserted the row again, and the model's stays
            value = work.link(record, self._route.link_prefix).known.get(name)
        if value is None:
            return False
        mark_as_first_value(record, self._edit(work, record, name, Edit(INITIAL, value, None, NEVER)), name)
        return True

    def _list(self, work: Work, found: _Outdated) -> bool:
        """Return False for an edit that can be carried over after all."""
        note, name = found.note, found.note.field
        record = work.record(self._flow.entity, found.key)
        value = found.edit.value if self._is_plain(name) else record.merged.values.get(name)
        if note.topic == "dropped":
            reason = DROPPED
        elif note.is_computed or (_has_won(record, found) and not self._fits(note, value)):
            reason = self._replace(work, record, found) if self._is_plain(name) else UNCONVERTED
        else:
            return False
        flow, column = found.copy.route.flow, self._flow.column_for(name)
        reason = reason.format(model=self._flow.system, copy=flow.system, column=column, table=self._flow.resource)
        letter = dead_letters.report(work.clock.time(), flow, found.key, f"{reason} {ADVICE}")
        work.early[state.DEAD_LETTERS + found.report_id] = letter | {"id": found.report_id, "payload": {column: value}}
        work.late[found.listed_key] = True
        return True

    def _fits(self, note: ColumnNote, stored: Any) -> bool:
        return note.former is None or survives(self._clear(note.field, stored), note.former, note.column)

    def _replace(self, work: Work, record: Record, found: _Outdated) -> str:
        """Follow the edit with one of the model's that all databases can take.  Returns the report's reason."""
        note, name, merged = found.note, found.note.field, record.merged
        model, fields = work.link(record, self._route.link_prefix), self._route.mapper.fields
        if model.exists:
            value = model.known.get(name)
        else:
            value = nearest(self._clear(name, found.edit.value), note.former or note.column, note.column)
            value = fields.seal(record.key, {name: value}, {name: found.edit.value})[name]
        if (_has_won(record, found) and not equal(value, found.edit.value)) or merged.open_conflict(name):
            after = max(found.edit.time, merged.time_of(name), time_of(model.edits.get(name)))
            self._edit(work, record, name, Edit(just_after(after), value, found.edit.value, after))
        return TAKEN_BACK if model.exists else UNCONVERTED

    def _clear(self, name: str, stored: Any) -> Any:
        try:
            return self._route.mapper.fields.unseal({name: stored})[name]
        except ValueError:
            return stored

    def _edit(self, work: Work, record: Record, name: str, edit: Edit) -> Link:
        link = work.link(record, self._route.link_prefix)
        corrections.take_edit(link, name, edit)
        record.dirty[self._route.link_prefix] = self._route.rules
        record.touch([name])
        return link


def _is_left_out(store: state.State, found: _Outdated, link: Link) -> bool:
    """Return whether the value is only what an insert gets that does not name the column, even in place of a row."""
    edit, existence = found.edit, link.edits.get(EXISTS)
    is_first = edit.old is None or (is_reinsertion(existence) and edit.time <= time_of(existence))
    note, values = found.note, {found.note.field: edit.value}
    return is_first and (edit.value is None or is_default(store, found.copy.route, note.column, note.field, values))


def _has_won(record: Record, found: _Outdated) -> bool:
    winner = record.merged.winners.get(found.note.field)
    return winner is not None and (winner.system, winner.time) == (found.copy.route.flow.system, found.edit.time)
