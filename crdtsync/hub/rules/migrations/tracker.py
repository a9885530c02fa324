"""Keeps the models of one system's tables up to date, and with them the names and the holds of its flows."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from crdtsync.hub.config import renames
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition, one_look
from crdtsync.hub.kit.migrations import Migrating
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.rules.ids.enforced import EnforcedKeys, may_need_keys
from crdtsync.hub.rules.migrations import outcomes, questions, recopies
from crdtsync.hub.rules.migrations.changes import (
    Change,
    Doubt,
    Kind,
    changes_between,
    match_columns,
    match_tables,
    possible_changes,
)
from crdtsync.hub.rules.migrations.column_notes import ColumnNote, editing_copies, notes_about, store_note
from crdtsync.hub.rules.migrations.documents import as_kept
from crdtsync.hub.rules.migrations.early_counters import EarlyCounters
from crdtsync.hub.rules.migrations.emptied_columns import EmptiedColumns, InPartition
from crdtsync.hub.rules.migrations.holds import Hold, HoldReader, Holds, Loss, Question, load_holds, store_holds
from crdtsync.hub.rules.migrations.keyless_copies import KeylessCopies
from crdtsync.hub.rules.migrations.losses import losses_by
from crdtsync.hub.rules.migrations.lost_keys import Migration, SystemKeys, lost_after
from crdtsync.hub.rules.migrations.models import (
    RebuiltColumn,
    TableModel,
    digest_of_value,
    former_names_of_release,
    load_model,
    load_models,
    model_in,
    store_models,
)
from crdtsync.hub.rules.migrations.reading import Reading
from crdtsync.hub.rules.migrations.shared_keys import hold_for_shared_key
from crdtsync.hub.rules.migrations.values import logged_as_altered
from crdtsync.hub.rules.presence import is_down
from crdtsync.hub.spec import Alteration, Flow, HubConfig, Naming
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import has_notice
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason

log = logging.getLogger("crdtsync.hub")

SETTLE_SECONDS = 2.0  # for which another table may yet take the name of one that was renamed, before the hub follows
INDEX_SECONDS = 15.0  # between two looks for a unique index, whose creation a stream may not report
DROPPED_MAX = 200  # columns that a model remembers


@dataclass
class _Look:
    """Holds what one look has found so far."""

    before: dict[str, TableModel]
    now: dict[str, TableModel]
    flows: dict[str, list[Flow]]  # by the earlier name of their table
    holds: Holds
    namings: list[Naming]
    doubts: dict[Doubt, Flow] = field(default_factory=dict)
    possible_losses: list[Loss] = field(default_factory=list)  # of the tables with doubts
    held: dict[str, Hold] = field(default_factory=dict)  # by entity
    revised: set[str] = field(default_factory=set)  # entities
    converted: set[str] = field(default_factory=set)  # likewise
    gaps: dict[str, str] = field(default_factory=dict)  # by flow, why its rows have changed without a trace in the log
    changes: dict[str, list[Change]] = field(default_factory=dict)  # of the tables with flows, by their earlier names
    notes: list[ColumnNote] = field(default_factory=list)
    refilled: dict[str, list[str]] = field(default_factory=dict)  # by flow, columns


class _Conversion(NamedTuple):
    alteration: Alteration
    as_kept: Callable[[Any], Any]


class Findings(msgspec.Struct):
    """Holds what the partitions need of a look.  The fields are those of `Tracker`."""

    holds: Holds
    columns: dict[str, frozenset[str]]
    screened: dict[str, frozenset[str]]


class Tracker:
    """Any task of the system may call.  It alone writes the system's models, namings and holds."""

    def __init__(self, config: HubConfig, store: State, system: str, in_partition: InPartition | None = None) -> None:
        """Without `in_partition`, it cannot see that a column has lost its values."""
        self._in_partition = in_partition
        config = config.whole if config.partition is None else config  # the main hub looks for its partitions too
        self._config, self._store, self._system = config, store, system
        self.is_used = config.systems[system].type in renames.MIGRATING
        self._flows = [flow for flow in config.flows_of(system) if flow.inbound and self.is_used]
        self._lock, self._reader = threading.RLock(), HoldReader(store)
        self._renamed_at: dict[str, float] = {}  # by table, when a look first found it under another name
        self._changing: frozenset[str] = frozenset()  # the entities whose names are about to change
        self._renaming = ""  # the flow whose table is being given new names
        self.is_outdated = False  # the flows have other names than the store, so the hub is about to replace them
        self.held: dict[str, Hold] = {}  # by flow that reads
        self._questions: list[Question] = []  # those that were open at the last look
        self._ask_at = math.inf  # when the doubts without a question get one
        self._looked_at = 0.0
        self._columns: dict[str, frozenset[str]] = {}  # by resource
        self._dropped: dict[str, frozenset[str]] = {}  # likewise
        self._conversions = _conversions(config, self._flows)
        self._screened: dict[str, frozenset[str]] = {}  # by resource, the columns that its events may have
        self.findings: dict[str, Any] | None = None  # the last look's `Findings`, if partitions read the system
        self.noted_at: dict[str, float] = {}  # by entity, the time of its last `ColumnNote`
        self.has_looked = False  # and has stored what it has found
        self._awaiting_models = KeylessCopies(config, store), EarlyCounters(config, store)
        self.keys = SystemKeys(config, self._reader, system)

    # -- for the stream

    def look_for_stream(self, catalogue: Catalogue) -> Any:
        """See `report_migration`."""
        mark = self.look(catalogue)
        if self.stops_stream:
            raise Migrating
        return mark

    @property
    def stops_stream(self) -> bool:
        return self.is_outdated or bool(self._changing)

    def is_look_due(self) -> bool:
        """Return whether a person has answered since the last look or is to be asked now, or a hold can end."""
        held = ((self.held[flow.name], flow) for flow in self._flows if flow.name in self.held)
        if self.held and any(rule.has_ended(*each) for each in held for rule in self._awaiting_models):
            return True
        awaits_index = any(each.condition == conditions.SHARED_KEY.name for each in self.held.values())
        if awaits_index and self._store.clock.monotonic() > self._looked_at + INDEX_SECONDS:
            return True
        has_answers = any(not questions.is_open(self._store, each) for each in self._questions)
        return has_answers or self._store.clock.time() >= self._ask_at

    def require_outboxes(self, blocked: Mapping[str, str]) -> None:
        """Raises Unavailable if an outbox is held or `blocked`, unless its table has never existed.

        Any other table is read again afterwards.  The events of an outbox may be only in the log, which has to wait.
        """
        for flow in (each for each in self._flows if each.is_outbox and each.resource in self._columns):
            hold = self.held.get(flow.name)
            if reason := f"{hold.reason.sentence} {hold.advice}" if hold else blocked.get(flow.name):
                raise Unavailable(
                    f"The log of {self._system} waits for the outbox {flow.resource}, whose events would be lost. "
                    f"To go on without them, remove the flow {flow.name}. {reason}"
                )

    def screen(self, events: list[Event]) -> list[Event]:
        """Drop the events of held tables.  A column that existed only between two looks may be a renamed one."""
        if self.held:
            events = self._without_held(events)
        for event in events if self._screened else ():
            known = self._screened.get(event.resource)
            if known is not None and not known.issuperset(event.data):
                event.data = {name: value for name, value in event.data.items() if name in known}
        for event in events if self._conversions else ():
            for column, (alteration, kept) in self._conversions.get(event.resource, {}).items():
                if self._earliest_time(event) >= alteration.time or column not in event.data:
                    continue
                if alteration.is_replaced:  # the comparison that follows reads the new column
                    event.data = {name: value for name, value in event.data.items() if name != column}
                else:  # it may have the old type
                    event.data = event.data | {column: kept(logged_as_altered(event.data[column], alteration))}
        return events

    def _without_held(self, events: list[Event]) -> list[Event]:
        """Keep only the echoes of deletions in a table without a key that is about to be copied again.

        Nothing else shows that such a deletion has found its row; see `recopying/undelivered.py`.
        """
        held = {flow.resource: flow for flow in self._flows if flow.name in self.held}
        recopied = (flow for flow in held.values() if self.held[flow.name].condition == conditions.NEW_COPY.name)
        echoed = {flow.resource for flow in recopied if flow.is_keyless}
        return [e for e in events if e.resource not in held or (e.own and e.deleted and e.resource in echoed)]

    def _earliest_time(self, event: Event) -> float:
        """A log can date a change too late: a binary log may have only its second, and SQLite's its millisecond."""
        time, kind = event.time or 0, self._config.systems[self._system].type
        return math.floor(time) if kind in ("mysql", "mariadb") else time - 0.001 if kind == "sqlite" else time

    def require_noted(self, flow: Flow, events: Sequence[Event]) -> None:
        """Raises Unavailable if rows that were read from a table show a rename that the stream has yet to report."""
        known, row = self._columns.get(flow.resource), next((each for each in events if not each.deleted), None)
        is_unnoted = self.stops_stream and flow.entity in self._changing
        is_unnoted |= row is not None and not self._dropped.get(flow.resource, frozenset()).isdisjoint(row.data)
        if known is not None and row is not None and row.data.keys() - known - set(sql.KEYLESS_COLUMNS):
            is_unnoted |= bool(known - row.data.keys()) or _has_personal_fields(flow)
        if is_unnoted:
            raise Unavailable(f"The table {flow.resource} is being migrated. The hub reads it again in a moment.")

    def has_column(self, flow: Flow, name: str) -> bool:
        """Return whether the flow's table had it at the last look."""
        return name in self._columns.get(flow.resource, ())

    def warnings(self) -> list[str]:
        """About the new columns that are withheld."""
        found = []
        for flow in self._flows:
            naming = renames.naming_of(flow, self._config.namings)
            for name in naming.later_fields if naming else ():
                others = [each.name for each in self._config.flows_about(flow.entity) if name in each.withheld]
                if others and self.has_column(flow, flow.column_for(name)):
                    found.append(
                        f"The new column {flow.column_for(name)!r} of {flow.resource} in {flow.system} may hold "
                        f"personal data, so it is withheld from {', '.join(others)}. Add it to "
                        f"[entities.{flow.entity}.fields] as {name!r}, with pii = true or pii = false."
                    )
        return found

    # -- for the flows that write, and for `schema/tables/`

    def reason_to_wait(self, flow: Flow) -> Reason | None:
        if flow.entity in self._changing or flow.name == self._renaming:
            return conditions.MIGRATION.about(flow.system)
        if not connector_can(self._config, self._system, "catalogue"):
            return None
        if self.awaits_conversion(flow):
            return conditions.CONVERSION.about(flow.resource)
        has_far_model = flow.table_like and not reaches(self._config, flow.table_like, self._store)
        if has_far_model and has_notice(self._store, flow.system, flow.entity):
            return conditions.NEW_COPY.about(flow.resource)
        return self._reader.reason_to_wait(flow) or self.keys.reason_to_wait(flow)

    def awaits_conversion(self, flow: Flow) -> bool:
        """Return whether a copy has yet to follow another type of the flow's table; see `tables/conversions.py`."""
        if not (self._flows and (revision := self._reader.of(self._system).converted.get(flow.entity))):
            return False
        copies = (each for each in self._copies_of(flow) if not self._store.is_paused(each.name))
        behind = (each for each in copies if self._reader.of(each.system).followed.get(flow.entity, 0) < revision)
        return not all(is_down(self._config, self._store, each.system) for each in behind)

    def _copies_of(self, flow: Flow) -> list[Flow]:
        others = (each for each in self._config.flows_about(flow.entity) if each.outbound and not each.dry_run)
        copies = (each for each in others if each.table_like == self._system)
        return [each for each in copies if renames.can_follow_migrations(self._config, each.system)]

    @contextmanager
    def renaming(self, flow: Flow) -> Iterator[None]:
        """The flow waits meanwhile, and so keeps no other from its turn.  A lake has to write the whole table again."""
        self._renaming = flow.name
        try:
            yield
        finally:
            self._renaming = ""

    @contextmanager
    def without_looks(self) -> Iterator[None]:
        """A stream that meets a migration waits meanwhile, until the caller has noted what it has altered."""
        with self._lock:
            yield

    def note_followed(self, revisions: Mapping[str, int]) -> None:
        """The copies of these entities have followed these revisions of their models."""
        with self._lock:
            holds = load_holds(self._store, self._system)
            if (followed := holds.followed | dict(revisions)) != holds.followed:
                store_holds(self._store, self._system, replace(holds, followed=followed))

    def note_names(self, flow: Flow, change: Callable[[Naming], Naming]) -> None:
        """Note a rename that no look will find: in a table that is only written, or of what does not exist yet."""
        with self._lock:
            namings = renames.stored_namings(self._store, self._system)
            _replace_naming(namings, flow, change(_naming(flow, namings)))
            renames.store_namings(self._store, self._system, namings)
            self.is_outdated, self._changing = True, self._changing | {flow.entity}
        self._store.node.sync()

    def note_repeated_renames(self, flow: Flow, table: TableDefinition) -> bool:
        """Follow a table that is only written, if a migration there has given it the new names of its source.

        Returns whether it has.  The flow is outdated then.
        """
        if not self.is_used or flow.map or self._is_read(flow):
            return False
        readers = [each for each in self._config.flows_about(flow.entity) if each.inbound]
        found = outcomes.repeated_renames(flow, readers, [column.name for column in table.columns])
        if found:
            self._forget_unread_models([flow])
        for first, name in found.items():
            self.note_names(flow, partial(Naming.with_column, first=first, name=name))
        return bool(found)

    def _is_read(self, flow: Flow) -> bool:
        return any(each.inbound for each in self._config.flows_on(flow.link))

    def release_if_unread(self) -> None:
        """Drop the holds, questions and copies' models of a system that is no longer read, since no look would."""
        self._forget_unread_models([flow for flow in self._config.flows_of(self._system) if flow.table_like])
        if self.is_used and not self._flows:
            with self._lock:
                holds = load_holds(self._store, self._system)
                if holds.held or holds.questions:
                    questions.still_asked(self._store, holds.questions, {})
                    store_holds(self._store, self._system, replace(holds, held={}, questions=[], losses=[]))

    def _forget_unread_models(self, flows: Sequence[Flow]) -> None:
        """Forget the models of tables whose migrations the hub follows without a look.

        If the system were read again, its first look would take those migrations for new ones, and follow them twice.
        While any of its tables is read, the looks keep the models right.
        """
        if self._flows:
            return
        with self._lock:
            found = (model_in(self._store.rows.load, self._system, flow.resource) for flow in flows)
            if models := {model.name: model for model in found if model}:
                with self._store.bucket.batch():
                    store_models(self._store, self._system, models, {})
                    store_holds(self._store, self._system, replace(load_holds(self._store, self._system), mark=None))

    def note_reviewed(self, tables: Collection[str]) -> None:
        """`schema/new_tables/` has looked at the new columns of these tables."""
        with self._lock:
            before = {name: model for name in tables if (model := load_model(self._store, self._system, name))}
            store_models(self._store, self._system, before, {n: replace(m, new_columns=[]) for n, m in before.items()})

    # -- looking

    def look(self, catalogue: Catalogue, *, waits_for_swap: bool = True) -> Any:
        """Compare the tables with their models, and store what follows.  Returns the mark.  Raises Unavailable."""
        with self._lock:
            holds, namings = load_holds(self._store, self._system), renames.stored_namings(self._store, self._system)
            self.is_outdated = namings != [each for each in self._config.namings if each.system == self._system]
            if self.is_outdated or not self._flows:
                return holds.mark
            before = load_models(self._store, self._system)
            now, flows, mark = Reading(self._config, self._system, catalogue, before).models(holds.mark)
            look = _Look(before, now, flows, holds, list(namings))
            with one_look(catalogue):
                self._compare(look, catalogue if mark != holds.mark else None)
            self._note_rebuilt_columns(look, catalogue)
            self._hold_for_references(look)
            self._hold_for_shared_keys(look, catalogue)
            self._changing = frozenset(each.entity for each in look.namings if each not in namings)
            if not waits_for_swap or self._is_settled(look):
                self._store_result(look, mark, has_new_names=look.namings != namings)
                return mark
            return holds.mark

    def _compare(self, look: _Look, catalogue: Catalogue | None) -> None:
        """Leaves in `look.now` the models to store.  Pass the `catalogue` if the schema may have changed."""
        time, is_followed = self._store.clock.time(), self._system in self._config.followed
        answers = questions.answers_to(self._store, self._system, look.holds.questions)
        asked = list(map(questions.doubt_of, look.holds.questions))
        emptied = EmptiedColumns(self._config, self._store, self._in_partition, asked, answers, catalogue)
        present, tables = dict(look.now), match_tables(look.before, look.now, answers, look.flows, time)
        for doubt in tables.doubts:
            if doubt.table not in look.flows:  # what may be a table that is left out stays out
                tables.names[doubt.table] = doubt.name
        doubts = {doubt.table: [doubt] for doubt in tables.doubts if doubt.table in look.flows and is_followed}
        for name, old in look.before.items():
            flows, unsettled = look.flows.get(name, []), doubts.get(name, [])
            new = present.get(unsettled[0].name if unsettled else tables.names.get(name, ""))
            personal = {flow.column_for(each) for flow in flows for each, spec in flow.fields.items() if spec.pii}
            columns = match_columns(old, new, answers, personal) if new else None
            unsettled += [each for each in (columns.doubts if columns else ()) if _reads(flows, old, each)]
            changes = list(changes_between(old, new, columns.names, tables.names)) if new and columns else []
            for flow in (each for each in flows if each.table_like or not self._copies_of(each)):
                verdict = emptied.judge(flow, old, new, changes)
                unsettled += verdict.doubts
                changes += [Change(Kind.COLUMN_REPLACED, each) for each in verdict.replaced]
                look.refilled[flow.name] = verdict.refilled
            if new and columns and unsettled:
                self._hold_for_answer(look, old, new.name, unsettled)
                possible = possible_changes(old, new, columns.names, [e for e in unsettled if not e.is_of_values])
                look.possible_losses += losses_by(self._config, self._store, name, flows, possible)
            elif new and columns:
                look.now[new.name] = _continued(old, new, changes, time, has_flows=bool(flows))
                self._take_changes(look, old, new, changes)
            elif flows:
                look.now[name] = replace(old, is_missing=True)
                look.changes[name] = [] if old.is_missing else [Change(Kind.TABLE_DROPPED, name)]
                parents = () if old.is_missing else (key.table for key in old.table.foreign_keys)
                look.revised.update(flow.entity for parent in parents for flow in look.flows.get(parent, ()))
        if is_followed:
            self._note_origins(look)
        else:
            kept = {*look.flows, *(tables.names[name] for name in look.flows if name in tables.names)}
            look.now = {name: model for name, model in look.now.items() if name in kept}

    def _note_rebuilt_columns(self, look: _Look, catalogue: Catalogue) -> None:
        """A rebuild can give a new column one value in all rows, and declare no default.  Django's does."""
        for name, changes in look.changes.items():
            model = look.now.get(name)
            if model and not model.continues(look.before[name]) and any(map(self._config.two_way, look.flows[name])):
                added = {each.name for each in changes if each.kind is Kind.COLUMN_ADDED}
                for column in added - {each.name for each in model.table.columns if each.has_default}:
                    if (first := catalogue.first_values(name, column)) is not None:
                        digest = "" if first.only_value is None else digest_of_value(first.only_value)
                        model.rebuilt_columns[column] = RebuiltColumn(digest, first.is_time_of_rebuild)

    def _hold_for_references(self, look: _Look) -> None:
        """A column that a migration adds is left to `new_tables`, which lists it and reads its values again."""
        if not may_need_keys(self._config):
            return
        models = {flow.name: look.now[name] for name, flows in look.flows.items() if name in look.now for flow in flows}
        tables = {name: model.table for name, model in models.items() if not model.is_missing}
        follows = any(group.new_tables for group in self._config.followed.values())
        for flow, column, advice in EnforcedKeys(self._config, self._system, lambda e: tables.get(e.name)).needed():
            if not (follows and flow.all_columns and column in models[flow.name].added_at):
                hold = Hold(conditions.REFERENCE.name, flow.resource, f"{advice} Then run: crdtsync hub reload")
                look.held.setdefault(flow.entity, hold)

    def _hold_for_shared_keys(self, look: _Look, catalogue: Catalogue) -> None:
        self._looked_at = self._store.clock.monotonic()
        for name, flows in look.flows.items():
            if (model := look.now.get(name)) is not None and not model.is_missing:
                for flow in flows:
                    if hold := hold_for_shared_key(flow, model.table, catalogue):
                        look.held.setdefault(flow.entity, hold)

    def _note_origins(self, look: _Look) -> None:
        """A table that was left out stays out if it was renamed to make room for another."""
        left_out = (old for name, old in look.before.items() if name not in look.flows)
        origins = {old.identity.table: old.former_name or old.name for old in left_out if old.identity}
        earlier = {} if look.before else former_names_of_release(self._store, self._system)
        for name, model in look.now.items():
            if not (name in look.before or name in look.flows or model.former_name):
                former = origins.get(model.identity.table, "") if model.identity else ""
                look.now[name] = replace(model, former_name=earlier.get(name, former))

    def _hold_for_answer(self, look: _Look, old: TableModel, present_name: str, doubts: list[Doubt]) -> None:
        """The table keeps its earlier model, so that each look finds the same doubts.

        That model already has the changes for which the table may be held, so no later look would find them again.
        """
        look.now.pop(present_name, None)
        look.now[old.name], flows = old, look.flows[old.name]
        look.doubts |= dict.fromkeys(doubts, flows[0])
        condition = conditions.EMPTIED_COLUMN if all(each.is_of_values for each in doubts) else conditions.RENAME
        hold = Hold(condition.name, old.name, "`crdtsync hub conflicts list` shows the question.")
        for flow in flows:
            look.held[flow.entity] = replace(hold, interrupted=look.holds.apart_from_questions(flow.entity))

    def _take_changes(self, look: _Look, old: TableModel, new: TableModel, changes: list[Change]) -> None:
        for flow in look.flows.get(old.name, ()):
            look.changes[old.name] = changes
            vetted = self._fields_of_model(flow) if changes else ()
            naming = outcomes.naming_after(_naming(flow, look.namings), changes, flow, vetted)
            others = [e for e in self._config.namings if e.entity == flow.entity and e.system != flow.system]
            continued = outcomes.with_replacements(naming, new, flow, others) if changes else naming
            has_copies = bool(changes and self._copies_of(flow))
            continued = outcomes.with_returns(continued, changes, flow, has_copies=has_copies)
            refilled = look.refilled.get(flow.name, ())
            continued = outcomes.with_refills(continued, refilled, flow, self._store.clock.time())
            if has_copies:
                continued = outcomes.with_conversions(continued, changes, old, new, flow, self._store.clock.time())
                look.converted.update(flow.entity for each in changes if each.kind is Kind.CONVERTED)
            if continued != naming:
                naming = continued
                look.gaps[flow.name] = f"A column of {flow.resource} was replaced."
            elif flow.is_keyless and any(each.kind is Kind.COLUMN_DROPPED for each in changes):
                look.gaps[flow.name] = f"The table {flow.resource} has no key, and has lost a column."
            _replace_naming(look.namings, flow, naming)
            if changes and editing_copies(self._config, flow):
                look.notes += notes_about(changes, old, new, flow, naming, self._store)
            earlier = look.holds.apart_from_questions(flow.entity)
            hold = self._hold_for_new_copy(earlier, flow, changes, new)
            for rule in self._awaiting_models:
                hold = hold or rule.hold_after(earlier, flow, changes, look.now[new.name])
            if hold := outcomes.hold_after(earlier, old, new, flow, naming) or hold:
                look.held[flow.entity] = hold
        for change in changes:
            if change.kind in outcomes.FOLLOWED_FIRST:
                parent = look.flows.get(change.name, ()) if change.kind is Kind.LOOSENED else ()
                look.revised.update(flow.entity for flow in (*look.flows.get(old.name, ()), *parent))

    def _hold_for_new_copy(
        self, earlier: Hold | None, flow: Flow, changes: list[Change], new: TableModel
    ) -> Hold | None:
        is_held = earlier is not None and earlier.condition == conditions.NEW_COPY.name
        is_needed = is_held or recopies.needs_new_copy(self._config, self._store, flow, changes, new.table)
        if is_needed and recopies.can_be_copied_again(self._config, self._store, flow):
            return Hold(conditions.NEW_COPY.name, new.name, "Its copies can be used meanwhile.")
        return None

    def _fields_of_model(self, flow: Flow) -> list[str]:
        reader = self._config.model_of(flow)
        model = reader and load_model(self._store, reader.system, reader.resource)
        return list(map(reader.first_name, model.columns)) if reader and model else []

    def _is_settled(self, look: _Look) -> bool:
        """A swap may take two transactions.  The hub's own renames in a copy need no such patience."""
        now = self._store.clock.monotonic()
        renamed = [
            name
            for name, changes in look.changes.items()
            if any(each.kind is Kind.TABLE_RENAMED for each in changes) and not look.flows[name][0].follow_renames
        ]
        self._renamed_at = {name: self._renamed_at.get(name, now) for name in renamed}
        return all(now >= at + SETTLE_SECONDS for at in self._renamed_at.values())

    def _store_result(self, look: _Look, mark: Any, *, has_new_names: bool) -> None:
        store, holds = self._store, look.holds
        asked = questions.ask(store, holds, self._news(look))
        revisions = holds.revisions | {entity: holds.revisions.get(entity, 0) + 1 for entity in look.revised}
        looks = holds.looks + any(look.changes.values())
        now = replace(asked, held=look.held, revisions=revisions, looks=looks, mark=mark)
        migration = Migration(look.before, look.now, look.flows, look.changes)
        now.lost_keys = lost_after(holds.lost_keys, migration, self.keys.copies, store.clock.time())
        now.converted = holds.converted | {entity: revisions[entity] for entity in look.converted}
        if (now, look.now) != (holds, look.before) or has_new_names:
            with store.bucket.batch():
                store_models(store, self._system, look.before, look.now)
                store_holds(store, self._system, now)
                for note in look.notes:
                    store_note(store, self._system, note)
                if has_new_names:
                    renames.store_namings(store, self._system, look.namings)
                for flow in (each for each in self._flows if each.verify and each.name in look.gaps):
                    note_gap(store, flow.name, "lost", look.gaps[flow.name], is_only_of_table=True)
        self.is_outdated = has_new_names
        self.noted_at |= {each.entity: each.time for each in look.notes}
        self._questions = [each for each in now.questions if questions.is_open(store, each)]
        self._ask_at = math.inf if all(each.id for each in now.questions) else questions.end_of_migration(now)
        self._remember(look)
        self.has_looked = True
        for table, changes in look.changes.items():
            for change in (each for each in changes if each.former):
                old = table if change.kind is Kind.TABLE_RENAMED else f"{table}.{change.former}"
                log.info("%s: %s was renamed to %s", self._system, old, change.name)

    def _news(self, look: _Look) -> questions.News:
        losses = [
            loss
            for name, changes in look.changes.items()
            for loss in losses_by(self._config, self._store, name, look.flows[name], changes)
        ]
        gone = (name for name, model in look.now.items() if model.is_missing)
        missing = {flow.entity for name in gone for flow in look.flows.get(name, ())}
        return questions.News(look.doubts, any(look.changes.values()), losses, look.possible_losses, missing)

    def _remember(self, look: _Look) -> None:
        held = {flow.name: look.held[flow.entity] for flow in self._flows if flow.entity in look.held}
        columns, screened = {}, {}
        for name, flows in look.flows.items():
            if (model := look.now.get(name)) is None:
                continue
            for flow in flows:
                columns[flow.resource] = frozenset(model.columns)
                self._dropped[flow.resource] = frozenset(model.dropped_columns)
                self.keys.note(flow, None if model.is_missing else model.table)
                if flow.renamed or _has_personal_fields(flow):
                    dropped = (each for each in model.dropped_columns if flow.column_for(flow.first_name(each)) == each)
                    screened[flow.resource] = frozenset([*model.columns, *dropped, *sql.KEYLESS_COLUMNS])
        if divided := [flow for flow in self._flows if self._config.entities[flow.entity].is_partitioned]:
            holds = replace(load_holds(self._store, self._system), questions=[], losses=[], mark=None)
            self.findings = msgspec.to_builtins(Findings(holds, columns, screened))
            own = {flow.resource for flow in self._flows if flow not in divided}  # it decodes no other events
            screened = {resource: known for resource, known in screened.items() if resource in own}
        self.held, self._columns, self._screened = held, columns, screened


def _conversions(config: HubConfig, flows: Sequence[Flow]) -> dict[str, dict[str, _Conversion]]:
    """Return the conversions by resource and column."""
    found: dict[str, dict[str, _Conversion]] = {}
    for flow in flows:
        naming = renames.naming_of(flow, config.namings)
        for name, alteration in naming.altered.items() if naming else ():
            if alteration.kind or alteration.is_replaced:
                column = flow.map.get(name, "") if alteration.is_replaced and flow.map else flow.column_for(name)
                found.setdefault(flow.resource, {})[column] = _Conversion(alteration, as_kept(config, flow, column))
    return found


def _has_personal_fields(flow: Flow) -> bool:
    return any(spec.pii for spec in flow.fields.values())


def _reads(flows: Sequence[Flow], model: TableModel, doubt: Doubt) -> bool:
    return any(doubt.column in sql.used_columns(flow, model.columns) for flow in flows)


def _naming(flow: Flow, namings: Sequence[Naming]) -> Naming:
    return renames.naming_of(flow, namings) or Naming.of(flow)


def _replace_naming(namings: list[Naming], flow: Flow, naming: Naming) -> None:
    if earlier := renames.naming_of(flow, namings):
        namings[namings.index(earlier)] = naming
    elif naming != Naming.of(flow):
        namings.append(naming)


def _continued(
    old: TableModel, new: TableModel, changes: Sequence[Change], time: float, *, has_flows: bool
) -> TableModel:
    """The new model with the history of the old."""
    dropped = [*old.dropped_columns, *(each.name for each in changes if each.kind is Kind.COLUMN_DROPPED)]
    added = [*old.new_columns, *(each.name for each in changes if each.kind is Kind.COLUMN_ADDED)]
    renamed = {each.former: each.name for each in changes if each.kind is Kind.COLUMN_RENAMED}
    added_at = {renamed.get(name, name): at for name, at in old.added_at.items()}
    added_at |= {each.name: time for each in changes if each.kind in (Kind.COLUMN_ADDED, Kind.COLUMN_REPLACED)}
    rebuilt = {renamed.get(name, name): each for name, each in old.rebuilt_columns.items()}
    replaced = [*old.replaced_columns, *(each.name for each in changes if each.kind is Kind.COLUMN_REPLACED)]
    returned = [*(renamed.get(name, name) for name in old.returned_columns), *old.dropped_columns]
    outlived = [*old.outlived_columns, *_outlived(old, changes)]
    former, renamed_at = (old.former_name, old.renamed_at) if new.name == old.name else (old.name, time)
    former = former if has_flows else old.former_name or former
    return replace(
        new,
        former_name="" if new.name == former else former,
        renamed_at=renamed_at,
        dropped_columns=[name for name in dropped if name not in new.columns][-DROPPED_MAX:],
        new_columns=[name for name in added if name in new.columns],
        added_at={name: at for name, at in added_at.items() if name in new.columns},
        rebuilt_columns={name: each for name, each in rebuilt.items() if name in new.columns},
        returned_columns=[name for name in new.columns if name in returned],
        replaced_columns=[name for name in new.columns if name in replaced],
        outlived_columns=[name for name in outlived if name not in new.columns][-DROPPED_MAX:],
    )


def _outlived(old: TableModel, changes: Sequence[Change]) -> list[str]:
    """Return the columns that the changes drop while a column stays that was added after them."""
    dropped = [each.name for each in changes if each.kind is Kind.COLUMN_DROPPED]
    staying = (at for name, at in old.added_at.items() if name not in dropped and name not in old.returned_columns)
    latest = max(staying, default=0)
    return [name for name in dropped if old.added_at.get(name, 0) < latest]
