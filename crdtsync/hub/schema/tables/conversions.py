"""Gives a copy's column the type of its model after a change that is no widening.

Until then neither table is written, and the model's is not verified.  So the hub has only what the model's log has
shown, and the copy still has its values from before.  One of those that does not fit the new type is *outdated* if the
log has replaced it, as after an UPDATE that prepares the migration.  Otherwise the migration has lost it.

| the copy's values | the hub                                                             |
|-------------------|---------------------------------------------------------------------|
| all fit           | converts the column                                                 |
| some are outdated | delivers the rows, and converts it afterwards                       |
| some are lost     | asks.  It then does the same, or replaces a column of another kind  |

With `follow_drops`, the hub saves the column in place of asking.  The model does not wait for a site that is away, so
only that site's own edits can count as lost there.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from typing import NamedTuple

import msgspec

from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import enums
from crdtsync.hub.kit.alterations import PastValuesUnfit
from crdtsync.hub.kit.catalogue import Column, ObjectId, SchemaRefused, TableDefinition
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.changes import holds_all_of
from crdtsync.hub.rules.migrations.values import survives
from crdtsync.hub.rules.presence import is_away
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.inbound.log_waits import LogWait, has_read_until

log = logging.getLogger("crdtsync.hub")

OUTDATED_SECONDS = 60.0  # after which values that still do not fit are a warning
INTEGER_CHARACTERS_MAX = 20


class _Change(NamedTuple):
    likeness: Likeness
    table: TableDefinition
    old: Column  # the copy's
    new: Column
    declared: str  # in the model

    @property
    def flow(self) -> Flow:
        return self.likeness.flow

    @property
    def field(self) -> str:
        return self.flow.first_name(self.old.name)

    @property
    def column_id(self) -> ObjectId:
        return ObjectId("column", self.old.name, self.flow.resource)

    @property
    def place(self) -> str:
        return f"the column {self.old.name!r} of {self.flow.resource}"


class _Misfits(NamedTuple):
    outdated: int
    lost: Effect


class Conversions:
    """Converts one system's columns.  `fitted` returns a likeness with the types that the model's rows keep to."""

    def __init__(self, fitted: Callable[[Likeness], Likeness]) -> None:
        self._fitted = fitted
        self._noticed: dict[tuple[str, str, str], tuple[float, LogWait]] = {}  # by entity, field and new type
        self._earlier: dict[str, EarlierChanges] = {}  # by model

    def follow(self, copies: Copies, likeness: Likeness, table: TableDefinition, *, is_exact: bool) -> None:
        entity = likeness.flow.entity
        changes = list(self._changes(copies, likeness, table, is_exact=is_exact))
        due = {(entity, each.field, each.declared) for each in changes}
        self._noticed = {key: each for key, each in self._noticed.items() if key[0] != entity or key in due}
        for case in copies.cases.about("type"):
            if case.entity == entity and (entity, case.field, case.detail) not in due:
                copies.cases.close(case, "One of the two columns has another type now.")
        for change in changes:
            copies.is_unfinished = True
            copies.converted.add(change.column_id)
            with copies.attempt(f"give {change.place} the type {change.declared}"):
                self._follow(copies, change)

    def _changes(
        self, copies: Copies, likeness: Likeness, table: TableDefinition, *, is_exact: bool
    ) -> Iterator[_Change]:
        flow, wanted = likeness.flow, None
        copied = Known.load(copies.pipeline.state, flow).copied
        for name, declared in likeness.declared_types().items():
            old = table.column(name)
            if old is None or copied.get(flow.first_name(name), declared) == declared or not copies.is_own(flow):
                continue
            wanted = wanted or (likeness.model if is_exact else self._fitted(likeness).table())
            if (new := wanted.column(name)) is None:
                continue
            if is_exact:  # the copier has created its type, and sees to its default
                new = replace(new, dialect=new.dialect or copies.pipeline.config.systems[flow.system].type, default="")
                if labels := enums.labels_in(declared):
                    new = replace(new, labels=("", *labels))  # any enum of MySQL can hold the empty text
            is_left_to_others = not is_exact and (bool(new.labels) or (old.kind == new.kind and holds_all_of(new, old)))
            if old.declared == declared if is_exact else is_left_to_others and holds_all_of(old, new):
                _note_type(copies, flow, name, declared)
            elif not (is_left_to_others or new.computed):
                yield _Change(likeness, table, old, new, declared)

    def _follow(self, copies: Copies, change: _Change) -> None:
        flow, cases = change.flow, copies.cases
        case = cases.find("type", flow.entity, change.field) or cases.new(
            "type", flow.entity, change.field, flow.table_like
        )
        since, is_logged = self._log_state(copies, change)
        misfits = _misfits(copies, change)
        if not (misfits.outdated or misfits.lost.rows):
            if flow.is_keyless and not self._has_present_rows(copies, change):
                return
            try:
                _convert(copies, change, case)
            except PastValuesUnfit:
                if _is_in_a_key(change):
                    raise
                _replace_in_history(copies, change, _with_answer(copies, change, case))
        elif not is_logged:
            copies.waiting.add(flow.entity)
        elif misfits.lost.rows and not (case := _with_answer(copies, change, case)).answer:
            copies.waiting.add(flow.entity)
            if not case.conflict:
                _ask(copies, change, case, misfits.lost)
        else:
            self._make_way(copies, change, case, since)

    def _has_present_rows(self, copies: Copies, change: _Change) -> bool:
        """A row without a key is known by its values.  Once those are converted, its deletion would not find it."""
        model = change.flow.table_like
        earlier = self._earlier.setdefault(model, EarlierChanges(copies.worker.context, model))
        return earlier.has_caught_up(change.flow, change.likeness.model_flow)

    def _log_state(self, copies: Copies, change: _Change) -> tuple[float, bool]:
        """Return when the hub noticed the change, and whether the model's log has been read up to then."""
        pipeline, key = copies.pipeline, (change.flow.entity, change.field, change.declared)
        if key not in self._noticed:
            reader = pipeline.routes[change.likeness.model_flow.name]
            self._noticed[key] = pipeline.clock.time(), LogWait(pipeline, copies.worker.context.progress, [reader])
        since, wait = self._noticed[key]
        if not reaches(pipeline.config, model := change.flow.table_like, pipeline.state):
            is_read = has_read_until(copies.worker.context, model, since)
            return since, is_read or is_away(pipeline.config, pipeline.state, model)
        return since, wait.reason_to_wait(since) is None

    def _make_way(self, copies: Copies, change: _Change, case: Case, since: float) -> None:
        """Let the model's values replace those that do not fit."""
        flow, name = change.flow, change.old.name
        if not case.is_done:
            copies.cases.lapse(case, "No value would be lost any more.")
            if case.answer == "keep":
                copies.waiting.add(flow.entity)
                copies.save_column(case, flow, change.table, name)
                copies.waiting.discard(flow.entity)
            if case.answer:
                copies.cases.put(msgspec.structs.replace(case, is_done=True))
                self._noticed.pop((flow.entity, change.field, change.declared))
                since = copies.pipeline.clock.time()
        if case.answer and not (_takes_new_values(change.old, change.new) or _is_in_a_key(change)):
            copies.waiting.add(flow.entity)
            if copies.has_read_own_log(flow, case.noticed):
                _replace(copies, change, case)
        elif wider := _holding_both(change.old, change.new):
            _widen(copies, change, wider)
        elif copies.pipeline.clock.time() > since + OUTDATED_SECONDS:
            raise SchemaRefused("some of its values still do not fit. Correct those rows")


def _with_answer(copies: Copies, change: _Change, case: Case) -> Case:
    if case.answer or not change.flow.follow_drops:
        return case
    return copies.cases.put(msgspec.structs.replace(case, answer="keep", detail=change.declared))


def _misfits(copies: Copies, change: _Change) -> _Misfits:
    """A text in a column of integers is a key of the hub's, which stands for a local id."""
    flow, old, new = change.flow, change.old, change.new
    outdated, lost = 0, Effect(flow.system, flow.resource, "change")
    for events in copies.rows(flow):
        values = ((event, event.data.get(old.name)) for event in events)
        checked = ((event, value) for event, value in values if not (old.kind == "integer" and type(value) is str))
        for event in (event for event, value in checked if not survives(value, old, new)):
            key = _key_of(copies, flow, event)
            if key and _is_replaced_in_model(copies, change, key):
                outdated += 1
            else:
                lost.add(key)
    return _Misfits(outdated, lost)


def _key_of(copies: Copies, flow: Flow, event: Event) -> str:
    try:
        return copies.pipeline.routes[flow.name].mapper.key(event.data) or ""
    except Invalid:
        return ""


def _is_replaced_in_model(copies: Copies, change: _Change, key: str) -> bool:
    """Whether the record is deleted, or has a value that fits."""
    work, fields = Work(copies.pipeline.state), copies.pipeline.routes[change.flow.name].mapper.fields
    (record,) = work.records(change.flow.entity, [key])
    if not record.merged.exists:
        return bool(record.merged.version)
    if change.field not in record.merged.values:
        return False
    try:
        value = fields.unseal({change.field: record.merged.values[change.field]})[change.field]
    except ValueError:
        return False
    return survives(value, change.old, change.new) or (isinstance(value, list | dict) and change.new.kind == "json")


def _takes_new_values(old: Column, new: Column) -> bool:
    """Whether the column can get the model's values before it is converted, and so keep its place in the table."""
    is_roomy_text = old.kind == "text" and not old.labels and (old.size is None or old.size >= INTEGER_CHARACTERS_MAX)
    return old.kind == new.kind or (is_roomy_text and new.kind == "integer")


def _is_in_a_key(change: _Change) -> bool:
    references = (key.columns for key in change.table.foreign_keys)
    keys = [change.table.primary_key, sql.key_columns(change.flow), *references]
    return change.flow.is_keyless or any(change.old.name in key for key in keys)


def _holding_both(old: Column, new: Column) -> Column | None:
    """Return a type for the meantime, if each of two enums or decimals has values that the other lacks."""
    if (labels := enums.labels_in(old.declared)) and set(enums.labels_in(new.declared)) - set(labels):
        return replace(old, declared=enums.union(old.declared, new.declared))
    if not (old.kind == new.kind == "decimal" and old.size and new.size):
        return None
    digits, places = new.size - (new.scale or 0), old.scale or 0
    if digits <= old.size - places:
        return None
    return replace(old, size=digits + places, declared="", dialect="")


def _widen(copies: Copies, change: _Change, wider: Column) -> None:
    """The old type would refuse a value of the model, and so keep the one that it has to replace."""
    copies.alterations.widen_column(change.flow.resource, wider)
    copies.changed.append(change.flow)


def _convert(copies: Copies, change: _Change, case: Case) -> None:
    if change.old.dialect == "mysql":
        copies.note_keys_at_risk()
    # SQLite logs each converted row.  Those would be edits if its stream read them before the conversion is noted.
    tracker = copies.worker.context.tracker(copies.system)
    with tracker.without_looks() if copies.pipeline.config.systems[copies.system].type == "sqlite" else nullcontext():
        _alter(copies, change)
    copies.converted_at[change.column_id] = copies.pipeline.clock.time()
    _note_type(copies, change.flow, change.old.name, change.declared)
    copies.cases.close(case, "No value would be lost any more.")


def _alter(copies: Copies, change: _Change) -> None:
    flow = change.flow
    try:
        copies.alterations.convert_column(flow.resource, change.new)
    except SchemaRefused as error:
        copies.waiting.update([flow.entity] if error.is_passing else [])
        raise
    log.info("%s: gave %s the type %s", flow.system, change.place, change.declared)
    if (change.old.kind, change.old.has_zone) != (change.new.kind, change.new.has_zone):
        copies.catalogue.forget()
        table = copies.catalogue.table(flow.resource)  # the model's type may be that of another kind of database
        copies.note_altered(flow, change.field, (change.old, (table and table.column(change.old.name)) or change.new))
    else:
        copies.changed.append(flow)


def _replace(copies: Copies, change: _Change, case: Case) -> None:
    """The old type could not take the model's values.  The keeper adds the column again, and has all rows delivered."""
    flow = change.flow
    copies.waiting.add(flow.entity)
    copies.cases.put(Case("column", flow.entity, change.field, case.model, case.id, answer="follow"))
    copies.cases.close(case, "")
    _note_type(copies, flow, change.old.name, change.declared)


def _replace_in_history(copies: Copies, change: _Change, case: Case) -> None:
    """No delivery corrects a past version, so the column can only start from scratch."""
    flow = change.flow
    copies.waiting.add(flow.entity)
    if case.answer == "keep" and not case.is_done:
        copies.save_column(case, flow, change.table, change.old.name)
    if case.answer:
        _replace(copies, change, case)
    elif not case.conflict:
        values = copies.alterations.count_rows(flow.resource, change.old.name)
        copies.cases.ask(
            msgspec.structs.replace(case, detail=change.declared),
            f"{flow.table_like} has given {change.place} the type {change.declared}, which some past versions in "
            f"{flow.system} do not fit. The table waits.",
            [Effect(flow.system, flow.resource, "change", values)],
            follow="Give it that type. All past versions lose their values in it, and that cannot be undone.",
            keep=f"Give it that type, but first save its values in {case.saved_name(flow.resource)}.",
            reader=change.likeness.model_flow,
        )


def _note_type(copies: Copies, flow: Flow, column: str, declared: str) -> None:
    known = Known.load(copies.pipeline.state, flow)
    copied = known.copied | {flow.first_name(column): declared}
    msgspec.structs.replace(known, copied=copied).save(copies.pipeline.state, flow)


def _ask(copies: Copies, change: _Change, case: Case, lost: Effect) -> None:
    flow = change.flow
    copies.cases.ask(
        msgspec.structs.replace(case, detail=change.declared),
        f"{flow.table_like} has given {change.place} the type {change.declared}. Values in {flow.system} that do not "
        f"fit it: {lost.rows:,}. The table waits in both directions. Answer, or correct those rows.",
        [lost],
        follow=f"Give it that type in {flow.system} too, with the values of {flow.table_like}. That cannot be undone.",
        keep=f"Give it that type, but first save its present values in {case.saved_name(flow.resource)}.",
        reader=change.likeness.model_flow,
    )
